"""`scontrol top`: reorder a user's pending jobs without gaining priority over other users."""

from operator import attrgetter

from flurm.core.commands import TopJobs
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import ScheduleSoon
from flurm.core.jobs import arrays
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, can_modify_job, is_operator, rejected
from flurm.core.policy.priority import clamp_priority
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job

MAX_NICE = 0x7FFFFFFD
_QUEUE_KEY = attrgetter("spec.user_id", "spec.partitions", "spec.account", "spec.qos", "spec.qos_choices")


def move_to_top(cluster: Cluster, command: TopJobs) -> Outcome:
    """Move jobs, in the given order, ahead of their owner's other pending jobs, whose nice values rise to match."""
    if not is_operator(cluster, command.user_id) and not cluster.settings.user_may_top:
        return rejected(cluster, Refusal.ACCESS_DENIED)
    promoted: list[Job] = []
    positions: list[int] = []
    for position, target in enumerate(command.targets):
        jobs = _resolve_promotable(cluster, target, command.user_id)
        if isinstance(jobs, Refusal):
            return rejected(cluster, jobs)
        promoted += jobs
        positions += [position] * len(jobs)
    if not promoted:
        return Outcome(cluster)
    cluster = reorder_each_queue(cluster, promoted, positions, by_operator=is_operator(cluster, command.user_id))
    return Outcome(cluster.with_(jobs_changed_s=command.now_s), effects=(ScheduleSoon(),))


@versioned
def reorder_each_queue(cluster: Cluster, promoted: list[Job], positions: list[int], *, by_operator: bool) -> Cluster:
    """Apply `scontrol top` within each group of jobs with the same user, partitions, account and QOS.

    `positions` gives each promoted job's place in the request. Only an operator can move a job whose priority an
    operator has set, or move another job past it.
    """
    position_of = {job.id: position for job, position in zip(reversed(promoted), reversed(positions), strict=True)}
    queues: dict[object, list[Job]] = {_QUEUE_KEY(job): [] for job in promoted}
    pending = map(cluster.jobs.__getitem__, sorted({*cluster.pending, *position_of}))
    for job in pending:
        if job.priority and _QUEUE_KEY(job) in queues and (by_operator or not job.has_fixed_priority):
            queues[_QUEUE_KEY(job)].append(job)
    for peers in queues.values():
        if selected := sorted((job for job in peers if job.id in position_of), key=lambda job: position_of[job.id]):
            cluster = reorder(
                cluster, selected, [position_of[job.id] - position_of[selected[0].id] for job in selected], peers
            )
    return cluster


@versioned
def reorder(cluster: Cluster, promoted: list[Job], positions: list[int], peers: list[Job]) -> Cluster:
    """Raise the jobs named in `scontrol top` above their peers, and lower those by the total gain.

    Each promoted job gets the highest priority minus its entry in `positions`.
    """
    chosen = {job.id for job in promoted}
    others = [job for job in peers if job.id not in chosen]
    highest = max((job.priority for job in (*peers, *promoted)), default=0)
    shifts = [highest - position - job.priority for position, job in zip(positions, promoted, strict=True)]
    if not others:
        shifts = share_cost(cluster, shifts)
    for job, shift in zip(promoted, shifts, strict=True):
        cluster = put_job(cluster, shift_priority(cluster, job, shift))
    lowered = sum(shifts) // max(1, len(others))
    if others:  # rounding down could leave a tie with a promoted job
        lowered = max(lowered, max(job.priority for job in others) - (highest - positions[-1]) + 1)
    for job in others:
        cluster = put_job(cluster, shift_priority(cluster, job, -lowered))
    return cluster


@versioned
def share_cost(cluster: Cluster, shifts: list[int]) -> list[int]:
    """Reduce the priority shifts of `scontrol top` evenly so that they add up to no gain.

    This applies when all of the user's competing jobs are promoted, so that no other job can be lowered.
    """
    cost = max(0, -(-sum(shifts) // len(shifts)))
    return [shift - cost for shift in shifts]


def _resolve_promotable(cluster: Cluster, target: Target, user_id: int) -> list[Job] | Refusal:
    """Return the pending, unheld jobs that a `scontrol top` target names, or an error code.

    All components of a hetjob are included.
    """
    jobs = records_to_promote(cluster, target)
    if not jobs:
        return Refusal.INVALID_JOB_ID
    if not all(can_modify_job(cluster, job, user_id) for job in jobs):
        return Refusal.ACCESS_DENIED
    waiting = [job for job in jobs if job.state is JobState.PENDING]
    return [job for job in waiting if job.priority] or (Refusal.JOB_HELD if waiting else Refusal.JOB_NOT_PENDING)


@versioned
def records_to_promote(cluster: Cluster, target: Target) -> list[Job]:
    """Return the job records that a `scontrol top` target names, with all components of a hetjob."""
    jobs = arrays.resolve_target(cluster, target)
    return cluster.components_of(jobs[0]) if jobs and jobs[0].het_components else jobs


@versioned
def shift_priority(cluster: Cluster, job: Job, delta: int) -> Job:
    """Return the job with `delta` added to its priority and subtracted from its nice value."""
    nice = max(-MAX_NICE, min(job.spec.nice - delta, MAX_NICE))
    return job.with_(priority=clamp_priority(job.priority + delta), spec=job.spec.with_(nice=nice))
