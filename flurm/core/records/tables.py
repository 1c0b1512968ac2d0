"""Updates to the job and node tables that keep their indexes consistent.

Jobs enter a cluster only through this module: `put_job` stores one, `put_new_jobs` stores many, and `rebuild_indexes`
restores all of them after a snapshot is loaded.
"""

from collections import Counter
from collections.abc import Collection, Container, Iterable, Sequence
from itertools import chain, count
from operator import attrgetter

from immutables import Map

from flurm.core.compat.dispatch import versioned
from flurm.core.records import singleton_index
from flurm.core.records.array_index import EMPTY_ARRAY_INDEX, ArrayIndex
from flurm.core.records.cluster import Cluster
from flurm.core.records.dependency_index import changed_targets, update_dependency_index
from flurm.core.records.enums import REMINDERS, JobFlag, JobState, Reason
from flurm.core.records.federation import ID_BITS
from flurm.core.records.jobs import Job, ProgramRun
from flurm.core.records.nodes import Node
from flurm.core.records.scheduling import SubmittedCount, submit_key_of
from flurm.core.records.text_budget import budgeted_text_size
from flurm.core.scripts.trigger_events import record_node_change

_NEVER_S = 1 << 62
_RUNNING, _SUSPENDED = _HOLDING = (JobState.RUNNING, JobState.SUSPENDED)
_PENDING, _NO_FLAG, _BEGIN_TIME = JobState.PENDING, JobFlag.NONE, Reason.BEGIN_TIME
"""Enum member lookups would take as long as all other per-job work here."""
INDEXES = ("pending", "active", "ended", "timed", "dependent", "planned")
_COUNTED = attrgetter("state", "spec", "array", "possible_partitions")
"""Everything that determines how a job counts against submit limits."""
_INDEXED = attrgetter(
    "state", "flags", "spec", "script", "array", "dependencies", "submit_s", "end_s", "completing"
)  # fmt: skip


def put_job(cluster: Cluster, job: Job) -> Cluster:
    """Insert or replace a job and update all indexes."""
    before = cluster.jobs.get(job.id)
    pending, active, ended, timed, dependent, planned = _index_values(job)
    dirty_targets, active_before = cluster.changed_targets, len(cluster.active)
    for key, tasks in changed_targets(cluster.dependents_by_target, before, job):
        dirty_targets = dirty_targets.set(key, dirty_targets.get(key, 0) | tasks)
    cluster = cluster.with_(
        jobs=cluster.jobs.set(job.id, job),
        pending=_set_or_delete(cluster.pending, job.id, pending),
        active=_set_or_delete(cluster.active, job.id, active),
        ended=_set_or_delete(cluster.ended, job.id, ended),
        timed=_set_or_delete(cluster.timed, job.id, timed),
        dependent=_set_or_delete(cluster.dependent, job.id, dependent),
        planned=_set_or_delete(cluster.planned, job.id, planned),
        conditions=cluster.conditions + (dependent or 0) - cluster.dependent.get(job.id, 0),
        text_sizes=cluster.text_sizes
        if before is not None and _has_same_strings(before, job)
        else _update_text_size(cluster.text_sizes, job),
        dependents_by_target=update_dependency_index(cluster.dependents_by_target, before, job),
        singleton_index=singleton_index.update_job(
            cluster.singleton_index, None if job.id in cluster.ended else before, job if ended is None else None
        ),
        changed_targets=dirty_targets,
        touched=cluster.touched_with(job.id),
    )
    if cluster.accounting.enforced and (before is None or _COUNTED(before) != _COUNTED(job)):
        cluster = _update_submitted(cluster, ((before, -1), (job, 1)))
    if cluster.settings.max_job_share < 1 and (before is None or before.array is not job.array):
        cluster = _update_user_counts(cluster, ((before, -1), (job, 1)))
    if job.het_components and before is not None and before.state is not job.state:
        cluster = cluster.with_(changed_components=(*cluster.changed_components, job.id))
    if job.buffer is not None:
        cluster = cluster.with_(changed_buffers=(*cluster.changed_buffers, job.id))
    if job.array is None:
        return cluster
    removed = [] if before is None or before.array is None else [before]
    arrays = _update_array_index(cluster.arrays, job.array.job_id, removed, [job], len(cluster.active) - active_before)
    task_delta = _tasks_without_record(job) - sum(map(_tasks_without_record, removed))
    return cluster.with_(arrays=arrays, tasks_without_record=cluster.tasks_without_record + task_delta)


def put_changed_jobs(cluster: Cluster, jobs: Iterable[Job]) -> Cluster:
    """Replace many existing jobs, updating indexes only where necessary."""
    same_indexes: dict[int, Job] = {}
    for job in jobs:
        if _has_same_index_entries(cluster, cluster.jobs[job.id], job):
            same_indexes[job.id] = job
        else:
            cluster = put_job(cluster, job)
    return cluster.with_(jobs=cluster.jobs.update(same_indexes))


def put_new_jobs(cluster: Cluster, jobs: Iterable[Job]) -> Cluster:
    """Insert many new jobs, about ten times faster than calling `put_job` for each."""
    new_jobs = list(jobs)
    sizes = {job.id: size for job in new_jobs if (size := budgeted_text_size(job)) is not None}
    for job in new_jobs if cluster.touched is not None else ():
        cluster = cluster.with_(touched=cluster.touched_with(job.id))
    table = cluster.jobs.update({job.id: job for job in new_jobs})
    return _add_to_indexes(cluster.with_(jobs=table, text_sizes=cluster.text_sizes.update(sizes)), new_jobs)


def rebuild_indexes(cluster: Cluster, jobs: list[Job]) -> Cluster:
    """Add the jobs to a freshly loaded cluster, whose indexes are empty, and build all indexes."""
    rebooting = {name: 1 for name, node in cluster.nodes.items() if node.reboot or node.job_boot}
    for run in cluster.programs.values():
        cluster = cluster.with_(mails=update_mail_counts(cluster.mails, run, 1))
    # The lambda and the generator keep each of these C calls from holding the GIL throughout.
    jobs = sorted(jobs, key=lambda job: job.id)
    return _add_to_indexes(cluster.with_(jobs=Map((job.id, job) for job in jobs), rebooting=Map(rebooting)), jobs)


def _add_to_indexes(cluster: Cluster, jobs: list[Job]) -> Cluster:
    """Return the cluster with these jobs added to its indexes. They must not be indexed yet."""
    pending, active, ended, timed, dependent, planned = additions = [dict[int, int]() for _ in INDEXES]
    arrays, awaited, task_delta = cluster.arrays, cluster.dependents_by_target, 0
    for job in jobs:
        submit_s, check_s, end_s, timed_value, dependency_count, planned_value = _index_values(job)
        if submit_s is not None:
            pending[job.id] = submit_s
        if check_s is not None:
            active[job.id] = check_s
        if end_s is not None:
            ended[job.id] = end_s
        if timed_value is not None:
            timed[job.id] = timed_value
        if planned_value is not None:
            planned[job.id] = planned_value
        if dependency_count is not None:
            dependent[job.id] = dependency_count
            awaited = update_dependency_index(awaited, None, job)
    for array_id, added in _group_by_array(jobs).items():
        arrays = _update_array_index(arrays, array_id, (), added, sum(job.id in active for job in added))
        task_delta += sum(map(_tasks_without_record, added))
    cluster = _update_user_counts(cluster, ((job, 1) for job in jobs))
    return _update_submitted(cluster, ((job, 1) for job in jobs)).with_(
        arrays=arrays,
        dependents_by_target=awaited,
        conditions=cluster.conditions + sum(dependent.values()),
        singleton_index=singleton_index.add_jobs(cluster.singleton_index, [job for job in jobs if job.id not in ended]),
        tasks_without_record=cluster.tasks_without_record + task_delta,
        # A generator lets other threads run during a large update.
        **{
            name: getattr(cluster, name).update(pair for pair in entries.items())
            for name, entries in zip(INDEXES, additions, strict=True)
        },
    )


def update_mail_counts(mails: Map[int, int], run: ProgramRun, sign: int) -> Map[int, int]:
    """Return the queued mail counts by uid after a program run is added (`sign` 1) or removed (-1)."""
    if run.kind != "mail" or run.job is None:
        return mails
    user_id = run.job.spec.user_id
    return _set_or_delete(mails, user_id, mails.get(user_id, 0) + sign or None)


def recount_submitted(cluster: Cluster) -> Cluster:
    """Recount the jobs for submit limits and `max_job_share`, which a reconfiguration may have turned on or off."""
    cluster = _update_user_counts(cluster.with_(jobs_by_user=Map()), ((job, 1) for job in cluster.jobs.values()))
    return _update_submitted(cluster.with_(submitted=Map()), ((job, 1) for job in cluster.jobs.values()))


def _update_user_counts(cluster: Cluster, jobs: Iterable[tuple[Job | None, int]]) -> Cluster:
    """Update the users' job counts from (job, 1 to add or -1 to subtract) pairs."""
    if cluster.settings.max_job_share >= 1:
        return cluster
    changes, counts = Counter[int](), cluster.jobs_by_user
    for job, sign in jobs:
        if job is not None:
            changes[job.spec.user_id] += sign * (1 + _tasks_without_record(job))
    for user_id, change in changes.items():
        counts = _set_or_delete(counts, user_id, counts.get(user_id, 0) + change or None)
    return cluster.with_(jobs_by_user=counts)


def _update_submitted(cluster: Cluster, jobs: Iterable[tuple[Job | None, int]]) -> Cluster:
    """Update the job counts for submit limits from (job, 1 to add or -1 to subtract) pairs.

    Finished jobs do not count.
    """
    index = cluster.submitted
    for job, sign in jobs if cluster.accounting.enforces_limits else ():
        if job is not None and not job.state.is_finished:
            key = submit_key_of(job)
            count = (index[key].count if key in index else 0) + sign * (1 + _tasks_without_record(job))
            index = index.set(key, SubmittedCount(key, count)) if count else index.delete(key)
    return cluster.with_(submitted=index)


def remove_job(cluster: Cluster, job: Job) -> Cluster:
    """Remove a job from the job table and its indexes."""
    cluster = _update_user_counts(cluster, [(job, -1)])
    arrays = cluster.arrays
    if job.array is not None:
        arrays = _update_array_index(arrays, job.array.job_id, [job], (), -(job.id in cluster.active))
    return cluster.with_(
        jobs=cluster.jobs.delete(job.id),
        pending=_set_or_delete(cluster.pending, job.id, None),
        active=_set_or_delete(cluster.active, job.id, None),
        ended=_set_or_delete(cluster.ended, job.id, None),
        timed=_set_or_delete(cluster.timed, job.id, None),
        dependent=_set_or_delete(cluster.dependent, job.id, None),
        planned=_set_or_delete(cluster.planned, job.id, None),
        conditions=cluster.conditions - cluster.dependent.get(job.id, 0),
        text_sizes=_set_or_delete(cluster.text_sizes, job.id, None),
        dependents_by_target=update_dependency_index(cluster.dependents_by_target, job, None),
        singleton_index=singleton_index.update_job(
            cluster.singleton_index, None if job.id in cluster.ended else job, None
        ),
        arrays=arrays,
        tasks_without_record=cluster.tasks_without_record - _tasks_without_record(job),
    )


def remove_jobs(cluster: Cluster, jobs: Iterable[Job]) -> Cluster:
    """Remove many distinct jobs from the job table and its indexes."""
    finished: dict[int, Job] = {}
    for job in jobs:
        if job.id in cluster.ended:
            finished[job.id] = job
        else:
            cluster = remove_job(cluster, job)
    cluster = _update_user_counts(cluster, ((job, -1) for job in finished.values()))
    arrays = cluster.arrays
    for array_id, removed in _group_by_array(finished.values()).items():
        arrays = _update_array_index(arrays, array_id, removed, (), 0)
    return cluster.with_(
        jobs=_without_keys(cluster.jobs, finished),
        ended=_without_keys(cluster.ended, finished),
        text_sizes=_without_keys(cluster.text_sizes, [job_id for job_id in cluster.text_sizes if job_id in finished]),
        arrays=arrays,
        tasks_without_record=cluster.tasks_without_record - sum(map(_tasks_without_record, finished.values())),
    )


def _group_by_array(jobs: Iterable[Job]) -> dict[int, list[Job]]:
    """Group array job records by their array's job ID, leaving out other jobs."""
    groups: dict[int, list[Job]] = {}
    for job in jobs:
        if job.array is not None:
            groups.setdefault(job.array.job_id, []).append(job)
    return groups


def _update_array_index(
    arrays: Map[int, ArrayIndex], array_id: int, removed: Sequence[Job], added: Sequence[Job], active_delta: int
) -> Map[int, ArrayIndex]:
    """Return `arrays` with records removed from and added to one array, which is dropped if empty."""
    members = arrays.get(array_id, EMPTY_ARRAY_INDEX).updated(removed, added, active_delta)
    return arrays.set(array_id, members) if members else arrays.delete(array_id)


def _without_keys[V](table: Map[int, V], keys: Collection[int]) -> Map[int, V]:
    """Return the immutable map without these keys, all of which must be in it."""
    if not keys:
        return table
    mutation = table.mutate()
    for key in keys:
        del mutation[key]
    return mutation.finish()


def _has_same_index_entries(cluster: Cluster, before: Job, job: Job) -> bool:
    """Return whether a job's change leaves all indexes as they are.

    The start time matters only if the job is not pending or other jobs may depend on it.
    """
    return (
        _INDEXED(before) == _INDEXED(job)
        and bool(before.planned_nodes) is bool(job.planned_nodes)
        and _is_time_dependent(before) is _is_time_dependent(job)
        and (before.start_s == job.start_s or (job.state is JobState.PENDING and not cluster.dependents_by_target))
    )


def _has_same_strings(before: Job, job: Job) -> bool:
    """Return whether two job records share the same spec and script objects."""
    return before.spec is job.spec and before.script is job.script


def _update_text_size(index: Map[int, int], job: Job) -> Map[int, int]:
    """Update the job's entry in the text sizes by job ID, which list only jobs with very long strings."""
    return _set_or_delete(index, job.id, budgeted_text_size(job))


def _tasks_without_record(job: Job) -> int:
    """Return the number of pending array tasks in a meta record beyond the first."""
    return max(0, job.array.waiting.bit_count() - 1) if job.array is not None else 0


def _is_time_dependent(job: Job) -> bool:
    """Return whether a pending job has a deadline or may need re-evaluation as time passes."""
    if job.reason is _BEGIN_TIME or job.spec.deadline_s > 0:
        return True
    return bool(job.dependencies) and (
        job.reason is Reason.DEPENDENCY_NEVER_SATISFIED or any(dependency.delay_min for dependency in job.dependencies)
    )


def _next_deadline_check_s(job: Job) -> int:
    """Return the time before which deadline checks can skip an active job."""
    spec = job.spec
    if job.state is not _RUNNING:
        return 0 if job.state is _SUSPENDED else _NEVER_S
    if spec.mail_type and spec.mail_type & REMINDERS:
        return 0
    return min(job.end_s - spec.warn_time_s if spec.warn_signal else job.end_s, spec.deadline_s or _NEVER_S)


def _index_values(job: Job) -> tuple[int | None, ...]:
    """Return the job's entries in the pending, active, ended, timed, dependent and planned indexes.

    These are fields of `Cluster`. The entry is None for an index that excludes the job.
    """
    pending, completing = job.state is _PENDING, job.flags is not _NO_FLAG and job.is_completing
    is_pending = pending and not completing
    is_active = completing or job.state in _HOLDING
    return (
        job.submit_s if is_pending else None,
        _next_deadline_check_s(job) if is_active else None,
        None if is_pending or is_active else job.end_reported_s or job.end_s,
        0 if is_pending and _is_time_dependent(job) else None,
        len(job.dependencies) if pending and job.dependencies else None,
        0 if is_pending and job.planned_nodes else None,
    )


def _set_or_delete[K: (int, str)](index: Map[K, int], key: K, value: int | None) -> Map[K, int]:
    """Return the index with `key` set to `value`, or removed if `value` is None."""
    if value is not None:
        return index if index.get(key) == value else index.set(key, value)
    return index.delete(key) if key in index else index


def allocate_job_id(cluster: Cluster) -> tuple[Cluster, int]:
    """Return the updated cluster and the next free job ID, wrapping around after the maximum."""
    first, last = cluster.settings.first_job_id, cluster.settings.max_job_id
    prefix, jobs, arrays = cluster.federation.own << ID_BITS if cluster.federation else 0, cluster.jobs, cluster.arrays
    number = next_id = cluster.next_job_id
    awaited = awaited_job_ids(cluster) if cluster.dependents_by_target else ()
    if prefix + number in jobs or prefix + number in arrays or prefix + number in awaited:
        # If a reconfiguration has left fewer IDs than jobs, continue above the maximum.
        candidates = chain(range(next_id, max(next_id, last) + 1), range(first, last + 1), count(last + 1))
        number = next(n for n in candidates if not any(prefix + n in table for table in (jobs, arrays, awaited)))
    return cluster.with_(next_job_id=number + 1 if number < last else first), prefix + number


@versioned
def awaited_job_ids(cluster: Cluster) -> Container[object]:
    """Return the IDs that jobs depend on.

    If one were reused, the new job's end would be mistaken for the old one's.
    """
    return cluster.dependents_by_target


def put_node(cluster: Cluster, node: Node) -> Cluster:
    """Insert or replace a node, record its trigger events and update the reboot index."""
    before = cluster.nodes.get(node.name)
    if before is not None and cluster.triggers:
        cluster = record_node_change(cluster, before, node)
    reboot_marker = 1 if node.reboot or node.job_boot else None
    rebooting = _set_or_delete(cluster.rebooting, node.name, reboot_marker)
    return cluster.with_(
        nodes=cluster.nodes.set(node.name, node), rebooting=rebooting, touched=cluster.touched_with(node.name)
    )
