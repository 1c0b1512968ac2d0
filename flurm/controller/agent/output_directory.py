"""Delays a launch briefly while the job's output directory may be about to be created.

The directory name can contain the job ID, which the submitter has only just received. flurmd and slurmd 23.02 or later
create the directory, but an older slurmd fails the job.
"""

import contextlib
import os
import subprocess
from pathlib import Path

from flurm.bridge.nodes.identities import job_user_identity
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.slurm.launch.filenames import expand_filename
from flurm.slurm.launch.spec import NO_VAL, LaunchSpec
from flurm.slurm.sanitize import restore_text
from flurm.util.threads import blocking_section
from protocol.versions import Version

MAX_WAIT_S = 5.0
"""How long after submission a job waits for the directory. FLURM starts jobs much sooner than Slurm does."""
_CHECK_TIMEOUT_S = 0.5
_CHECK_SCRIPT = '[ -d "$1" ] || [ ! -d "$2" ]'


def should_wait_for_directory(job: Job, node: Node, now_s: int) -> bool:
    """Return whether a just-submitted job on an old slurmd lacks an output directory whose parent exists."""
    creates_directory = node.facts is not None and (
        node.facts.is_flurm or node.facts.protocol_version >= Version.V23_02
    )
    if creates_directory or now_s - job.submit_s > MAX_WAIT_S:
        return False
    if not (directories := _output_directories(job)):
        return False
    with blocking_section():
        return any(_is_missing(directory, job) for directory in directories)


def _output_directories(job: Job) -> set[Path]:
    """Return the directories of the job's stdout and stderr, except its working directory and /dev."""
    script, array = job.script, job.array
    task = array.task_id if array is not None and array.task_id is not None else NO_VAL
    spec = LaunchSpec(
        job_id=job.id, uid=job.spec.user_id, gid=job.spec.group_id, script=b"", job_name=script.name,
        user_name=job.spec.user_name or "", array_job_id=array.job_id if array else 0, array_task_id=task,
    )  # fmt: skip
    work_dir = Path(script.work_dir or "/")
    paths = (
        work_dir / expand_filename(path, spec, job.batch_host or "")
        for path in (script.std_out, script.std_err)
        if path
    )
    return {path.parent for path in paths} - {work_dir, Path("/dev")}


def _is_missing(directory: Path, job: Job) -> bool:
    """Return whether a directory is missing while its parent exists.

    The check runs in a child process as the job's user, and returns False if the file system hangs.
    """
    identity: dict[str, object] = {}
    if os.geteuid() == 0:
        identity = {
            "user": job.spec.user_id,
            "group": job.spec.group_id,
            "extra_groups": job_user_identity(job.spec).gids,
        }
    with contextlib.suppress(OSError, ValueError, subprocess.TimeoutExpired):
        process = subprocess.Popen(
            ["/bin/sh", "-c", _CHECK_SCRIPT, "sh", restore_text(str(directory)), restore_text(str(directory.parent))],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **identity,
        )  # type: ignore[call-overload]  # fmt: skip
        try:
            return bool(process.wait(_CHECK_TIMEOUT_S) == 1)
        except subprocess.TimeoutExpired:
            process.kill()  # Do not wait: a process stuck in the kernel exits only when the file server responds.
    return False
