"""Federation-specific wrappers of ordinary commands. Each receives the ordinary rule and may call it.

Clients are rerouted to a job's origin (`flurm.bridge.federation.reroutes`), which forwards their requests.

A slurmctld sibling briefly locks every pending job in each scheduling cycle. A LENT job can therefore be updated like
any pending job. The update takes effect when the lock is released, and is too late if the job starts.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from flurm.core import commands as c
from flurm.core import rejection_texts
from flurm.core.effects import Effect, Rejected, Results, Submitted, TargetResult
from flurm.core.federation import origin, outbox, sibling_jobs
from flurm.core.federation.outbox import fed_state_of, federation_of
from flurm.core.federation.viable import are_members, viable_clusters
from flurm.core.jobs import cancel
from flurm.core.jobs.defaults import time_limit_of
from flurm.core.outcome import Outcome, can_modify_job, is_operator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, Refusal
from flurm.core.records.federation import FederationPhase, JobFederationState, cluster_bit, clusters_in, origin_of
from flurm.core.records.federation_messages import SiblingSignal, UpdateCopy
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_job
from flurm.core.versions import Rule

_DEFAULTED_FIELDS = (
    "partitions", "account", "qos", "wckey", "time_limit_min", "memory_per_node_mib", "memory_per_cpu_mib",
    "mem_per_tres",
)  # fmt: skip
_CLUSTER_FIELDS = frozenset({"clusters", "cluster_features"})
_REMOTE_UPDATABLE_FIELDS = frozenset(
    {
        "time_limit_min",
        "name",
        "comment",
        "admin_comment",
        "extra",
        "extra_constraint",
        "mail_type",
        "mail_user",
        "requeue",
        "wckey",
    }
)
"""The fields that can be updated while a job runs on a sibling."""


def submit(rule: Rule, cluster: Cluster, command: c.SubmitJob) -> Outcome:
    """Submit a job through the ordinary `rule` and record which federation clusters may run it.

    Heterogeneous jobs are not federated.
    """
    federation, spec = federation_of(cluster), command.spec
    if not federation.local_member.accepts_jobs:
        return rejected(cluster, Refusal.SUBMISSIONS_DISABLED)
    if command.other_components:
        return rule(cluster, command)
    clusters = viable_clusters(federation, spec, is_array=command.array is not None)
    if isinstance(clusters, Rejected):
        return Outcome(cluster, clusters)
    outcome = rule(cluster, command)
    if not isinstance(outcome.reply, Submitted):
        return outcome
    fed_state = JobFederationState(
        clusters, defaulted_fields=tuple(name for name in _DEFAULTED_FIELDS if getattr(spec, name) in (None, ()))
    )
    job = outcome.cluster.jobs[outcome.reply.job_id]
    return outcome._replace(cluster=put_job(outcome.cluster, job.with_(federation=fed_state)))


def can_start_locally(cluster: Cluster, job: Job) -> bool:
    """Return whether the federation lock allows this cluster to start the job now."""
    federation, fed_state = federation_of(cluster), job.federation
    if fed_state is None:
        return True
    if federation.is_foreign(job.id):
        return sibling_jobs.holds_lock(cluster, job)
    return fed_state.is_lock_available and bool(fed_state.active & cluster_bit(federation.own))


def apply_plan(rule: Rule, cluster: Cluster, command: c.ApplyPlan) -> Outcome:
    """Start the planned jobs whose federation lock is held here, and request those of sibling jobs.

    `rule` is the ordinary rule for a scheduling plan.
    """
    federation, jobs = federation_of(cluster), cluster.jobs
    planned = [start for start in command.starts if start.job_id in jobs and federation.local_member.starts_jobs]
    starts = tuple(start for start in planned if can_start_locally(cluster, jobs[start.job_id]))
    pending_updates = tuple(
        e for e in command.pending_updates if e.job_id in jobs and not jobs[e.job_id].flags & JobFlag.REVOKED
    )
    after, reply, effects = rule(cluster, command.with_(starts=starts, pending_updates=pending_updates))
    for job in (after.jobs[start.job_id] for start in planned if federation.is_foreign(start.job_id)):
        if not can_start_locally(after, job):
            after = sibling_jobs.request_lock(after, job, command.now_s)
    return Outcome(after, reply, effects)


def kill(rule: Rule, cluster: Cluster, command: c.KillJob) -> Outcome:
    """Cancel or signal a job by `rule`, or forward the request to the federation sibling with its lock.

    In that case the origin's record ends only when the sibling reports the end.
    """
    job = _find_federated_job(cluster, command)
    if job is None:
        return rule(cluster, command) if not command.sibling else _reject_not_federated(cluster, command)
    if not can_modify_job(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.sibling:
        return _cancel_sibling_job(cluster, job, command.sibling)
    message = SiblingSignal(
        job.id, command.user_id, command.signal, command.batch_only, command.whole_job, command.steps_only
    )
    if fed_state_of(job).is_on_sibling and not job.state.is_finished:
        return _forward_signal(cluster, job, message, command.now_s)
    after, reply, effects = rule(cluster, command)
    is_waiting_copy = federation_of(cluster).is_foreign(job.id) and fed_state_of(job).phase is FederationPhase.OFFERED
    if is_waiting_copy and after.jobs[job.id].state.is_finished:
        after = sibling_jobs.send_final_message(sibling_jobs.release_lock(after, job.id), after.jobs[job.id], message)
    return Outcome(after, reply, effects)


def _reject_not_federated(cluster: Cluster, command: c.KillJob) -> Outcome:
    """Reject `scancel --sibling` for a job that is not federated or does not exist."""
    is_known = command.target.job_id in cluster.jobs
    return rejected(cluster, Refusal.JOB_NOT_FEDERATED if is_known else Refusal.INVALID_JOB_ID)


def _forward_signal(cluster: Cluster, job: Job, message: SiblingSignal, now_s: int) -> Outcome:
    """Forward a signal or cancellation to the sibling that holds the job's lock."""
    fed_state, is_kill = fed_state_of(job), message.signal == cancel.SIGKILL
    if fed_state.phase is FederationPhase.LENT and not is_kill:
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    if not is_kill or (fed_state.phase is FederationPhase.AWAY and (message.batch_only or message.steps_only)):
        is_full = outbox.is_full(cluster, fed_state.holder)
        return (
            Outcome(cluster, _queue_full(cluster))
            if is_full
            else Outcome(outbox.send(cluster, fed_state.holder, message))
        )
    if not job.kill_requested_s:
        cluster = outbox.send(cluster, fed_state.holder, SiblingSignal(job.id, message.user_id))
    return Outcome(put_job(cluster, job.with_(kill_requested_s=now_s, federation=fed_state.with_(requeue=None))))


def _cancel_sibling_job(cluster: Cluster, job: Job, name: str) -> Outcome:
    """Remove a pending job from one named sibling (`scancel --sibling`)."""
    fed_state, sibling = fed_state_of(job), federation_of(cluster).cluster_id_of(name)
    if federation_of(cluster).is_foreign(job.id):
        return _reject_not_origin(cluster, job)
    if fed_state.phase > FederationPhase.LENT or not job.is_pending:
        return rejected(cluster, Refusal.JOB_NOT_PENDING)
    if sibling is None:
        return rejected(cluster, Refusal.INVALID_CLUSTER_NAME)
    return Outcome(
        put_job(cluster, job.with_(federation=fed_state.with_(declined=fed_state.declined | cluster_bit(sibling))))
    )


def kill_many(rule: Rule, cluster: Cluster, command: c.KillJobs) -> Outcome:
    """Cancel or signal several jobs, forwarding to any federation sibling that holds a job's lock."""
    effects: list[Effect] = []
    results: list[TargetResult] = []
    for target in command.targets:
        kill_command = c.KillJob(
            command.user_id, target, command.signal, command.batch_only, command.whole_job, command.steps_only,
            skip_cron_jobs=command.skip_cron_jobs, hurry=command.hurry, now_s=command.now_s,
        )  # fmt: skip
        if _find_federated_job(cluster, kill_command) is None:
            cluster, reply, new_effects = rule(cluster, command.with_(targets=(target,)))
        else:
            cluster, reply, new_effects = kill(cancel.kill, cluster, kill_command)
        code = reply.code if isinstance(reply, Rejected) else None
        results += reply.results if isinstance(reply, Results) else [TargetResult(str(target), code)]
        effects += new_effects
    return Outcome(cluster, Results(tuple(results)), tuple(effects))


def requeue(rule: Rule, cluster: Cluster, command: c.RequeueJob) -> Outcome:
    """Requeue a job in a federation, by the ordinary `rule` unless a sibling holds its lock.

    If it runs on a sibling, end it there and requeue it when the sibling reports back.
    """
    job = _find_federated_job(cluster, command)
    if job is not None and federation_of(cluster).is_foreign(job.id) and not command.launch_failed:
        return _reject_not_origin(cluster, job)
    if job is None or not (fed_state := fed_state_of(job)).is_on_sibling:
        return rule(cluster, command)
    if not can_modify_job(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if not job.can_requeue:
        return rejected(cluster, Refusal.DISABLED)
    if not origin.is_lock_holder(job, fed_state.holder):
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    if fed_state.phase is FederationPhase.LENT:
        return rejected(cluster, Refusal.JOB_PENDING)
    mode = "special" if command.special_exit else "held" if command.hold else "free"
    cluster = outbox.send(cluster, fed_state.holder, SiblingSignal(job.id, requeues=True))
    return Outcome(put_job(cluster, job.with_(federation=fed_state.with_(requeue=mode))))


def update(rule: Rule, cluster: Cluster, command: c.UpdateJob) -> Outcome:
    """Update a federated job on its origin by `rule` and forward the change to siblings with a copy."""
    job = _find_federated_job(cluster, command)
    if job is None or not can_modify_job(cluster, job, command.user_id) or job.state.is_finished:
        return rule(cluster, command)
    if federation_of(cluster).is_foreign(job.id):
        return _reject_not_origin(cluster, job)
    clusters = _check_remote_update(cluster, job, command) or _viable_after_update(cluster, job, command)
    if isinstance(clusters, Rejected):
        return Outcome(cluster, clusters)
    after, reply, effects = rule(cluster, command)
    if not isinstance(reply, Rejected) or after.jobs[job.id] != job:
        after = _forward_update(after, after.jobs[job.id], clusters, command)
    return Outcome(after, reply, effects)


def _check_remote_update(cluster: Cluster, job: Job, command: c.UpdateJob) -> Rejected | None:
    """Return a rejection if an update is not allowed for a job that a sibling has locked or is running.

    The origin's record stays PENDING, so the ordinary rule would allow too much.
    """
    fed_state, changes = fed_state_of(job), command.spec_changes
    if not fed_state.is_on_sibling:
        return None
    if fed_state.phase is FederationPhase.AWAY and (
        command.dependencies is not None or not _REMOTE_UPDATABLE_FIELDS.issuperset(changes)
    ):
        return Rejected(Refusal.JOB_NOT_PENDING)
    limit, partition = changes.get("time_limit_min"), cluster.partitions.get(job.partition)
    is_longer = isinstance(limit, int) and (partition is None or limit > time_limit_of(job, partition))
    if is_longer and fed_state.phase is FederationPhase.AWAY and not is_operator(cluster, command.user_id):
        return Rejected(Refusal.ACCESS_DENIED)
    return _queue_full(cluster) if outbox.is_full(cluster, fed_state.holder) else None


def _viable_after_update(cluster: Cluster, job: Job, command: c.UpdateJob) -> int | Rejected:
    """Return the mask of the job's viable clusters after an update, or a rejection."""
    federation, fed_state = federation_of(cluster), fed_state_of(job)
    cluster_changes = {name: value for name, value in command.spec_changes.items() if name in _CLUSTER_FIELDS}
    if not cluster_changes:
        return fed_state.viable
    if fed_state.phase > FederationPhase.LENT:
        return Rejected(Refusal.JOB_NOT_PENDING)
    spec: JobSpec = job.spec.with_(**cluster_changes)
    if "clusters" in cluster_changes and not are_members(federation, spec.clusters):
        return Rejected(Refusal.INVALID_CLUSTER_NAME)
    return viable_clusters(federation, spec)


def _forward_update(cluster: Cluster, job: Job, clusters: int, command: c.UpdateJob) -> Cluster:
    """Send a job update to the siblings that keep their copy.

    Each cluster computes its own priorities, so only holds, releases and operator-set priorities are forwarded.
    """
    fed_state, changes, local_id = fed_state_of(job), command.spec_changes, federation_of(cluster).own
    forward_priority = command.priority in (0, UNLIMITED) or is_operator(cluster, command.user_id)
    message = UpdateCopy(
        job.id,
        command.user_id,
        tuple(sorted(changes.keys() - _CLUSTER_FIELDS)),
        command.priority if forward_priority else None,
    )
    keeps_copies = fed_state.is_on_sibling or (job.priority and not job.dependencies)
    for sibling in clusters_in(fed_state.active & clusters & ~cluster_bit(local_id)) if keeps_copies else ():
        if outbox.is_full(cluster, sibling):
            cluster = origin.revoke_for_reoffer(cluster, cluster.jobs[job.id], sibling)
        else:
            cluster = outbox.send(cluster, sibling, message)
    fed_state = fed_state_of(cluster.jobs[job.id]).with_(
        viable=clusters,
        declined=0 if changes else fed_state.declined,
        amended=cluster.last_sibling_message,
        defaulted_fields=tuple(name for name in fed_state.defaulted_fields if name not in changes),
    )
    return put_job(cluster, job.with_(federation=fed_state))


def _find_federated_job(cluster: Cluster, command: c.KillJob | c.RequeueJob | c.UpdateJob) -> Job | None:
    """Return the command's target if it is a single federated job, otherwise None."""
    job, target = cluster.jobs.get(command.target.job_id), command.target
    is_plain = target.tasks is None and target.component is None
    return job if is_plain and job is not None and job.federation is not None and job.array is None else None


def _queue_full(cluster: Cluster) -> Rejected:
    """Return the rejection for too many messages queued for an unreachable federation sibling."""
    return Rejected(Refusal.MAX_JOBS, rejection_texts.SIBLING_QUEUE_FULL.render(cluster))


def _reject_not_origin(cluster: Cluster, job: Job) -> Outcome:
    """Reject a request and direct the user to the job's origin cluster."""
    name = federation_of(cluster).names_in(cluster_bit(origin_of(job.id)))
    return rejected(cluster, Refusal.NOT_SUPPORTED, rejection_texts.NOT_THE_ORIGIN.render(cluster, name=name))


WRAPPERS: dict[type[msgspec.Struct], Callable[[Rule, Cluster, Any], Outcome]] = {
    c.SubmitJob: submit,
    c.ApplyPlan: apply_plan,
    c.KillJob: kill,
    c.KillJobs: kill_many,
    c.RequeueJob: requeue,
    c.UpdateJob: update,
}
