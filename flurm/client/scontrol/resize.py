"""What `scontrol update` leaves in a job that has given nodes back: a script that sets the job's variables right.

Without it every later `srun` would ask for as many nodes and tasks as the job has had at first.
"""

from __future__ import annotations

import os
from pathlib import Path

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.storage import trusted_paths
from protocol.constants import NO_VAL
from protocol.messages import JobDescription

__all__ = ["write_scripts"]

_STALE = ("SLURM_NPROCS", "SLURM_NTASKS", "SLURM_TASKS_PER_NODE")
_SHELLS = {"sh": ('export {}="{}"\n', "unset {}\n"), "csh": ('setenv {} "{}"\n', "unsetenv {}\n")}
"""The file's ending -> how a variable is set, and dropped."""


def write_scripts(change: JobDescription, controller: Controller) -> int:
    """Write slurm_job_ID_resize.sh and .csh here, within a job, where the nodes of a running one have changed."""
    job = change.job_id_str or ""
    if "SLURM_JOB_ID" not in os.environ or not job.isdecimal() or (change.min_nodes == NO_VAL and not change.req_nodes):
        return 0
    from flurm.client.steps.allocation import cpus_of, look_up
    from flurm.node.environment import compress_counts

    try:
        got = look_up(int(job), controller)
    except Refused as error:
        if error.unreachable:
            raise CommandError(f"scontrol: error: {error}") from error
        return 0  # it still waits, or has ended for giving all back
    variables = {
        "SLURM_NODELIST": got.node_list,
        "SLURM_JOB_NODELIST": got.node_list,
        "SLURM_NNODES": got.node_cnt,
        "SLURM_JOB_NUM_NODES": got.node_cnt,
        "SLURM_JOB_CPUS_PER_NODE": compress_counts(cpus_of(got)),
    }
    for ending, (sets, drops) in _SHELLS.items():
        lines = [*(sets.format(*each) for each in variables.items()), *map(drops.format, _STALE)]
        _write(Path(f"slurm_job_{job}_resize.{ending}"), "".join(lines))
    print(
        f"To update the job's environment variables, run `. ./slurm_job_{job}_resize.sh` (in csh, source the .csh file)"
    )
    return 0


def _write(path: Path, text: str) -> None:
    try:
        with os.fdopen(trusted_paths.open_file(path, os.O_WRONLY | os.O_CREAT, 0o700), "w") as file:
            file.truncate()
            file.write(text)
    except OSError as error:
        raise CommandError(
            f"scontrol: error: the job was resized, but {path} could not be written: {error.strerror}"
        ) from error
