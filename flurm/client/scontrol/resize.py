"""The scripts that `scontrol update` writes to correct a job's environment after it shrinks.

Without them, every later `srun` would request the job's original number of nodes and tasks.
"""

import os
from pathlib import Path

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.portable import trusted_paths
from protocol.constants import NO_VAL
from protocol.messages.job_submit import JobDescription

_STALE_ENV_VARS = ("SLURM_NPROCS", "SLURM_NTASKS", "SLURM_TASKS_PER_NODE")
_SHELLS = {"sh": ('export {}="{}"\n', "unset {}\n"), "csh": ('setenv {} "{}"\n', "unsetenv {}\n")}
"""By file extension, the templates that set and unset a variable."""


def write_scripts(change: JobDescription, controller: ControllerClient) -> int:
    """Write scripts that correct a resized job's environment, and return the exit status.

    They are slurm_job_ID_resize.sh and .csh in the current directory. Does nothing unless it is called from inside a
    job and `change` resized a running job.
    """
    job = change.job_id_str or ""
    if "SLURM_JOB_ID" not in os.environ or not job.isdecimal() or (change.min_nodes == NO_VAL and not change.req_nodes):
        return 0
    from flurm.client.steps.allocation import cpus_per_node, fetch_allocation
    from flurm.slurm.launch.environment import compress_counts

    try:
        allocation = fetch_allocation(int(job), controller)
    except RpcError as error:
        if error.unreachable:
            raise CommandError(f"scontrol: error: {error}") from error
        return 0  # The job is still pending, or ended because it released all its nodes.
    variables = {
        "SLURM_NODELIST": allocation.node_list,
        "SLURM_JOB_NODELIST": allocation.node_list,
        "SLURM_NNODES": allocation.node_cnt,
        "SLURM_JOB_NUM_NODES": allocation.node_cnt,
        "SLURM_JOB_CPUS_PER_NODE": compress_counts(cpus_per_node(allocation)),
    }
    for extension, (set_format, unset_format) in _SHELLS.items():
        lines = [*(set_format.format(*item) for item in variables.items()), *map(unset_format.format, _STALE_ENV_VARS)]
        _write_script(Path(f"slurm_job_{job}_resize.{extension}"), "".join(lines))
    print(
        f"To update the job's environment variables, run `. ./slurm_job_{job}_resize.sh` (in csh, source the .csh file)"
    )
    return 0


def _write_script(path: Path, text: str) -> None:
    """Write a resized job's environment script, created with mode 0700. Raises CommandError."""
    try:
        with os.fdopen(trusted_paths.open_file(path, os.O_WRONLY | os.O_CREAT, 0o700), "w") as file:
            file.truncate()
            file.write(text)
    except OSError as error:
        raise CommandError(
            f"scontrol: error: the job was resized, but {path} could not be written: {error.strerror}"
        ) from error
