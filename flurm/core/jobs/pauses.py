"""Pausing a batch job, and continuing it under the same ID.

A pause is a user hold and a preemption. The job gets the signals and the grace time of the QOS `preemptible`, and
`lifecycle.evict` then requeues it without using a retry. Continuing releases the hold, also during the grace time. A
job that a drain moves is paused without the hold.
"""

from collections.abc import Callable

from flurm.core.commands import ContinueJob, PauseJob, UpdateJob
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Rejected, ScheduleSoon
from flurm.core.jobs import arrays, fair_sharing, retries, updates
from flurm.core.jobs.plans import stop_after_grace_time
from flurm.core.jobs.submission import with_pending_reason
from flurm.core.jobs.target_actions import apply_to_target
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, can_modify_job, is_operator, rejected
from flurm.core.policy.effective_limits import find_qos
from flurm.core.policy.quotas import PREEMPTIBLE_QOS
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_job


def pause(cluster: Cluster, command: PauseJob) -> Outcome:
    """Pause all unfinished jobs of the target, or none if one of them cannot be paused."""
    target = command.target
    if isinstance(found := _find_unfinished(cluster, target, command.user_id), Rejected):
        return Outcome(cluster, found)
    if any(job.is_interactive or job.is_recurring for job in found):
        return rejected(cluster, Refusal.BATCH_ONLY, f"job {target} is not a batch job that could start again")
    if not all(job.spec.requeue for job in found):
        return rejected(cluster, Refusal.DISABLED, f"job {target} has --no-requeue, so it must not start again")
    if all(map(is_ending, found)):
        return rejected(cluster, Refusal.ALREADY_DONE, f"job {target} is already ending")
    return _apply_to_unfinished(cluster, target, lambda now, job: _pause_one(now, job, command.now_s), command.now_s)


def continue_(cluster: Cluster, command: ContinueJob) -> Outcome:
    """Release the paused jobs of the target."""
    target = command.target
    if isinstance(found := _find_unfinished(cluster, target, command.user_id), Rejected):
        return Outcome(cluster, found)
    if not (paused := [*filter(is_held_by_pause, found)]):
        return rejected(cluster, Refusal.DISABLED, f"job {target} is not paused; see `flurm why {target}`")
    if any(job.hold == "admin" for job in paused) and not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED, f"an administrator has held job {target}")

    update = UpdateJob(command.user_id, target, priority=UNLIMITED, now_s=command.now_s)

    def release(now: Cluster, job: Job) -> Outcome:
        if not is_held_by_pause(job):
            return Outcome(now)
        return updates.update_record(now, without_requeue_delay(now, job, command.now_s), update, cluster)

    outcome = _apply_to_unfinished(cluster, target, release, command.now_s)
    return outcome._replace(effects=(*outcome.effects, ScheduleSoon()))


@versioned
def without_requeue_delay(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Let a job that was paused during its requeue delay start now. Any other begin time holds."""
    # The time at which a job is queued is moved by a second if its previous run began in the same one.
    is_requeue_delay = job.queued_s + cluster.settings.requeue_delay_s - job.spec.begin_s in (0, 1)
    if not (job.runs and is_requeue_delay and job.spec.begin_s > now_s):
        return job
    on_last_nodes = job.with_(node_names=job.runs[-1].nodes, spec=job.spec.with_(begin_s=now_s))
    if retries.needs_requeue_delay(cluster, on_last_nodes):
        return job
    return job.with_(spec=retries.after_revocation(cluster, on_last_nodes, now_s).spec)


def is_held_by_pause(job: Job) -> bool:
    """Return whether an unfinished job stays paused until someone continues it."""
    return job.is_paused and not job.priority


def is_ending(job: Job) -> bool:
    """Return whether a job's script has ended or is being killed, so that a pause would run it again."""
    return bool(job.kill_requested_s or job.unconfirmed_cause or job.exited_s)


def grace_s(cluster: Cluster) -> int:
    """Return how long a paused job has to save."""
    qos = find_qos(cluster, PREEMPTIBLE_QOS)
    seconds = qos.limits.get("grace_time", 0) if qos else fair_sharing.GRACE_S
    return seconds if isinstance(seconds, int) else 0


def stop_run(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Let a job that has resources save, and then requeue it."""
    for component in cluster.components_of(job):
        cluster = put_job(cluster, component.with_(is_paused=True))
    if job.preempted_s:  # It has had its signal.
        return Outcome(cluster)
    return stop_after_grace_time(cluster, cluster.jobs[job.id], grace_s(cluster), now_s)


def _find_unfinished(cluster: Cluster, target: Target, user_id: int) -> list[Job] | Rejected:
    if not (jobs := arrays.resolve_target(cluster, target)):
        return Rejected(Refusal.INVALID_JOB_ID, f"job {target} does not exist, or has ended")
    if not all(can_modify_job(cluster, job, user_id) for job in jobs):
        return Rejected(Refusal.ACCESS_DENIED, f"job {target} belongs to another user")
    if (components := jobs[0].het_components) and target != Target(components[0]):
        return Rejected(Refusal.NOT_WHOLE_HET_JOB, f"name the whole heterogeneous job, which is {components[0]}")
    return [job for job in jobs if not job.state.is_finished] or Rejected(
        Refusal.ALREADY_DONE, f"job {target} has ended"
    )


def _apply_to_unfinished(
    cluster: Cluster, target: Target, action: Callable[[Cluster, Job], Outcome], now_s: int
) -> Outcome:
    outcome = apply_to_target(
        cluster, target, lambda now, job: Outcome(now) if job.state.is_finished else action(now, job)
    )
    return outcome._replace(cluster=outcome.cluster.with_(jobs_changed_s=now_s))


def _pause_one(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    if is_ending(job):
        return Outcome(cluster)
    # The hold is the user's even if an operator pauses the job, so that its owner can continue it.
    held = job.with_(priority=0, hold=job.hold or "user", is_paused=True, revision=job.revision + 1)
    if job.state is JobState.PENDING:
        held = held.with_(eligible_s=job.spec.begin_s, requeue_held=False)
        return Outcome(put_job(cluster, with_pending_reason(cluster, held, now_s)))
    return stop_run(put_job(cluster, held), held, now_s)
