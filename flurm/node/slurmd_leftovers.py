"""Detection of jobs left running by Slurm's slurmd, which flurmd cannot adopt and must not rerun."""

import contextlib
import re
import socket
from pathlib import Path

from flurm.node.daemon_startup import SpoolLockedError
from flurm.portable import processes, sockets


def check_no_slurmstepd(spool_dir: Path, node: str) -> None:
    """Raise SpoolLockedError if a slurmstepd is still running a step of this node."""
    socket_pattern, jobs = re.compile(rf"{re.escape(node)}_([0-9]+)\.[0-9.]+"), set()
    with contextlib.suppress(OSError):
        names = [path.name for path in spool_dir.iterdir()]
        flurmd_jobs = {name.partition(".")[0] for name in names if "." in name}
        for match in filter(None, map(socket_pattern.fullmatch, names)):
            if f"job{int(match[1]):05}" not in flurmd_jobs and _is_slurmstepd_socket(spool_dir, match[0]):
                jobs.add(int(match[1]))
    if jobs:
        raise SpoolLockedError(
            f"Slurm's slurmstepd still runs job {', '.join(map(str, sorted(jobs)))} on {node}, which flurmd cannot "
            "take over: drain the node, and keep running Slurm's slurmd until its jobs have finished"
        )


def _is_slurmstepd_socket(spool_dir: Path, name: str) -> bool:
    """Return whether a process named slurmstepd listens on the Unix socket `name` in `spool_dir`."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection, contextlib.suppress(OSError):
        connection.setblocking(False)
        sockets.connect_unix(connection, spool_dir, name)
        return processes.name_of(sockets.get_peer_ids(connection)[0]) == "slurmstepd"
    return False
