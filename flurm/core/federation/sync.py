"""Job reconciliation between siblings: on connecting, each side lists the jobs that it shares with the other.

slurmctld needs this because it does not queue messages for an unreachable sibling, and so does any cluster that has
lost state. A sync never reclaims a lock: a job that its lock holder does not know is cancelled.
"""

from flurm.core.effects import Effect
from flurm.core.federation import origin, outbox, remote_dependencies, sibling_jobs
from flurm.core.federation.outbox import fed_state_of, federation_of
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.federation import FederationPhase, cluster_bit, origin_of
from flurm.core.records.federation_messages import SiblingJobEnded, SiblingJobView, SiblingSync
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job

SYNC_MARGIN_S = 10
"""A job this recent may be absent from a sync list only because of clock skew or message reordering."""


def live_jobs(cluster: Cluster) -> list[Job]:
    """Return the federated jobs that are pending or hold resources, sorted by id."""
    return [job for job in map(cluster.jobs.__getitem__, sorted((*cluster.pending, *cluster.active))) if job.federation]


def jobs_shared_with(cluster: Cluster, sibling: int) -> list[Job]:
    """Return the jobs to list when reconciling job state with a federation sibling.

    These are local jobs that the sibling should or may have, and the sibling's jobs that are live here or last ran
    here.
    """
    local_id, jobs = federation_of(cluster).own, []
    for job in cluster.jobs.values():
        if (fed_state := job.federation) is None:
            continue
        is_last_run = bool(fed_state.active) and not fed_state.requeue
        if origin_of(job.id) == local_id:
            jobs += [job] if (fed_state.active | fed_state.unsynced_siblings) & cluster_bit(sibling) else []
        elif origin_of(job.id) == sibling and (is_last_run or job.id not in cluster.ended):
            jobs.append(job)
    return jobs


def reconcile(cluster: Cluster, sibling: int, message: SiblingSync, now_s: int) -> Outcome:
    """Correct local job records from a federation sibling's list of the jobs that both share."""
    local_id, remote, effects = (
        federation_of(cluster).own,
        {entry.job_id: entry for entry in message.jobs},
        list[Effect](),
    )
    is_up_to_date = not outbox.peek_messages(cluster, sibling)
    for job in live_jobs(cluster):
        if origin_of(job.id) == sibling and _should_revoke(job, remote.get(job.id), message):
            cluster, _, new_effects = sibling_jobs.handle_revoke(cluster, job, now_s)
            effects += new_effects
        elif origin_of(job.id) == local_id and job.id in remote:
            cluster = _apply_remote_state(cluster, job, sibling, remote[job.id], now_s)
        elif origin_of(job.id) == local_id and fed_state_of(job).since_s + SYNC_MARGIN_S < message.time_s:
            cluster = _handle_missing_job(cluster, job, sibling, now_s, is_up_to_date=is_up_to_date)
    for job in cluster.jobs.values():
        if (fed_state := job.federation) is not None and fed_state.unsynced_siblings & cluster_bit(sibling):
            cluster = put_job(
                cluster,
                job.with_(
                    federation=fed_state.with_(unsynced_siblings=fed_state.unsynced_siblings & ~cluster_bit(sibling))
                ),
            )
    return Outcome(remote_dependencies.resend_all(cluster, sibling), effects=tuple(effects))


def _should_revoke(job: Job, remote: SiblingJobView | None, message: SiblingSync) -> bool:
    """Return whether the job list from a federated job's origin shows the local copy to be obsolete.

    `remote` is the job's entry in that list, if any.
    """
    if job.submit_s + SYNC_MARGIN_S >= message.time_s:
        return False
    return (
        remote is None
        or remote.state.is_finished
        or (fed_state_of(job).phase is FederationPhase.OFFERED and not remote.is_offered)
    )


def _apply_remote_state(cluster: Cluster, job: Job, sibling: int, remote: SiblingJobView, now_s: int) -> Cluster:
    """Record the start or end of a local job that a federation sibling's job list reports."""
    if remote.state is JobState.PENDING or remote.restarts < job.restarts:
        return cluster
    if remote.state.is_finished and not remote.is_completing:
        return origin.handle_ended(
            cluster, job, sibling, SiblingJobEnded(job.id, remote.state, remote.exit_status, remote.start_s), now_s
        )
    return origin.handle_started(cluster, job, sibling, remote.start_s)


def _handle_missing_job(cluster: Cluster, job: Job, sibling: int, now_s: int, *, is_up_to_date: bool) -> Cluster:
    """End or reoffer a local job that is missing from a federation sibling's job list.

    `is_up_to_date` is False if messages to the sibling are still queued, so the offer may be among them. The job is
    then reoffered only if no other cluster has it.
    """
    fed_state = fed_state_of(job)
    if fed_state.is_on_sibling and fed_state.holder == sibling:
        return origin.handle_ended(
            cluster, job, sibling, SiblingJobEnded(job.id, start_s=max(fed_state.since_s, job.queued_s)), now_s
        )
    lacks_copy = (
        fed_state.phase is FederationPhase.OFFERED
        and fed_state.active & cluster_bit(sibling)
        and not outbox.is_full(cluster, sibling)
    )
    return (
        origin.revoke_for_reoffer(cluster, job, sibling)
        if lacks_copy and (is_up_to_date or fed_state.active == cluster_bit(sibling))
        else cluster
    )


def catch_up(cluster: Cluster, sibling: int, now_s: int) -> Cluster:
    """Send the offers and dependencies that were deferred while a sibling's outbox was full."""
    cluster, local_id = outbox.update_channel(cluster, sibling, is_behind=False), federation_of(cluster).own
    for job in live_jobs(cluster):
        if origin_of(job.id) == local_id:
            cluster = origin.on_job_changed(cluster, job, job, now_s)
    return remote_dependencies.resend_all(cluster, sibling)
