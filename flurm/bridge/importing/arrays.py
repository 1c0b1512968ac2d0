"""Job arrays of a slurmctld: which tasks a record stands for, and with which ones the array was submitted."""

from __future__ import annotations

import re

from flurm.bridge.importing.answers import Answers
from flurm.bridge.importing.saved import find
from flurm.core.jobs.targets import parse_array
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import ArrayTask
from flurm.core.records.tables import put
from protocol.constants import NO_VAL
from protocol.messages import JobInfo

__all__ = ["array_of", "array_tasks", "asked_tasks", "with_forgotten_failures"]


def array_tasks(info: JobInfo) -> int:
    """The array tasks that a record stands for, as a bitmap; 0 for a job of no array."""
    if info.array_task_id != NO_VAL:
        return 1 << info.array_task_id if info.array_job_id else 0
    text = (info.array_task_str or "").partition("%")[0]
    if text.lower().startswith("0x"):
        return int(text, 16)
    found = parse_array(text) if text else None
    return found.tasks if found is not None else 0


def array_of(info: JobInfo, tasks: int) -> ArrayTask | None:
    """The job's place in its array, all of whose tasks are `tasks`; None for a job of no array."""
    if not info.array_job_id:
        return None
    own, ids = array_tasks(info), bits_of(tasks)
    single = info.array_task_id != NO_VAL
    return ArrayTask(
        job_id=info.array_job_id,
        task_id=info.array_task_id if single else None,
        waiting=0 if single else own,
        max_running=info.array_max_tasks,
        count=len(ids),
        lowest=ids[0] if ids else 0,
        highest=ids[-1] if ids else 0,
        step=ids[1] - ids[0] if len(ids) > 1 else 1,
    )


def with_forgotten_failures(cluster: Cluster, answers: Answers) -> Cluster:
    """The cluster whose arrays have failed where a task has that slurmctld has forgotten (MinJobAge) since.

    Such a task counts as one that was cancelled while it waited. Which it was, an `aftercorr` says that has failed of
    it. `job_state` says only that there was one: a task beyond the array's last stands for that.
    """
    failed: dict[int, int] = {}
    for info in answers.jobs:
        for array_id in map(int, _FAILED_COUNTERPART.findall(info.dependency or "")):
            failed[array_id] = failed.get(array_id, 0) | array_tasks(info)
        kept = find(answers.saved, info.array_job_id, info)
        if kept is not None and kept.array_recs_max_exit_code:
            failed.setdefault(info.array_job_id, 0)
    for array_id, tasks in failed.items():
        job = cluster.jobs.get(array_id)
        if job is not None and job.array is not None:
            members = cluster.arrays[array_id]
            beyond = 0 if members.failed else 1 << max(job.array.highest + 1, members.tasks.bit_length())
            cluster = put(cluster, job.with_(array=job.array.with_(cancelled=tasks & ~members.tasks or beyond)))
    return cluster


_FAILED_COUNTERPART = re.compile(r"aftercorr:([0-9]+)_\*\(failed\)")
_ARRAY_OPTION = re.compile(r"(?:--array[= ]|\s-a[= ]?)\s*[\"']?([0-9,:%\-]+)")


def asked_tasks(info: JobInfo, script: bytes) -> int:
    """The tasks that an array was submitted with, where the command line or the script says so; 0 where not."""
    lines = [info.submit_line or ""]
    lines += [line.decode("latin-1") for line in script.splitlines() if line.startswith(b"#SBATCH")]
    for line in lines:
        option = _ARRAY_OPTION.search(line)
        found = parse_array(option[1]) if option else None
        if found is not None:
            return found.tasks
    return 0
