"""The list of jobs whose files are on only one machine, for `flurm status` and the first page of the web UI."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import chain, groupby, islice

from flurm.bridge.authorization import is_hidden_from_caller, may_see_job
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.core.jobs import copies
from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.jobs.targets import format_tasks
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.select.free_resources import mask_of
from protocol import job_copies as wire
from protocol.constants import PrivateData
from protocol.extensions import encode_reply

MAX_REASONS, MAX_GROUPS, MAX_NAME_CHARS, MAX_TASKS_CHARS = 3, 100, 32, 32


def summarize_single_copies(cluster: Cluster, is_visible: Callable[[int], bool] = lambda _: True) -> wire.SingleCopies:
    """Count the jobs with only one copy, and list those of them whose IDs pass `is_visible`."""
    counts = copies.count_single_copies(cluster)
    reasons = [f"{count.single} on {name}: {count.reason}" for name, count in counts.items()]
    job_ids = sorted({job_id for count in counts.values() for job_id in count.job_ids})
    # Each node of a job counts it, so the counts add up only as far as the jobs are not named.
    unnamed = sum(count.single - len(count.job_ids) for count in counts.values())
    visible = list(filter(is_visible, job_ids))
    known = _group_jobs([cluster.jobs[job_id] for job_id in visible if job_id in cluster.jobs])
    purged = _group_purged_jobs([job_id for job_id in visible if job_id not in cluster.jobs])
    groups = list(islice(chain(known, purged), MAX_GROUPS))
    first_ids = [group.job_id for group in groups[: wire.MAX_NAMED_JOBS]]
    return wire.SingleCopies(len(job_ids) + unnamed, reasons[:MAX_REASONS], first_ids, groups)


def summarize_for_caller(context: Context) -> wire.SingleCopies:
    """Return the summary without the jobs that are hidden from the caller. A purged job has no known owner."""
    jobs, sees_all = context.cluster.jobs, not is_hidden_from_caller(context, PrivateData.JOBS)
    return summarize_single_copies(
        context.cluster, lambda job_id: sees_all or (job_id in jobs and may_see_job(context, jobs[job_id]))
    )


def count_single_copies(request: wire.CountSingleCopies, context: Context) -> RpcResponse:
    """Answer with `summarize_for_caller`."""
    return encode_reply(summarize_for_caller(context))


def _group_jobs(jobs: list[Job]) -> Iterator[wire.JobGroup]:
    """Yield a group for each job or array. Unfinished ones come first, in case the list is cut."""
    by_array = defaultdict[int, list[Job]](list)
    for job in sorted(jobs, key=lambda job: job.state.is_finished):
        by_array[job.array.job_id if job.array else job.id].append(job)
    for array_id, members in by_array.items():
        first = members[0]
        label = f"{array_id}_[{_format_task_ids(members)}]" if members[1:] else format_squeue_id(first)
        yield wire.JobGroup(first.id, label, first.script.name[:MAX_NAME_CHARS], len(members))


def _format_task_ids(tasks: list[Job]) -> str:
    text = format_tasks(mask_of([job.array.task_id for job in tasks if job.array and job.array.task_id is not None]))
    return text if len(text) <= MAX_TASKS_CHARS else text[:MAX_TASKS_CHARS].rpartition(",")[0] + ",..."


def _group_purged_jobs(job_ids: list[int]) -> Iterator[wire.JobGroup]:
    """Yield a group for each run of consecutive IDs, which is all that is left of a purged array."""
    for _, pairs in groupby(enumerate(job_ids), lambda pair: pair[1] - pair[0]):
        first, *others = (job_id for _, job_id in pairs)
        yield wire.JobGroup(first, f"{first}-{others[-1]}" if others else str(first), count=1 + len(others))
