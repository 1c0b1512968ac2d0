"""Changing the job and node tables so that the indexes beside them stay right.

`put` is the only way a job gets into a cluster: it keeps the indexes in step with the record's own state. `put_all` is
the same for many at once, `reindexed` for all, when a cluster has been read.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain, count
from operator import attrgetter
from typing import TypeVar

from immutables import Map

from flurm.core.around.trigger_events import note_node
from flurm.core.records import namesakes
from flurm.core.records.awaiting import stirred_by, with_job
from flurm.core.records.bulk import counted
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Job, ProgramRun
from flurm.core.records.members import NO_MEMBERS, Members
from flurm.core.records.nodes import Node
from flurm.core.records.scheduling import Queued, payer_of
from flurm.core.records.ties import ID_BITS

K = TypeVar("K", int, str)
V = TypeVar("V")
_NEVER_S = 1 << 62
_RUNNING, _SUSPENDED = _HOLDING = (JobState.RUNNING, JobState.SUSPENDED)
_PENDING, _NO_FLAG, _BEGIN_TIME = JobState.PENDING, JobFlag.NONE, Reason.BEGIN_TIME
"""Asking an enum for its member takes as long as all else that is asked of a job here."""
INDEXES = ("pending", "active", "ended", "timed", "dependent", "planned")
_ID = attrgetter("id")
_INDEXED = attrgetter(
    "state", "flags", "spec", "script", "array", "dependencies", "submit_s", "end_s", "completing"
)  # fmt: skip


def put(cluster: Cluster, job: Job) -> Cluster:
    """Store a job under its id."""
    before = cluster.jobs.get(job.id)
    pending, active, ended, timed, dependent, planned = _places(job)
    stirred, were_active = cluster.stirred, len(cluster.active)
    for key, tasks in stirred_by(cluster.awaited, before, job):
        stirred = stirred.set(key, stirred.get(key, 0) | tasks)
    cluster = cluster.with_(
        jobs=cluster.jobs.set(job.id, job),
        pending=_member(cluster.pending, job.id, pending),
        active=_member(cluster.active, job.id, active),
        ended=_member(cluster.ended, job.id, ended),
        timed=_member(cluster.timed, job.id, timed),
        dependent=_member(cluster.dependent, job.id, dependent),
        planned=_member(cluster.planned, job.id, planned),
        conditions=cluster.conditions + (dependent or 0) - cluster.dependent.get(job.id, 0),
        bulky=cluster.bulky if before is not None and _has_texts_of(before, job) else _bulky(cluster.bulky, job),
        awaited=with_job(cluster.awaited, before, job),
        namesakes=namesakes.after(
            cluster.namesakes, None if job.id in cluster.ended else before, job if ended is None else None
        ),
        stirred=stirred,
        touched=cluster.touching(job.id),
    )
    if cluster.accounting.enforced:
        cluster = _counted_in(cluster, ((before, -1), (job, 1)))
    if job.parts and before is not None and before.state is not job.state:
        cluster = cluster.with_(moved_parts=(*cluster.moved_parts, job.id))
    if job.buffer is not None:
        cluster = cluster.with_(moved_buffers=(*cluster.moved_buffers, job.id))
    if job.array is None:
        return cluster
    gone = [] if before is None or before.array is None else [before]
    arrays = _members(cluster.arrays, job.array.job_id, gone, [job], len(cluster.active) - were_active)
    more = _tasks_without_record(job) - sum(map(_tasks_without_record, gone))
    return cluster.with_(arrays=arrays, tasks_without_record=cluster.tasks_without_record + more)


def put_changed(cluster: Cluster, jobs: Iterable[Job]) -> Cluster:
    """Store many jobs that are there already."""
    alike: dict[int, Job] = {}
    for job in jobs:
        if _is_indexed(cluster, cluster.jobs[job.id], job):
            alike[job.id] = job
        else:
            cluster = put(cluster, job)
    return cluster.with_(jobs=cluster.jobs.update(alike))


def put_all(cluster: Cluster, jobs: Iterable[Job]) -> Cluster:
    """Store jobs that are not there yet, in a tenth of the time that `put` takes one by one."""
    known = list(jobs)
    sizes = {job.id: size for job in known if (size := counted(job)) is not None}
    for job in known if cluster.touched is not None else ():
        cluster = cluster.with_(touched=cluster.touching(job.id))
    table = cluster.jobs.update({job.id: job for job in known})
    return _indexed(cluster.with_(jobs=table, bulky=cluster.bulky.update(sizes)), known)


def reindexed(cluster: Cluster, jobs: list[Job]) -> Cluster:
    """A cluster that was read, whose indexes are all empty, with its jobs and the indexes that its tables make."""
    rebooting = {name: 1 for name, node in cluster.nodes.items() if node.reboot is not None}
    for run in cluster.programs.values():
        cluster = cluster.with_(mails=with_mail(cluster.mails, run, 1))
    jobs = sorted(jobs, key=_ID)
    return _indexed(cluster.with_(jobs=Map(zip(map(_ID, jobs), jobs, strict=True)), rebooting=Map(rebooting)), jobs)


def _indexed(cluster: Cluster, jobs: list[Job]) -> Cluster:
    """The cluster with jobs in its indexes that none of them has."""
    pending, active, ended, timed, dependent, planned = places = [dict[int, int]() for _ in INDEXES]
    arrays, awaited, more = cluster.arrays, cluster.awaited, 0
    for job in jobs:
        waits, holds, over, clock, conditions, promised = _places(job)
        if waits is not None:
            pending[job.id] = waits
        if holds is not None:
            active[job.id] = holds
        if over is not None:
            ended[job.id] = over
        if clock is not None:
            timed[job.id] = clock
        if promised is not None:
            planned[job.id] = promised
        if conditions is not None:
            dependent[job.id] = conditions
            awaited = with_job(awaited, None, job)
    for array_id, come in _by_array(jobs).items():
        arrays = _members(arrays, array_id, (), come, sum(job.id in active for job in come))
        more += sum(map(_tasks_without_record, come))
    return _counted_in(cluster, ((job, 1) for job in jobs)).with_(
        arrays=arrays,
        awaited=awaited,
        conditions=cluster.conditions + sum(dependent.values()),
        namesakes=namesakes.with_all(cluster.namesakes, [job for job in jobs if job.id not in ended]),
        tasks_without_record=cluster.tasks_without_record + more,
        **{name: getattr(cluster, name).update(found) for name, found in zip(INDEXES, places, strict=True)},
    )


def with_mail(mails: Map[int, int], run: ProgramRun, sign: int) -> Map[int, int]:
    """`Cluster.mails` when a program comes (1) or goes (-1)."""
    if run.kind != "mail" or run.job is None:
        return mails
    user_id = run.job.spec.user_id
    return _member(mails, user_id, mails.get(user_id, 0) + sign or None)


def recounted(cluster: Cluster) -> Cluster:
    """The cluster with `submitted` made anew, as limits have come or gone."""
    return _counted_in(cluster.with_(submitted=Map()), ((job, 1) for job in cluster.jobs.values()))


def _counted_in(cluster: Cluster, jobs: Iterable[tuple[Job | None, int]]) -> Cluster:
    """Jobs come to `submitted` (1) or leave it (-1)."""
    index = cluster.submitted
    for job, sign in jobs if cluster.accounting.has_limits else ():
        if job is not None and not job.state.is_finished:
            payer = payer_of(job.spec, ",".join(job.possible_partitions))
            count = (index[payer].count if payer in index else 0) + sign * (1 + _tasks_without_record(job))
            index = index.set(payer, Queued(payer, count)) if count else index.delete(payer)
    return cluster.with_(submitted=index)


def drop(cluster: Cluster, job: Job) -> Cluster:
    """Forget a job."""
    arrays = cluster.arrays
    if job.array is not None:
        arrays = _members(arrays, job.array.job_id, [job], (), -(job.id in cluster.active))
    return cluster.with_(
        jobs=cluster.jobs.delete(job.id),
        pending=_member(cluster.pending, job.id, None),
        active=_member(cluster.active, job.id, None),
        ended=_member(cluster.ended, job.id, None),
        timed=_member(cluster.timed, job.id, None),
        dependent=_member(cluster.dependent, job.id, None),
        planned=_member(cluster.planned, job.id, None),
        conditions=cluster.conditions - cluster.dependent.get(job.id, 0),
        bulky=_member(cluster.bulky, job.id, None),
        awaited=with_job(cluster.awaited, job, None),
        namesakes=namesakes.after(cluster.namesakes, None if job.id in cluster.ended else job, None),
        arrays=arrays,
        tasks_without_record=cluster.tasks_without_record - _tasks_without_record(job),
    )


def drop_all(cluster: Cluster, jobs: Iterable[Job]) -> Cluster:
    """Forget many jobs, each named once."""
    over: dict[int, Job] = {}
    for job in jobs:
        if job.id in cluster.ended:
            over[job.id] = job
        else:
            cluster = drop(cluster, job)
    arrays = cluster.arrays
    for array_id, gone in _by_array(over.values()).items():
        arrays = _members(arrays, array_id, gone, (), 0)
    return cluster.with_(
        jobs=_without(cluster.jobs, over),
        ended=_without(cluster.ended, over),
        bulky=_without(cluster.bulky, [each for each in cluster.bulky if each in over]),
        arrays=arrays,
        tasks_without_record=cluster.tasks_without_record - sum(map(_tasks_without_record, over.values())),
    )


def _by_array(jobs: Iterable[Job]) -> dict[int, list[Job]]:
    found: dict[int, list[Job]] = {}
    for job in jobs:
        if job.array is not None:
            found.setdefault(job.array.job_id, []).append(job)
    return found


def _members(
    arrays: "Map[int, Members]", array_id: int, gone: Sequence[Job], come: Sequence[Job], more_active: int
) -> "Map[int, Members]":
    members = arrays.get(array_id, NO_MEMBERS).after(gone, come, more_active)
    return arrays.set(array_id, members) if members else arrays.delete(array_id)


def _without(table: "Map[int, V]", keys: Collection[int]) -> "Map[int, V]":
    if not keys:
        return table
    changing = table.mutate()
    for key in keys:
        del changing[key]
    return changing.finish()


def _is_indexed(cluster: Cluster, before: Job, job: Job) -> bool:
    """Whether all indexes say of a job what they said before. When it starts counts for one that runs, or that others
    wait for."""
    return (
        _INDEXED(before) == _INDEXED(job)
        and bool(before.planned_nodes) is bool(job.planned_nodes)
        and _waits_for_the_clock(before) is _waits_for_the_clock(job)
        and (before.start_s == job.start_s or (job.state is JobState.PENDING and not cluster.awaited))
    )


def _has_texts_of(before: Job, job: Job) -> bool:
    return before.spec is job.spec and before.script is job.script


def _bulky(index: "Map[int, int]", job: Job) -> "Map[int, int]":
    return _member(index, job.id, counted(job))


def _tasks_without_record(job: Job) -> int:
    return max(0, job.array.waiting.bit_count() - 1) if job.array is not None else 0


def _waits_for_the_clock(job: Job) -> bool:
    """All for which `lifecycle.is_woken` may come to hold, and those with a deadline."""
    if job.reason is _BEGIN_TIME or job.spec.deadline_s > 0:
        return True
    return bool(job.dependencies) and (
        job.reason is Reason.DEPENDENCY_NEVER_SATISFIED or any(each.delay_min for each in job.dependencies)
    )


def _left_alone_until_s(job: Job) -> int:
    """See `deadlines.due`."""
    spec = job.spec
    if job.state is not _RUNNING:
        return 0 if job.state is _SUSPENDED else _NEVER_S
    return 0 if spec.deadline_s or spec.warn_signal or spec.mail_type else job.end_s


def _places(job: Job) -> tuple[int | None, ...]:
    """What each of INDEXES says of a job; None where the job is not in it."""
    pending, completing = job.state is _PENDING, job.flags is not _NO_FLAG and job.is_completing
    waits = pending and not completing
    holds = completing or job.state in _HOLDING
    return (
        job.submit_s if waits else None,
        _left_alone_until_s(job) if holds else None,
        None if waits or holds else job.end_s,
        0 if waits and _waits_for_the_clock(job) else None,
        len(job.dependencies) if pending and job.dependencies else None,
        0 if waits and job.planned_nodes else None,
    )


def _member(index: "Map[K, int]", key: K, value: int | None) -> "Map[K, int]":
    if value is not None:
        return index if index.get(key) == value else index.set(key, value)
    return index.delete(key) if key in index else index


def give_id(cluster: Cluster) -> tuple[Cluster, int]:
    """Take the next free job id; after the highest one counting begins again. Where a new configuration has left fewer
    ids than there are jobs, it goes on above them. One that a job waits for is not free: that would take the new job's
    end for the old one's."""
    first, last = cluster.settings.first_job_id, cluster.settings.max_job_id
    own, jobs, arrays = cluster.federation.own << ID_BITS if cluster.federation else 0, cluster.jobs, cluster.arrays
    number = following = cluster.next_job_id
    awaited = cluster.awaited if cluster.machine_version >= 2 else ()
    if own + number in jobs or own + number in arrays or own + number in awaited:
        in_order = chain(range(following, max(following, last) + 1), range(first, last + 1), count(last + 1))
        number = next(each for each in in_order if not any(own + each in taken for taken in (jobs, arrays, awaited)))
    return cluster.with_(next_job_id=number + 1 if number < last else first), own + number


def put_node(cluster: Cluster, node: Node) -> Cluster:
    """Store a node under its name."""
    before = cluster.nodes.get(node.name)
    if before is not None and cluster.triggers:
        cluster = note_node(cluster, before, node)
    awaits = 1 if node.reboot is not None else None
    rebooting = _member(cluster.rebooting, node.name, awaits)
    return cluster.with_(
        nodes=cluster.nodes.set(node.name, node), rebooting=rebooting, touched=cluster.touching(node.name)
    )
