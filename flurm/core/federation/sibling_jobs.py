"""A sibling's side of federation: queue sibling jobs, request their locks and report to the origin.

A sibling job that has started stays on this cluster until it ends, even if it is requeued by a node failure or
preemption.
"""

from flurm.core.commands import KillJob, ReceivedOffer, ReceivedUpdate
from flurm.core.effects import Rejected, Submitted
from flurm.core.federation import outbox
from flurm.core.federation.outbox import fed_state_of, federation_of
from flurm.core.jobs import cancel, submission, updates
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.federation import FederationPhase, JobFederationState, cluster_bit, origin_of
from flurm.core.records.federation_messages import (
    CopyUpdated,
    LockJob,
    LockRequest,
    OfferDeclined,
    SiblingJobEnded,
    SiblingJobStarted,
    SiblingSignal,
    UnlockJob,
)
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job, remove_job

LOCK_REPLY_TIMEOUT_S = 3
"""If an origin takes longer to reply, its jobs wait and jobs queued behind them may start."""
UNUSED_LOCK_TIMEOUT_S = 15
"""A lock is released by the next scheduling cycle that cannot start the job, or else after this time."""
LOCK_RETRY_DELAY_S = 1
"""The delay between a denied lock request and the next one."""


def on_job_changed(cluster: Cluster, job: Job) -> Cluster:
    """Report a sibling job's start or end to its origin, and release a lock that it no longer needs."""
    fed_state, origin = fed_state_of(job), origin_of(job.id)
    if fed_state.phase is FederationPhase.OFFERED and job.id in cluster.active:
        fed_state = fed_state.with_(phase=FederationPhase.HERE, active=cluster_bit(federation_of(cluster).own))
        cluster = outbox.send(_remove_claim(cluster, job.id), origin, SiblingJobStarted(job.id, job.start_s))
        return put_job(cluster, job.with_(federation=fed_state))
    if job.id in cluster.ended and fed_state.phase is FederationPhase.HERE:
        return send_final_message(cluster, job, SiblingJobEnded(job.id, job.state, job.exit_status, job.start_s))
    if job.id in cluster.ended and fed_state.phase is FederationPhase.OFFERED:
        return send_final_message(release_lock(cluster, job.id), job, OfferDeclined(job.id))
    return cluster if job.reason is Reason.FED_JOB_LOCK else release_lock(cluster, job.id)


def send_final_message(cluster: Cluster, job: Job, message: SiblingJobEnded | OfferDeclined | SiblingSignal) -> Cluster:
    """Send a federated job's origin the last message about the local copy, and mark the copy as ended.

    Any request for the job's lock is dropped.
    """
    cluster = outbox.send(_remove_claim(cluster, job.id), origin_of(job.id), message)
    return put_job(cluster, job.with_(federation=fed_state_of(job).with_(phase=FederationPhase.OVER)))


def holds_lock(cluster: Cluster, job: Job) -> bool:
    """Return whether this cluster holds the lock of a sibling job and may start it."""
    claim = cluster.lock_requests.get(job.id)
    return fed_state_of(job).phase is FederationPhase.HERE or (claim is not None and claim.is_granted is True)


def request_lock(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Request the lock of a sibling job that the scheduler wants to start.

    The job's resources stay available meanwhile, because each scheduling cycle plans to start it.
    """
    if job.id in cluster.lock_requests or not job.is_pending or not job.priority:
        return cluster
    cluster = outbox.send(cluster, origin_of(job.id), LockJob(job.id))
    cluster = cluster.with_(
        lock_requests=cluster.lock_requests.set(job.id, LockRequest(cluster.last_sibling_message, now_s)),
        jobs_changed_s=now_s,
    )
    return put_job(cluster, job.with_(reason=Reason.FED_JOB_LOCK, reason_text=None, start_s=0, planned_nodes=0))


def handle_lock_reply(cluster: Cluster, job_id: int, sequence: int, is_granted: bool, now_s: int) -> Cluster:
    """Record the origin's reply to a lock request. Replies to abandoned requests are ignored."""
    existing = cluster.lock_requests.get(job_id)
    if existing is None or existing.message_number != sequence or existing.is_granted is not None:
        return cluster
    return cluster.with_(lock_requests=cluster.lock_requests.set(job_id, LockRequest(sequence, now_s, is_granted)))


def release_lock(cluster: Cluster, job_id: int) -> Cluster:
    """Drop the request for a federated job's lock, and unlock it at the origin unless it was denied."""
    existing = cluster.lock_requests.get(job_id)
    if existing is not None and existing.is_granted is not False:
        cluster = outbox.send(cluster, origin_of(job_id), UnlockJob(job_id))
    return _remove_claim(cluster, job_id)


def _remove_claim(cluster: Cluster, job_id: int) -> Cluster:
    """Forget this cluster's request for a federated job's lock, without telling the job's origin."""
    return (
        cluster.with_(lock_requests=cluster.lock_requests.delete(job_id))
        if job_id in cluster.lock_requests
        else cluster
    )


def overdue_claims(cluster: Cluster, now_s: int) -> list[int]:
    """Return the ids of federated jobs whose unanswered, unused or denied lock request has timed out."""
    timeouts_s = {None: LOCK_REPLY_TIMEOUT_S, True: UNUSED_LOCK_TIMEOUT_S, False: LOCK_RETRY_DELAY_S}
    return sorted(
        job_id
        for job_id, lock_claim in cluster.lock_requests.items()
        if now_s - lock_claim.since_s >= timeouts_s[lock_claim.is_granted]
        and not (lock_claim.is_granted is None and outbox.get_channel(cluster, origin_of(job_id)).is_late)
    )


def expire_claims(cluster: Cluster, now_s: int) -> Cluster:
    """Handle the requests for federated job locks that have timed out.

    Origins that did not answer are marked as late. Unused locks are released, and denied requests are dropped.
    """
    for job_id in overdue_claims(cluster, now_s):
        if cluster.lock_requests[job_id].is_granted is None:
            cluster = outbox.update_channel(cluster, origin_of(job_id), is_late=True)
        else:
            cluster = release_lock(cluster, job_id)
    return cluster


def handle_offer(cluster: Cluster, message: ReceivedOffer, now_s: int) -> Cluster:
    """Queue an offered sibling job, replacing any older copy, or decline it if the submission is rejected.

    The offer is ignored if this run has already started here.
    """
    if (existing := cluster.jobs.get(message.job_id)) is not None:
        has_run = existing.federation is None or (
            existing.federation.active and existing.federation.round >= message.round
        )
        if has_run or existing.id in cluster.active:
            return cluster
        cluster = withdraw(cluster, existing, now_s)
    if isinstance(message.job, Rejected):
        return outbox.send(cluster, origin_of(message.job_id), OfferDeclined(message.job_id, message.job.code))
    submit_s = max(now_s, existing.submit_s + 1 if existing else 0)  # accounting keys records by submit time
    after, reply, _ = submission.submit(cluster, message.job.with_(job_id=message.job_id, now_s=now_s))
    if not isinstance(reply, Submitted):
        assert isinstance(reply, Rejected)
        return outbox.send(cluster, origin_of(message.job_id), OfferDeclined(message.job_id, reply.code))
    fed_state = JobFederationState(message.viable, FederationPhase.OFFERED, round=message.round)
    return put_job(
        after, after.jobs[message.job_id].with_(federation=fed_state, restarts=message.round, submit_s=submit_s)
    )


def withdraw(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Remove a sibling job that has no allocation, without notifying its user."""
    revoked = job.with_(state=JobState.CANCELLED, flags=JobFlag.REVOKED, start_s=now_s, end_s=now_s, dependencies=())
    return remove_job(put_job(release_lock(cluster, job.id), revoked), revoked).with_(jobs_changed_s=now_s)


def handle_revoke(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Remove a sibling job that its origin revoked, or cancel it if it has started."""
    if job.is_pending and fed_state_of(job).phase is FederationPhase.OFFERED:
        return Outcome(withdraw(cluster, job, now_s))
    return handle_signal(cluster, job, SiblingSignal(job.id), now_s)


def handle_signal(cluster: Cluster, job: Job, message: SiblingSignal, now_s: int) -> Outcome:
    """Cancel or signal a sibling job on behalf of another cluster."""
    if job.state.is_finished:
        return Outcome(cluster)
    if message.requeues:  # the job will run again, so suppress its end mail
        job = job.with_(federation=fed_state_of(job).with_(requeue="free"), spec=job.spec.with_(mail_type=0))
    kill = KillJob(
        0, Target(job.id), message.signal, message.batch_only, message.whole_job, message.steps_only, now_s=now_s
    )
    cluster, _, effects = cancel.kill(put_job(cluster, job), kill)
    job = cluster.jobs[job.id]
    if job.state.is_finished and fed_state_of(job).phase is FederationPhase.OFFERED:
        cluster = send_final_message(cluster, job, SiblingJobEnded(job.id, job.state, 0, now_s))
    return Outcome(cluster, effects=effects)


def handle_update(cluster: Cluster, job: Job | None, message: ReceivedUpdate) -> Outcome:
    """Apply the origin's update to a sibling job and send back the result.

    A slurmctld origin grants no lock until it has this reply.
    """
    if job is not None and message.viable:
        cluster = put_job(cluster, job.with_(federation=fed_state_of(job).with_(viable=message.viable)))
    if job is None or isinstance(message.change, Rejected):
        outcome = Outcome(
            cluster, message.change if isinstance(message.change, Rejected) else Rejected(Refusal.INVALID_JOB_ID)
        )
    else:
        outcome = updates.update(cluster, message.change.with_(target=Target(job.id)))
    refusal = outcome.reply.code if isinstance(outcome.reply, Rejected) else None
    cluster = outbox.send(outcome.cluster, origin_of(message.job_id), CopyUpdated(message.job_id, refusal))
    return Outcome(cluster, effects=outcome.effects)
