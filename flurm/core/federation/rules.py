"""The rules for federation commands, and the federation processing that follows every command."""

from collections.abc import Callable
from operator import attrgetter

from flurm.core import commands as c
from flurm.core.effects import Done, Effect, Rejected, ScheduleSoon, SiblingsChanged
from flurm.core.federation import command_wrappers, members, origin, outbox, remote_dependencies, sibling_jobs, sync
from flurm.core.federation.outbox import federation_of
from flurm.core.jobs import cancel, requeues
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome, rejected
from flurm.core.records import federation_messages as fed_messages
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.federation import FederationPhase, origin_of
from flurm.core.records.jobs import Job
from flurm.core.records.state_diff import changed_jobs
from flurm.core.versions import Rule

_TRACKED_FIELDS = attrgetter("federation", "state", "flags", "dependencies")
_LOCK_DENIED = Rejected(Refusal.FED_JOB_LOCK)


def apply_federated(
    rule: Rule, cluster: Cluster, command: c.AnyCommand, propagate: Callable[[Outcome, int], Outcome]
) -> Outcome:
    """Apply a command on a cluster that is in or may join a federation, and notify its siblings.

    `rule` is the command's ordinary rule. `propagate` carries job changes over to hetjob components, burst buffers and
    dependent jobs.
    """
    before, now_s = cluster, command.now_s
    if cluster.federation is None:
        outcome = rule(cluster, command)
    else:
        wrapper, cluster = command_wrappers.WRAPPERS.get(type(command)), outbox.advance_sequence(cluster, now_s)
        outcome = rule(cluster, command) if wrapper is None else wrapper(rule, cluster, command)
    if (
        isinstance(command, c.FEDERATION_MEMBERSHIP_COMMANDS)
        and (new_membership := members.membership_from_registry(outcome.cluster)) != before.federation
    ):
        after, _, effects = members.apply_membership(
            outbox.advance_sequence(outcome.cluster, now_s), new_membership, now_s
        )
        outcome = Outcome(after, outcome.reply, (*outcome.effects, *effects, ScheduleSoon(), SiblingsChanged()))
    after, reply, effects = propagate(outcome, now_s)
    notified = before
    while after.federation is not None and after.jobs is not notified.jobs:
        notified = _notify_siblings(notified, after, now_s)
        after, _, new_effects = propagate(Outcome(notified), now_s)
        effects += new_effects
    return Outcome(
        after, reply, effects if after.sibling_outbox is before.sibling_outbox else (*effects, SiblingsChanged())
    )


def _notify_siblings(before: Cluster, cluster: Cluster, now_s: int) -> Cluster:
    """Queue the sibling messages for all jobs that changed since `before`."""
    federation = federation_of(cluster)
    for job_id in changed_jobs(before, cluster):
        previous, job = before.jobs.get(job_id), cluster.jobs.get(job_id)
        if job is None or (previous is not None and _is_irrelevant_change(cluster, previous, job)):
            continue
        if job.dependencies or (previous is not None and previous.dependencies):
            cluster = remote_dependencies.on_job_changed(cluster, previous, job)
        if job.federation is not None and origin_of(job_id) == federation.own:
            cluster = origin.on_job_changed(cluster, previous, job, now_s)
        elif job.federation is not None:
            cluster = sibling_jobs.on_job_changed(cluster, job)
    return cluster


def _is_irrelevant_change(cluster: Cluster, previous: Job, job: Job) -> bool:
    """Return whether a job change needs no federation processing.

    This is a fast path for scheduling cycles, which update thousands of pending reasons.
    """
    if previous == job:
        return True
    is_watched = job.id in cluster.lock_requests or (
        job.federation is not None and job.federation.phase is FederationPhase.AWAY
    )
    return (
        _TRACKED_FIELDS(previous) == _TRACKED_FIELDS(job)
        and bool(previous.priority) == bool(job.priority)
        and not is_watched
    )


def receive_messages(cluster: Cluster, command: c.ReceiveSiblingMessages) -> Outcome:
    """Process a sibling's messages in order, skipping duplicates, and reply to a trailing lock request."""
    sibling, now_s, effects = command.sibling, command.now_s, list[Effect]()
    if cluster.federation is None or sibling not in cluster.federation.siblings:
        return rejected(cluster, Refusal.INVALID_CLUSTER_NAME)
    for sequence, message in command.messages:
        last_received = outbox.get_channel(cluster, sibling).last_received
        if 0 < sequence < last_received or (
            0 < sequence == last_received and not isinstance(message, fed_messages.SiblingSync)
        ):
            continue
        cluster, _, new_effects = _dispatch_message(
            outbox.update_channel(cluster, sibling, last_received=sequence), sibling, message, now_s
        )
        effects += new_effects
    last = command.messages[-1][1] if command.messages else None
    if not isinstance(last, fed_messages.LockJob):
        return Outcome(cluster.with_(jobs_changed_s=now_s), effects=(*effects, ScheduleSoon()))
    job = _find_origin_job(cluster, last.job_id)
    return Outcome(
        cluster, Done() if job is not None and origin.is_lock_holder(job, sibling) else _LOCK_DENIED, tuple(effects)
    )


def _find_origin_job(cluster: Cluster, job_id: int) -> Job | None:
    """Return the job if it is a federated non-array job that originates here, otherwise None."""
    job = cluster.jobs.get(job_id)
    return job if job and job.federation and origin_of(job_id) == federation_of(cluster).own and not job.array else None


def _dispatch_message(cluster: Cluster, sibling: int, message: c.InboundMessage, now_s: int) -> Outcome:
    """Route one sibling message to the sync, dependency, origin or sibling job handler."""
    if isinstance(message, fed_messages.SiblingSync):
        return sync.reconcile(cluster, sibling, message, now_s)
    job = cluster.jobs.get(message.job_id)
    if origin_of(message.job_id) != federation_of(cluster).own:
        return _handle_as_sibling(
            cluster, job if job is not None and job.federation is not None else None, sibling, message, now_s
        )
    if isinstance(message, fed_messages.DependencyUpdate) and job is not None:
        return remote_dependencies.handle_results(cluster, job, sibling, message, now_s)
    if (job := _find_origin_job(cluster, message.job_id)) is not None:
        return _handle_as_origin(cluster, job, sibling, message, now_s)
    should_revoke = isinstance(message, fed_messages.LockJob) and not outbox.is_full(cluster, sibling)
    return Outcome(
        outbox.send(cluster, sibling, fed_messages.SiblingJobEnded(message.job_id)) if should_revoke else cluster
    )


def _handle_as_sibling(
    cluster: Cluster, job: Job | None, sibling: int, message: fed_messages.SiblingMessage, now_s: int
) -> Outcome:
    """Handle a message about a job that originates on another cluster.

    Only the origin's messages count, except for signals, which a slurmctld forwards directly if it cannot reach the
    origin.
    """
    if isinstance(message, fed_messages.SiblingSignal) and job is not None:
        return sibling_jobs.handle_signal(cluster, job, message, now_s)
    match message if origin_of(message.job_id) == sibling else None:
        case c.ReceivedOffer() as offer:
            return Outcome(sibling_jobs.handle_offer(cluster, offer, now_s))
        case c.ReceivedUpdate() as change:
            return sibling_jobs.handle_update(cluster, job, change)
        case fed_messages.SiblingJobEnded() if job is not None:
            return sibling_jobs.handle_revoke(cluster, job, now_s)
        case fed_messages.RemoteDependencies() as watch_request:
            return Outcome(remote_dependencies.add_watch(cluster, watch_request, now_s))
    return Outcome(cluster)


def _handle_as_origin(
    cluster: Cluster, job: Job, sibling: int, message: fed_messages.SiblingMessage, now_s: int
) -> Outcome:
    """Handle a sibling's message about a job that originates on this cluster."""
    target = Target(job.id)
    match message:
        case fed_messages.LockJob():
            cluster = origin.handle_lock_request(cluster, job, sibling, now_s)
        case fed_messages.UnlockJob():
            return origin.handle_unlock(cluster, job, sibling, now_s)
        case fed_messages.SiblingJobStarted():
            cluster = origin.handle_started(cluster, job, sibling, message.start_s)
        case fed_messages.SiblingJobEnded():
            cluster = origin.handle_ended(cluster, job, sibling, message, now_s)
        case fed_messages.OfferDeclined():
            cluster = origin.handle_declined(cluster, job, sibling)
        case fed_messages.CopyUpdated() if (
            message.refusal and job.is_pending and outbox.fed_state_of(job).phase is FederationPhase.OFFERED
        ):
            cluster = origin.revoke_for_reoffer(cluster, job, sibling)
        case fed_messages.SiblingSignal():
            kill = c.KillJob(message.user_id, target, message.signal, now_s=now_s)
            return command_wrappers.kill(cancel.kill, cluster, kill)
        case fed_messages.SiblingRequeue() if origin.is_lock_holder(job, sibling):
            requeue = c.RequeueJob(0, target, message.hold, message.special_exit, now_s=now_s)
            return command_wrappers.requeue(requeues.requeue, cluster, requeue)
    return Outcome(cluster)


def handle_ack(cluster: Cluster, command: c.SiblingAcked) -> Outcome:
    """Drop the messages that a sibling acknowledged, record its lock replies and send deferred messages."""
    sibling, now_s = command.sibling, command.now_s
    if cluster.federation is None or sibling not in cluster.federation.siblings:
        return rejected(cluster, Refusal.INVALID_CLUSTER_NAME)
    if not command.upto:
        return Outcome(cluster)
    channel = outbox.get_channel(cluster, sibling)
    cluster = outbox.acknowledge(cluster, sibling, command.upto)
    for sequence, job_id, is_granted in command.lock_replies:
        cluster = sibling_jobs.handle_lock_reply(cluster, job_id, sequence, is_granted, now_s)
    if channel.is_behind and not outbox.peek_messages(cluster, sibling):
        cluster = sync.catch_up(cluster, sibling, now_s)
    return Outcome(cluster, effects=(ScheduleSoon(),) if command.lock_replies or channel.is_late else ())


def is_tick_due(cluster: Cluster, now_s: int) -> bool:
    """Return whether a federation lock request timed out or a sibling is due a dependency update."""
    return bool(sibling_jobs.overdue_claims(cluster, now_s)) or remote_dependencies.has_updates(cluster, now_s)


def tick(cluster: Cluster, command: c.FederationTick) -> Outcome:
    """Expire overdue federation lock requests, and report changed dependency states to siblings."""
    if cluster.federation is None:
        return Outcome(cluster)
    return Outcome(
        remote_dependencies.report_updates(sibling_jobs.expire_claims(cluster, command.now_s), command.now_s),
        effects=(ScheduleSoon(),),
    )


FEDERATION_RULES: dict[type[c.Command], Rule] = {
    c.ReceiveSiblingMessages: receive_messages,
    c.SiblingAcked: handle_ack,
    c.FederationTick: tick,
}
"""The rules for commands that exist only in a federation."""


def is_lock_unavailable(cluster: Cluster, job: Job) -> bool:
    """Return whether a pending job's federation lock cannot be obtained now.

    The scheduler should then keep no resources for the job.
    """
    if not federation_of(cluster).is_foreign(job.id) or command_wrappers.can_start_locally(cluster, job):
        return not command_wrappers.can_start_locally(cluster, job)
    claim = cluster.lock_requests.get(job.id)
    return outbox.get_channel(cluster, origin_of(job.id)).is_late or (claim is not None and claim.is_granted is False)
