"""Import of job arrays: the tasks that each record covers and the tasks originally submitted."""

import re

from flurm.core.jobs.targets import parse_array
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import ArrayTask
from flurm.core.records.tables import put_job
from flurm.migrate.convert.job_state_file import find_saved_job
from flurm.migrate.convert.snapshot import SlurmSnapshot
from protocol.constants import NO_VAL
from protocol.messages import JobInfo


def array_task_mask(info: JobInfo) -> int:
    """Return the bitmap of array tasks that a job record covers, or 0 if it is not in an array."""
    if info.array_task_id != NO_VAL:
        return 1 << info.array_task_id if info.array_job_id else 0
    text = (info.array_task_str or "").partition("%")[0]
    if text.lower().startswith("0x"):
        return int(text, 16)
    parsed = parse_array(text) if text else None
    return parsed.tasks if parsed is not None else 0


def convert_array_task(info: JobInfo, tasks: int) -> ArrayTask | None:
    """Build a job's array record, or return None for an ordinary job. `tasks` is the whole array's bitmap."""
    if not info.array_job_id:
        return None
    record_tasks, ids = array_task_mask(info), bit_indexes(tasks)
    single = info.array_task_id != NO_VAL
    return ArrayTask(
        job_id=info.array_job_id,
        task_id=info.array_task_id if single else None,
        waiting=0 if single else record_tasks,
        max_running=info.array_max_tasks,
        count=len(ids),
        lowest=ids[0] if ids else 0,
        highest=ids[-1] if ids else 0,
        step=ids[1] - ids[0] if len(ids) > 1 else 1,
    )


def with_purged_failures(cluster: Cluster, snapshot: SlurmSnapshot) -> Cluster:
    """Return the cluster with the failures of array tasks that slurmctld has purged (MinJobAge).

    Such a task is recorded as cancelled while pending. A failed `aftercorr` dependency identifies the task. `job_state`
    shows only that some task failed, which is recorded as a task beyond the end of the array.
    """
    failed: dict[int, int] = {}
    for info in snapshot.jobs:
        for array_id in map(int, _FAILED_AFTERCORR.findall(info.dependency or "")):
            failed[array_id] = failed.get(array_id, 0) | array_task_mask(info)
        saved_job = find_saved_job(snapshot.saved, info.array_job_id, info)
        if saved_job is not None and saved_job.array_recs_max_exit_code:
            failed.setdefault(info.array_job_id, 0)
    for array_id, tasks in failed.items():
        job = cluster.jobs.get(array_id)
        if job is not None and job.array is not None:
            members = cluster.arrays[array_id]
            placeholder = 0 if members.failed else 1 << max(job.array.highest + 1, members.tasks.bit_length())
            cluster = put_job(
                cluster, job.with_(array=job.array.with_(cancelled=tasks & ~members.tasks or placeholder))
            )
    return cluster


_FAILED_AFTERCORR = re.compile(r"aftercorr:([0-9]+)_\*\(failed\)")
_ARRAY_OPTION = re.compile(r"(?:--array[= ]|\s-a[= ]?)\s*[\"']?([0-9,:%\-]+)")


def submitted_task_mask(info: JobInfo, script: bytes) -> int:
    """Return the task bitmap of --array in the submit line or script, or 0 if it is not found."""
    lines = [info.submit_line or ""]
    lines += [line.decode("latin-1") for line in script.splitlines() if line.startswith(b"#SBATCH")]
    for line in lines:
        option = _ARRAY_OPTION.search(line)
        parsed = parse_array(option[1]) if option else None
        if parsed is not None:
            return parsed.tasks
    return 0
