"""Whether the folder of a job's output is still to be made.

Its name may have the job's number in it, which whoever submits has only just been told. FLURM's node daemons make
it, and so does slurmd from 23.02 on; an older one ends the job, so a launch there is held back. The look is a child's,
as the job's user, and is given up where the file system does not answer.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
from pathlib import Path

from flurm.bridge.nodes.identities import user_of
from flurm.bridge.readable import as_given
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.node.filenames import expand
from flurm.node.spec import NO_VAL, LaunchSpec
from protocol.versions import Version

__all__ = ["is_to_come"]

FOLDER_S = 5.0
"""So long after its submission a job waits for the folder: Slurm takes its time to start a job, FLURM does not."""
_LOOK_S = 0.5
_IS_THERE = '[ -d "$1" ] || [ ! -d "$2" ]'


def is_to_come(job: Job, node: Node, now_s: int) -> bool:
    """True for a few seconds after the submission, while the folder above it is seen and the folder is not."""
    makes_it = node.facts is not None and (node.facts.is_flurm or node.facts.protocol_version >= Version.V23_02)
    if makes_it or now_s - job.submit_s > FOLDER_S:
        return False
    return any(_is_missing(folder, job) for folder in _folders(job))


def _folders(job: Job) -> set[Path]:
    """Where the output goes, but for the job's own directory and for devices."""
    script, array = job.script, job.array
    task = array.task_id if array is not None and array.task_id is not None else NO_VAL
    spec = LaunchSpec(
        job_id=job.id, uid=job.spec.user_id, gid=job.spec.group_id, script=b"", job_name=script.name,
        user_name=job.spec.user_name or "", array_job_id=array.job_id if array else 0, array_task_id=task,
    )  # fmt: skip
    home = Path(script.work_dir or "/")
    paths = (home / expand(path, spec, job.batch_host or "") for path in (script.std_out, script.std_err) if path)
    return {path.parent for path in paths} - {home, Path("/dev")}


def _is_missing(folder: Path, job: Job) -> bool:
    identity: dict[str, object] = {}
    if os.geteuid() == 0:
        identity = {"user": job.spec.user_id, "group": job.spec.group_id, "extra_groups": user_of(job.spec).gids}
    with contextlib.suppress(OSError, ValueError, subprocess.TimeoutExpired):
        look = subprocess.Popen(
            ["/bin/sh", "-c", _IS_THERE, "sh", as_given(str(folder)), as_given(str(folder.parent))],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **identity,
        )  # type: ignore[call-overload]  # fmt: skip
        try:
            return bool(look.wait(_LOOK_S) == 1)
        except subprocess.TimeoutExpired:
            look.kill()  # nobody waits for it: what hangs in the kernel ends when its server answers
    return False
