"""Jobs that Slurm's slurmd has left on a node: flurmd cannot take them up, and must not have them run a second time."""

from __future__ import annotations

import contextlib
import re
import socket
from pathlib import Path

from flurm.node.daemon import SpoolHeldError
from flurm.portable import processes, sockets

__all__ = ["check_is_gone"]


def check_is_gone(spool_dir: Path, node: str) -> None:
    """Raises SpoolHeldError while a slurmstepd runs a step of this node."""
    step, jobs = re.compile(rf"{re.escape(node)}_([0-9]+)\.[0-9.]+"), set()
    with contextlib.suppress(OSError):
        names = [each.name for each in spool_dir.iterdir()]
        own = {name.partition(".")[0] for name in names if "." in name}
        for found in filter(None, map(step.fullmatch, names)):
            if f"job{int(found[1]):05}" not in own and _is_slurms(spool_dir, found[0]):
                jobs.add(int(found[1]))
    if jobs:
        raise SpoolHeldError(
            f"Slurm's slurmstepd still runs job {', '.join(map(str, sorted(jobs)))} on {node}, which flurmd cannot "
            "take over: drain the node, and keep running Slurm's slurmd until its jobs have finished"
        )


def _is_slurms(spool_dir: Path, name: str) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection, contextlib.suppress(OSError):
        connection.setblocking(False)
        sockets.connect_in(connection, spool_dir, name)
        return processes.name_of(sockets.peer_of(connection)[0]) == "slurmstepd"
    return False
