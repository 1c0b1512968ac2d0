"""One round of copying the output of one user's jobs: one process reads it, and one request sends it."""

import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from flurm.node import output_records
from flurm.node.copies import peers
from flurm.node.copies.ledger import RETRY_DELAY_S, OutputCopy, Position, Round
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.otp import OtpError
from flurm.trees.calls import CopyError, decode_reply
from flurm.trees.messages import encode, split
from protocol.extensions import CopiedOutput
from protocol.job_copies import Appended, AppendOutput, Holder, OutputHeader

INTERVAL_S, TIMEOUT_S, MAX_JOBS = 1.5, 10.0, 200


class _Change(msgspec.Struct, frozen=True):
    """One file's result of `output_changes.read_changes`. The new data lies between `offset` and `position`."""

    offset: int
    position: Position
    mtime_ns: int
    has_more: bool


_START_AGAIN = _Change(offset=0, position=Position(), mtime_ns=0, has_more=True)
"""Replaces a change that the holder has refused, so that the next round sends the whole file."""


class _File(NamedTuple):
    copy: OutputCopy
    stream: str
    position: Position
    request: dict[str, Any]


def run_round(system: NodeSystem, copies: Sequence[OutputCopy], holder: Holder | None) -> list[Round]:
    """Send what is new in the output of some jobs of one user. Those that had other groups wait for the next round."""
    if holder is None:
        return [Round(copy, replace(copy, problem=copy.problem or peers.NO_HOLDER), INTERVAL_S) for copy in copies]
    try:
        return _run_round(system, copies, holder)
    except CopyError as error:
        problem = f"cannot copy to {holder.name}: {error}"
        return [
            Round(copy, replace(copy, problem=problem), RETRY_DELAY_S, holder.name, error.number) for copy in copies
        ]
    except (OSError, OtpError) as error:
        problem = f"cannot read the output: {getattr(error, 'strerror', None) or error}"
        return [Round(copy, replace(copy, problem=problem), TIMEOUT_S) for copy in copies]


def _run_round(system: NodeSystem, copies: Sequence[OutputCopy], holder: Holder) -> list[Round]:
    spool_dir, rounds, files = Path(system.env.settings.spool_dir), list[Round](), list[_File]()
    for copy in copies:
        if (paths := output_records.load_paths(spool_dir, copy.job_id)) is None:
            rounds.append(Round(copy, None))
        elif files and _identity(paths) != _identity(files[0].request):
            rounds.append(Round(copy, copy))
        else:
            files += _list_files(spool_dir, copy, paths, holder)
    if not files:
        return rounds
    block = json.dumps([file.request for file in files]).encode()
    error_number, reply = request_file_op(_identity(files[0].request) | {"do": "read_changes"}, system, block)
    if error_number:
        raise OSError(error_number, os.strerror(error_number))
    fields = split(reply)
    results = msgspec.convert(fields["files"], list[_Change | None])
    changes = [(file, change) for file, change in zip(files, results, strict=True) if change is not None]
    refused = _append(system, holder, changes, fields["data"])
    by_job: dict[int, dict[str, _Change]] = {file.copy.job_id: {} for file in files}
    for index, (file, change) in enumerate(changes):
        by_job[file.copy.job_id][file.stream] = _START_AGAIN if index in refused else change
    return rounds + [_result(copy, by_job[copy.job_id], holder) for copy in copies if copy.job_id in by_job]


def _identity(paths: dict[str, Any]) -> dict[str, Any]:
    return {key: paths[key] for key in ("uid", "gid", "gids")}


def _list_files(spool_dir: Path, copy: OutputCopy, paths: dict[str, Any], holder: Holder) -> list[_File]:
    positions, files = copy.positions if holder.name == copy.holder else {}, []
    for stream in ("stdout", "stderr")[: 1 if paths["stderr"] == paths["stdout"] else 2]:
        request = output_records.build_read_request(spool_dir, paths, stream)
        position = positions.get(stream, Position())
        files.append(_File(copy, stream, position, request | {"position": msgspec.to_builtins(position)}))
    return files


def _append(system: NodeSystem, holder: Holder, changes: list[tuple[_File, _Change]], data: bytes) -> set[int]:
    """Send the changes, and return the indexes of those for which the holder lacks the earlier output."""
    node, entries = system.env.settings.node_name, {}
    for index, ((copy, stream, position, request), change) in enumerate(changes):
        if copy.ending or change.position != position:
            is_final = copy.ending is not None and not change.has_more
            header = OutputHeader(
                copy.job_id, node, stream, request["user"], copy.name, copy.run, request["path"], change.mtime_ns,
                change.position.offset, is_final,
            )  # fmt: skip
            entries[index] = header, change.offset
    if not entries:
        return set()
    append = CopiedOutput(node, encode(AppendOutput([*entries.values()], data)))
    answer = peers.ask_holder((holder.host, holder.port), system.env.authority.signer, append, TIMEOUT_S)
    return {
        index for index, is_stored in zip(entries, decode_reply(answer, Appended).stored, strict=True) if not is_stored
    }


def _result(copy: OutputCopy, changes: dict[str, _Change], holder: Holder) -> Round:
    if not changes:  # The output is a device, was deleted, or is not open yet.
        if copy.ending:
            return Round(copy, replace(copy, is_done=True, problem="") if copy.holder == holder.name else None)
        return Round(copy, replace(copy, holder=holder.name, problem="", positions={}), INTERVAL_S)
    positions = {stream: change.position for stream, change in changes.items()}
    has_more = any(change.has_more for change in changes.values())
    is_done = copy.ending is not None and not has_more
    after = replace(copy, holder=holder.name, positions=positions, problem="", is_done=is_done)
    return Round(copy, after, 0 if has_more else INTERVAL_S)
