"""`flurm logs` asks for a piece of a job's output (`protocol.job_output`). Who may is the job's owner; the request
names no path, and the file is read with his rights."""

from __future__ import annotations

from pathlib import Path

from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.errands import have_done
from actors.node_daemon.exchange import Later, Response, code
from flurm.node import course
from flurm.node.outputs import noted, opened_file, stale_before_ns
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.job_output import OutputPiece
from protocol.messages.launch import ForwardData

__all__ = ["owner", "read"]


def owner(piece: OutputPiece, system: NodeSystem) -> int | None:
    """Whose it is; None where the job has not run here."""
    note = noted(Path(system.env.settings.spool_dir), piece.job_id)
    return None if note is None else int(note["uid"])


def read(piece: OutputPiece, system: NodeSystem) -> Response | Later:
    """The piece, once the file system has given it."""
    spool_dir = Path(system.env.settings.spool_dir)
    if piece.stream == "usage":
        lines = course.read(spool_dir, piece.job_id)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(None, len(lines), lines))
    note = noted(spool_dir, piece.job_id)
    if note is None:
        return code(Errno.ESLURM_INVALID_JOB_ID)

    def wait() -> Response:
        order = {"do": "read", "path": note[piece.stream], "offset": piece.offset}
        order |= {"opened": opened_file(spool_dir, note, piece.stream), "for_third_party": piece.for_third_party}
        number, data = have_done(note | order | {"stale_before_ns": stale_before_ns(spool_dir, note)}, system)
        if number:
            return code(number)
        return Response(MessageType.REQUEST_FORWARD_DATA, ForwardData(note[piece.stream], len(data), data))

    return Later(wait, lambda: code(Errno.ESLURMD_TOO_MANY_RPCS))
