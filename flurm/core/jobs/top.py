"""`scontrol top`: a user reorders his own waiting jobs, and gains nothing over those of others."""

from operator import attrgetter

from flurm.core.commands import TopJobs
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs import arrays
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, is_operator, may_touch, rejected
from flurm.core.policy.priority import within_bounds
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put

NICEST = 0x7FFFFFFD
_QUEUE = attrgetter("spec.user_id", "spec.partitions", "spec.account", "spec.qos")


def top(cluster: Cluster, command: TopJobs) -> Outcome:
    """Put the named jobs, in their order, before their owner's other waiting ones, whose nice values rise by what is
    given away."""
    if not is_operator(cluster, command.user_id) and not cluster.settings.user_may_top:
        return rejected(cluster, Refusal.ACCESS_DENIED)
    wanted: list[Job] = []
    steps: list[int] = []
    for step, target in enumerate(command.targets):
        found = _to_top(cluster, target, command.user_id)
        if isinstance(found, Refusal):
            return rejected(cluster, found)
        wanted += found
        steps += [step if cluster.machine_version >= 2 else 0] * len(found)
    if not wanted:
        return Outcome(cluster)
    if cluster.machine_version >= 3:
        cluster = _reorder_each_queue(cluster, wanted, steps, by_operator=is_operator(cluster, command.user_id))
    else:
        owner = wanted[0].spec.user_id
        peers = [cluster.jobs[i] for i in cluster.pending if cluster.jobs[i].spec.user_id == owner]
        peers = [job for job in peers if job.priority and job.partition == wanted[0].partition]
        cluster = _reorder(cluster, wanted, steps, peers)
    return Outcome(cluster.with_(jobs_changed_s=command.now_s), effects=(ScheduleSoon(),))


def _reorder_each_queue(cluster: Cluster, wanted: list[Job], steps: list[int], *, by_operator: bool) -> Cluster:
    """Reorder jobs only among those of the same user, partitions, account and QOS.

    Only an operator can move a job whose priority an operator has set, or move another job past it.
    """
    step_of = {job.id: step for job, step in zip(reversed(wanted), reversed(steps), strict=True)}
    queues: dict[object, list[Job]] = {_QUEUE(job): [] for job in wanted}
    pending = map(cluster.jobs.__getitem__, sorted({*cluster.pending, *step_of}))
    for job in pending:
        if job.priority and _QUEUE(job) in queues and (by_operator or not job.has_fixed_priority):
            queues[_QUEUE(job)].append(job)
    for peers in queues.values():
        if named := sorted((job for job in peers if job.id in step_of), key=lambda job: step_of[job.id]):
            cluster = _reorder(cluster, named, [step_of[job.id] - step_of[named[0].id] for job in named], peers)
    return cluster


def _reorder(cluster: Cluster, wanted: list[Job], steps: list[int], peers: list[Job]) -> Cluster:
    """Raise each wanted job to its step below the highest priority, and lower the other peers by the total gain."""
    chosen = {job.id for job in wanted}
    others = [job for job in peers if job.id not in chosen]
    highest = max((job.priority for job in (*peers, *(wanted if cluster.machine_version >= 2 else ()))), default=0)
    shifts = [highest - step - job.priority for step, job in zip(steps, wanted, strict=True)]
    if not others and cluster.machine_version >= 3:
        # No other job pays for the gain, so the named jobs share its cost.
        cost = max(0, -(-sum(shifts) // len(shifts)))
        shifts = [shift - cost for shift in shifts]
    for job, shift in zip(wanted, shifts, strict=True):
        cluster = put(cluster, _shifted(cluster, job, shift))
    lowered = sum(shifts) // max(1, len(others))
    if others and cluster.machine_version >= 2:  # a share that is rounded down may leave one level with them
        lowered = max(lowered, max(job.priority for job in others) - (highest - steps[-1]) + 1)
    for job in others:
        cluster = put(cluster, _shifted(cluster, job, -lowered))
    return cluster


def _to_top(cluster: Cluster, target: Target, user_id: int) -> list[Job] | Refusal:
    """The records that move up for a name: those of an array's tasks that wait, and all parts of a job."""
    if cluster.machine_version >= 2:
        jobs = arrays.records_named(cluster, target)
        jobs = cluster.parts_of(jobs[0]) if jobs and jobs[0].parts else jobs
    else:
        jobs = [cluster.jobs[target.job_id]] if target.job_id in cluster.jobs else []
    if not jobs:
        return Refusal.INVALID_JOB_ID
    if not all(may_touch(cluster, job, user_id) for job in jobs):
        return Refusal.ACCESS_DENIED
    waiting = [job for job in jobs if job.state is JobState.PENDING]
    return [job for job in waiting if job.priority] or (Refusal.JOB_HELD if waiting else Refusal.JOB_NOT_PENDING)


def _shifted(cluster: Cluster, job: Job, by: int) -> Job:
    """The job with its priority moved, its nice value telling why."""
    nice = max(-NICEST, min(job.spec.nice - by, NICEST)) if cluster.machine_version >= 2 else job.spec.nice - by
    return job.with_(priority=within_bounds(job.priority + by), spec=job.spec.with_(nice=nice))
