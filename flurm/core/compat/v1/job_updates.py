"""Rules of machine version 1: job updates, holds and `scontrol top`."""

from collections.abc import Collection, Mapping
from typing import Any

from flurm.core.commands import UpdateJob
from flurm.core.compat.dispatch import as_of
from flurm.core.effects import Rejected
from flurm.core.jobs import top, updates
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.tables import put_job


def task_id_limit(cluster: Cluster, array_job_id: int) -> int:
    """Return MaxArraySize. Tasks beyond a lowered MaxArraySize cannot be addressed.

    This is the old rule of state machine version 1.
    """
    return cluster.settings.max_array_size


def is_resize_request(cluster: Cluster, job: Job, changes: Mapping[str, object]) -> bool:
    """Treat a new size as an ordinary update. A running job cannot shrink.

    This is the old rule of state machine version 1.
    Always returns False.
    """
    return False


def undo_split(cluster: Cluster, after_split: Cluster, outcome: Outcome) -> Outcome:
    """Discard every change to single array tasks if the reply is an error.

    This is the old rule of state machine version 1.
    """
    return Outcome(cluster, outcome.reply)


def reorder(cluster: Cluster, promoted: list[Job], positions: list[int], peers: list[Job]) -> Cluster:
    """Give all jobs named in `scontrol top` their peers' highest priority, ignoring the given order.

    Another job may end up with the same priority, and a promoted COMPLETING job may be lowered. This is the old rule of
    state machine version 1.
    """
    chosen = {job.id for job in promoted}
    others = [job for job in peers if job.id not in chosen]
    highest = max((job.priority for job in peers), default=0)
    for job in promoted:
        cluster = put_job(cluster, top.shift_priority(cluster, job, highest - job.priority))
    lowered = sum(highest - job.priority for job in promoted) // max(1, len(others))
    for job in others:
        cluster = put_job(cluster, top.shift_priority(cluster, job, -lowered))
    return cluster


def records_to_promote(cluster: Cluster, target: Target) -> list[Job]:
    """Return the job that `scontrol top` moves: only the record with the target's id.

    The named array tasks and other hetjob components are not moved. This is the old rule of state machine version 1.
    """
    return [cluster.jobs[target.job_id]] if target.job_id in cluster.jobs else []


def shift_priority(cluster: Cluster, job: Job, delta: int) -> Job:
    """Change a job's priority by `delta` for `scontrol top`, letting nice leave its valid range.

    This is the old rule of state machine version 1.
    """
    return as_of(2, top.shift_priority)(cluster, job, delta).with_(spec=job.spec.with_(nice=job.spec.nice - delta))


def rewind_priority_counter(cluster: Cluster, job: Job, before: Cluster) -> Cluster:
    """Give array tasks that are released together decreasing priorities.

    This is the old rule of state machine version 1.
    Returns `cluster` unchanged.
    """
    return cluster


def throttle_ended_tasks(cluster: Cluster, command: UpdateJob) -> Cluster:
    """Leave the throttle of an array's finished tasks unchanged.

    This is the old rule of state machine version 1.
    """
    return cluster


def check_dependencies(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Accept new dependencies that are circular or have unknown targets.

    This is the old rule of state machine version 1.
    Always returns None.
    """
    return None


def drop_unchanged(cluster: Cluster, job: Job, changes: dict[str, object]) -> dict[str, object]:
    """Return a job update's changes unfiltered, including values that the job already has.

    Repeating a running job's current value may therefore be rejected. This is the old rule of state machine version 1.
    """
    return changes


def with_throttle(cluster: Cluster, job: Job, max_running: int) -> Job:
    """Keep an array's planned starts valid when its throttle changes.

    This is the old rule of state machine version 1.
    """
    return as_of(2, updates.with_throttle)(cluster, job, max_running).with_(revision=job.revision)


def check_priority_lasts(cluster: Cluster, command: UpdateJob) -> Rejected | None:
    """Do not warn a user who sets a priority that it may not last.

    This is the old rule of state machine version 1.
    Always returns None.
    """
    return None


def validate_updated_job(cluster: Cluster, previous: Job, job: Job, command: UpdateJob) -> Job | Rejected:
    """Accept an updated job without the submission checks, and keep its planned start valid.

    An update can therefore produce fewer tasks than nodes, or contradictory GRES. This is the old rule of state machine
    version 1.
    Returns `job` unchanged.
    """
    return job


def candidate_partitions(cluster: Cluster, job: Job, changes: dict[str, object]) -> tuple[str, ...]:
    """Limit a new node count by the job's current partition alone.

    This is the old rule of state machine version 1.
    """
    return (job.partition,)


def with_spec_changes(cluster: Cluster, job: Job, changes: dict[str, Any], end_s: int) -> Job:
    """Apply an update's field changes to a job, ignoring a new nice value if the job has started.

    This is the old rule of state machine version 1.
    """
    if job.state is not JobState.PENDING:
        changes = {name: value for name, value in changes.items() if name != "nice"}
    return as_of(2, updates.with_spec_changes)(cluster, job, changes, end_s)


def may_replace_hold(cluster: Cluster, job: Job, user_id: int) -> bool:
    """Let a user hold replace an administrator hold.

    This is the old rule of state machine version 1.
    Always returns True.
    """
    return True


def prepare_explicit_priority(cluster: Cluster, job: Job, *, is_fixed: bool) -> Job:
    """Keep the nice value, and never mark the priority as fixed.

    This is the old rule of state machine version 1.
    """
    return job.with_(has_fixed_priority=False)


def without_nice(cluster: Cluster, job: Job) -> Job:
    """Keep the nice value when an operator releases a job that is not held.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job


def clear_hold_status(cluster: Cluster, job: Job) -> Job:
    """Keep a running job's hold reason and a pending job's previous exit status after a release.

    This is the old rule of state machine version 1.
    Returns `job` unchanged.
    """
    return job


def recompute_derived(cluster: Cluster, old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Return an updated job spec as is, without recomputing the CPUs, GPUs and memory that follow.

    This is the old rule of state machine version 1.
    """
    return spec
