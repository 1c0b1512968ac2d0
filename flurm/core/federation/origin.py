"""The origin's side of federation: offer jobs, grant their locks and track runs on siblings.

After any change to a job, `on_job_changed` determines which clusters should have it and sends offers or revocations.
The `handle_*` functions process sibling messages, which may be duplicated, and update the job's federation state.
"""

import os

from flurm.core.effects import Rejected
from flurm.core.federation import outbox
from flurm.core.federation.outbox import fed_state_of, federation_of
from flurm.core.federation.viable import viable_clusters
from flurm.core.jobs import lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.federation import FederationPhase, JobFederationState, cluster_bit, clusters_in
from flurm.core.records.federation_messages import OfferJob, SiblingJobEnded, SiblingSignal
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job
from flurm.core.records.wait_status import split_wait_status


def on_job_changed(cluster: Cluster, previous: Job | None, job: Job, now_s: int) -> Cluster:
    """On a federated job's origin, offer or revoke copies so that exactly the right clusters have it.

    Also update the job's REVOKED flag.
    """
    fed_state, local_bit = _with_current_phase(cluster, job), cluster_bit(federation_of(cluster).own)
    if fed_state.is_on_sibling and job.state.is_finished and not (previous and previous.state.is_finished):
        cluster = outbox.send(cluster, fed_state.holder, SiblingSignal(job.id))
    desired = _desired_clusters(fed_state, job, local_bit)
    for sibling in clusters_in(fed_state.active & ~desired & ~local_bit):
        cluster, fed_state = _send_revoke(cluster, job.id, fed_state, sibling)
    for sibling in clusters_in(desired & ~fed_state.active & ~local_bit):
        if outbox.is_full(cluster, sibling):
            cluster, desired = outbox.update_channel(cluster, sibling, is_behind=True), desired & ~cluster_bit(sibling)
        else:
            cluster, fed_state = outbox.send(cluster, sibling, OfferJob(job.id)), fed_state.with_(since_s=now_s)
    # A job that no cluster has a copy of stays visible here, or no cluster would list it.
    is_shown = (
        desired & local_bit or job.state.is_finished or (fed_state.phase is FederationPhase.OFFERED and not desired)
    )
    is_revoked = fed_state.phase in (FederationPhase.AWAY, FederationPhase.OVER) or not is_shown
    updated = job.with_(
        federation=fed_state.with_(active=desired),
        flags=job.flags | JobFlag.REVOKED if is_revoked else job.flags & ~JobFlag.REVOKED,
        start_s=fed_state.since_s if fed_state.phase is FederationPhase.AWAY else job.start_s,
    )
    return cluster if updated == job else put_job(cluster, updated).with_(jobs_changed_s=now_s)


def _with_current_phase(cluster: Cluster, job: Job) -> JobFederationState:
    """Return the job's federation state with its phase updated for local starts, holds and requeues."""
    fed_state = fed_state_of(job)
    if fed_state.is_on_sibling or job.state.is_finished:
        return fed_state
    if job.id in cluster.active:
        return fed_state.with_(phase=FederationPhase.HERE)
    phase = FederationPhase.OFFERED if job.priority and not job.dependencies else FederationPhase.KEPT
    if phase is fed_state.phase:
        return fed_state
    clusters = viable_clusters(federation_of(cluster), job.spec, is_array=job.array is not None, is_new=False)
    active = 0 if fed_state.phase is FederationPhase.OVER else fed_state.active
    return fed_state.with_(
        phase=phase,
        viable=fed_state.viable if isinstance(clusters, Rejected) else clusters,
        active=active,
        declined=0,
        holder=0,
    )


def _desired_clusters(fed_state: JobFederationState, job: Job, local_bit: int) -> int:
    """Return the mask of the federation clusters that should now have a copy of the job."""
    if fed_state.phase is FederationPhase.HERE:
        return local_bit
    if fed_state.phase in (FederationPhase.AWAY, FederationPhase.OVER):
        return cluster_bit(fed_state.holder)
    if fed_state.phase is FederationPhase.LENT:
        return (
            fed_state.active & (cluster_bit(fed_state.holder) | local_bit)
            if job.kill_requested_s or job.state.is_finished
            else fed_state.active
        )
    candidates = fed_state.viable & ~fed_state.declined
    return (
        candidates
        if fed_state.phase is FederationPhase.OFFERED and not job.state.is_finished
        else candidates & local_bit
    )


def _send_revoke(
    cluster: Cluster, job_id: int, fed_state: JobFederationState, sibling: int
) -> tuple[Cluster, JobFederationState]:
    """Revoke a sibling's copy. Return the cluster and the job's updated federation state."""
    cluster = outbox.send(cluster, sibling, SiblingJobEnded(job_id))
    return cluster, fed_state.with_(
        active=fed_state.active & ~cluster_bit(sibling), amended=cluster.last_sibling_message
    )


def revoke_for_reoffer(cluster: Cluster, job: Job, sibling: int) -> Cluster:
    """Revoke a federation sibling's copy of a pending job, so that it can be offered a fresh one."""
    cluster, fed_state = _send_revoke(cluster, job.id, fed_state_of(job), sibling)
    return put_job(cluster, job.with_(federation=fed_state))


def is_lock_holder(job: Job, sibling: int) -> bool:
    """Return whether the sibling holds the job's lock and the job is not cancelled, requeued or finished."""
    fed_state = fed_state_of(job)
    should_run = not (job.kill_requested_s or fed_state.requeue or job.state.is_finished)
    return fed_state.is_on_sibling and fed_state.holder == sibling and should_run


def has_stale_copy(cluster: Cluster, job: Job, sibling: int) -> bool:
    """Return whether the sibling has yet to acknowledge the job's latest update or revocation."""
    return outbox.has_unacked_up_to(cluster, sibling, fed_state_of(job).amended)


def handle_lock_request(cluster: Cluster, job: Job, sibling: int, now_s: int) -> Cluster:
    """Grant a job's lock to a sibling if the lock is free and the sibling's copy is current."""
    fed_state = fed_state_of(job)
    if not fed_state.active & cluster_bit(sibling):
        return cluster if outbox.is_full(cluster, sibling) else revoke_for_reoffer(cluster, job, sibling)
    if not fed_state.is_lock_available or not job.is_pending or has_stale_copy(cluster, job, sibling):
        return cluster
    return put_job(
        cluster, job.with_(federation=fed_state.with_(phase=FederationPhase.LENT, holder=sibling, since_s=now_s))
    )


def handle_unlock(cluster: Cluster, job: Job, sibling: int, now_s: int) -> Outcome:
    """Take back a federated job's unused lock, and end the job if it was cancelled in the meantime."""
    fed_state = fed_state_of(job)
    if fed_state.phase is not FederationPhase.LENT or fed_state.holder != sibling:
        return Outcome(cluster)
    job = job.with_(federation=fed_state.with_(phase=FederationPhase.OFFERED, holder=0))
    if job.kill_requested_s and job.is_pending:
        return lifecycle.cancel_pending(cluster, job, now_s)
    return Outcome(put_job(cluster, job))


def handle_declined(cluster: Cluster, job: Job, sibling: int) -> Cluster:
    """Record that a federation sibling declined the job and has no copy."""
    fed_state, sibling_bit = fed_state_of(job), cluster_bit(sibling)
    if fed_state.holder == sibling or not fed_state.active & sibling_bit:
        return cluster
    return put_job(
        cluster,
        job.with_(
            federation=fed_state.with_(
                active=fed_state.active & ~sibling_bit, declined=fed_state.declined | sibling_bit
            )
        ),
    )


def handle_started(cluster: Cluster, job: Job, sibling: int, start_s: int) -> Cluster:
    """Record on the origin cluster that a federation sibling started the job."""
    fed_state = fed_state_of(job)
    if fed_state.phase is FederationPhase.AWAY or not _is_valid_run_report(job, sibling, start_s):
        return cluster
    away = fed_state.with_(phase=FederationPhase.AWAY, holder=sibling, since_s=start_s)
    return put_job(cluster, _clear_pending_fields(job).with_(federation=away))


def handle_ended(cluster: Cluster, job: Job, sibling: int, message: SiblingJobEnded, now_s: int) -> Cluster:
    """Record that a job ended on a sibling, and requeue it if a request or its exit code requires that.

    The sibling has already notified the user.
    """
    if not _is_valid_run_report(job, sibling, message.start_s):
        return cluster
    fed_state = fed_state_of(job)
    for other in clusters_in(fed_state.active & ~cluster_bit(sibling) & ~cluster_bit(federation_of(cluster).own)):
        cluster, fed_state = _send_revoke(cluster, job.id, fed_state, other)
    finished = job.with_(
        federation=fed_state.with_(
            phase=FederationPhase.OVER, holder=sibling, active=cluster_bit(sibling), requeue=None
        )
    )
    if job.state.is_finished:
        return put_job(cluster, finished)
    state = message.state if message.state.is_finished else JobState.CANCELLED
    finished = _clear_pending_fields(finished).with_(
        state=state,
        exit_status=message.exit_status,
        start_s=message.start_s or now_s,
        end_s=max(now_s, message.start_s),
    )
    requeue_mode = fed_state.requeue or _requeue_mode_for_exit(cluster, finished)
    if requeue_mode is None:
        return put_job(cluster, finished)
    finished = finished.with_(flags=finished.flags | JobFlag.SPECIAL_EXIT) if requeue_mode == "special" else finished
    return lifecycle.requeue_silently(cluster, finished, now_s, hold=requeue_mode != "free", delay=True)


def _is_valid_run_report(job: Job, sibling: int, start_s: int) -> bool:
    """Return whether a sibling's start or end report applies to the job's current run.

    A slurmctld repeats reports, even after a requeue. If it cannot reach the origin, it also starts a job without the
    lock when it has the only copy.
    """
    fed_state = fed_state_of(job)
    if job.restarts and start_s < min(job.queued_s, job.spec.begin_s):
        return False
    if fed_state.is_on_sibling:
        return fed_state.holder == sibling
    candidates = fed_state.unsynced_siblings | (fed_state.active if fed_state.phase is FederationPhase.OFFERED else 0)
    return job.is_pending and bool(candidates & cluster_bit(sibling))


def _requeue_mode_for_exit(cluster: Cluster, job: Job) -> str | None:
    """Return "special" for a RequeueExitHold code, "free" for a RequeueExit code, otherwise None."""
    if not job.can_requeue or job.state is not JobState.FAILED or not os.WIFEXITED(job.exit_status & 0xFFFF):
        return None
    code, settings = split_wait_status(job.exit_status)[0], cluster.settings
    return "special" if code in settings.requeue_exit_hold else "free" if code in settings.requeue_exit else None


def _clear_pending_fields(job: Job) -> Job:
    """Return the job without its pending reason, planned nodes and dependencies."""
    return job.with_(reason=Reason.NONE, reason_text=None, planned_nodes=0, dependencies=())
