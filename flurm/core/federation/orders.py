"""How the ordinary commands differ in a federation. Each function is given the ordinary rule, and calls it if at all.

Users are sent to a job's origin with what they want of it (`flurm.bridge.federation.reroutes`), which passes it on.
A slurmctld takes the lock of each waiting job for a moment in every pass. So one that is LENT may be changed like any
that waits: that counts once the lock is back, and has come too late if the job starts.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from flurm.core import commands as c
from flurm.core import rejection_texts
from flurm.core.effects import Effect, Rejected, Result, Results, Submitted
from flurm.core.federation import copies, origin, post
from flurm.core.federation.post import federation_of, tie_of
from flurm.core.federation.viable import are_members, viable
from flurm.core.jobs import kills
from flurm.core.jobs.defaults import time_limit_of
from flurm.core.machine import Rule
from flurm.core.outcome import Outcome, is_operator, may_touch, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.letters import Amend, Signal
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put
from flurm.core.records.ties import Phase, Tie, bit, clusters_in, origin_of

_DEFAULTED = (
    "partitions", "account", "qos", "wckey", "time_limit_min", "memory_per_node_mib", "memory_per_cpu_mib",
    "mem_per_tres",
)  # fmt: skip
_WHERE = frozenset({"clusters", "cluster_features"})
_WHILE_AWAY = frozenset(
    {"time_limit_min", "name", "comment", "admin_comment", "extra", "mail_type", "mail_user", "requeue", "wckey"}
)
"""What may change of a job that runs on a sibling."""


def submit(rule: Rule, cluster: Cluster, command: c.SubmitJob) -> Outcome:
    """A new job is tied to the clusters that could run it; a heterogeneous one stays out of the federation."""
    federation, spec = federation_of(cluster), command.spec
    if not federation.here.takes_jobs:
        return rejected(cluster, Refusal.SUBMISSIONS_DISABLED)
    if command.followers:
        return rule(cluster, command)
    clusters = viable(federation, spec, is_array=command.array is not None)
    if isinstance(clusters, Rejected):
        return Outcome(cluster, clusters)
    outcome = rule(cluster, command)
    if not isinstance(outcome.reply, Submitted):
        return outcome
    tie = Tie(clusters, left_open=tuple(name for name in _DEFAULTED if getattr(spec, name) in (None, ())))
    job = outcome.cluster.jobs[outcome.reply.job_id]
    return outcome._replace(cluster=put(outcome.cluster, job.with_(tie=tie)))


def may_start(cluster: Cluster, job: Job) -> bool:
    """Whether this cluster is the one in the federation that may start a job now."""
    federation, tie = federation_of(cluster), job.tie
    if tie is None:
        return True
    if federation.is_foreign(job.id):
        return copies.may_start(cluster, job)
    return tie.is_free and bool(tie.active & bit(federation.own))


def plan(rule: Rule, cluster: Cluster, command: c.ApplyPlan) -> Outcome:
    """Of what a pass would start, only that does whose lock is here; for a copy the lock is asked for."""
    federation, jobs = federation_of(cluster), cluster.jobs
    planned = [each for each in command.starts if each.job_id in jobs and federation.here.starts_jobs]
    starts = tuple(each for each in planned if may_start(cluster, jobs[each.job_id]))
    outlooks = tuple(e for e in command.outlooks if e.job_id in jobs and not jobs[e.job_id].flags & JobFlag.REVOKED)
    after, reply, effects = rule(cluster, command.with_(starts=starts, outlooks=outlooks))
    for job in (after.jobs[each.job_id] for each in planned if federation.is_foreign(each.job_id)):
        if not may_start(after, job):
            after = copies.claim(after, job, command.now_s)
    return Outcome(after, reply, effects)


def kill(rule: Rule, cluster: Cluster, command: c.KillJob) -> Outcome:
    """Who has the lock is told to; a job ends at its origin when that cluster says so."""
    job = _shared(cluster, command)
    if job is None:
        return rule(cluster, command) if not command.sibling else _not_shared(cluster, command)
    if not may_touch(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.sibling:
        return _take_from(cluster, job, command.sibling)
    word = Signal(job.id, command.user_id, command.signal, command.batch_only, command.whole_job, command.steps_only)
    if tie_of(job).is_elsewhere and not job.state.is_finished:
        return _kill_elsewhere(cluster, job, word, command.now_s)
    after, reply, effects = rule(cluster, command)
    is_waiting_copy = federation_of(cluster).is_foreign(job.id) and tie_of(job).phase is Phase.OFFERED
    if is_waiting_copy and after.jobs[job.id].state.is_finished:
        after = copies.told_over(copies.give_back(after, job.id), after.jobs[job.id], word)
    return Outcome(after, reply, effects)


def _not_shared(cluster: Cluster, command: c.KillJob) -> Outcome:
    is_known = command.target.job_id in cluster.jobs
    return rejected(cluster, Refusal.JOB_NOT_FEDERATED if is_known else Refusal.INVALID_JOB_ID)


def _kill_elsewhere(cluster: Cluster, job: Job, word: Signal, now_s: int) -> Outcome:
    tie, is_kill = tie_of(job), word.signal == kills.SIGKILL
    if tie.phase is Phase.LENT and not is_kill:
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    if not is_kill or (tie.phase is Phase.AWAY and (word.batch_only or word.steps_only)):
        is_full = post.is_full(cluster, tie.holder)
        return Outcome(cluster, _queue_full(cluster)) if is_full else Outcome(post.send(cluster, tie.holder, word))
    if not job.kill_requested_s:
        cluster = post.send(cluster, tie.holder, Signal(job.id, word.user_id))
    return Outcome(put(cluster, job.with_(kill_requested_s=now_s, tie=tie.with_(requeue=None))))


def _take_from(cluster: Cluster, job: Job, name: str) -> Outcome:
    """scancel --sibling."""
    tie, sibling = tie_of(job), federation_of(cluster).number_of(name)
    if federation_of(cluster).is_foreign(job.id):
        return _not_here(cluster, job)
    if tie.phase > Phase.LENT or not job.is_pending:
        return rejected(cluster, Refusal.JOB_NOT_PENDING)
    if sibling is None:
        return rejected(cluster, Refusal.INVALID_CLUSTER_NAME)
    return Outcome(put(cluster, job.with_(tie=tie.with_(declined=tie.declined | bit(sibling)))))


def kill_many(rule: Rule, cluster: Cluster, command: c.KillJobs) -> Outcome:
    """The same for each."""
    effects: list[Effect] = []
    results: list[Result] = []
    for target in command.targets:
        one = c.KillJob(
            command.user_id, target, command.signal, command.batch_only, command.whole_job, command.steps_only,
            spares_crontabs=command.spares_crontabs, hurry=command.hurry, now_s=command.now_s,
        )  # fmt: skip
        if _shared(cluster, one) is None:
            cluster, reply, more = rule(cluster, command.with_(targets=(target,)))
        else:
            cluster, reply, more = kill(kills.kill, cluster, one)
        code = reply.code if isinstance(reply, Rejected) else None
        results += reply.results if isinstance(reply, Results) else [Result(str(target), code)]
        effects += more
    return Outcome(cluster, Results(tuple(results)), tuple(effects))


def requeue(rule: Rule, cluster: Cluster, command: c.RequeueJob) -> Outcome:
    """A job that runs on a sibling is ended there, and waits again once that is done."""
    job = _shared(cluster, command)
    if job is not None and federation_of(cluster).is_foreign(job.id) and not command.launch_failed:
        return _not_here(cluster, job)
    if job is None or not (tie := tie_of(job)).is_elsewhere:
        return rule(cluster, command)
    if not may_touch(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if not job.may_begin_anew:
        return rejected(cluster, Refusal.DISABLED)
    if not origin.is_holder(job, tie.holder):
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    if tie.phase is Phase.LENT:
        return rejected(cluster, Refusal.JOB_PENDING)
    how = "special" if command.special_exit else "held" if command.hold else "free"
    cluster = post.send(cluster, tie.holder, Signal(job.id, requeues=True))
    return Outcome(put(cluster, job.with_(tie=tie.with_(requeue=how))))


def update(rule: Rule, cluster: Cluster, command: c.UpdateJob) -> Outcome:
    """The origin decides, and has the copies changed."""
    job = _shared(cluster, command)
    if job is None or not may_touch(cluster, job, command.user_id) or job.state.is_finished:
        return rule(cluster, command)
    if federation_of(cluster).is_foreign(job.id):
        return _not_here(cluster, job)
    clusters = _refusal_elsewhere(cluster, job, command) or _viable_after(cluster, job, command)
    if isinstance(clusters, Rejected):
        return Outcome(cluster, clusters)
    after, reply, effects = rule(cluster, command)
    if not isinstance(reply, Rejected) or after.jobs[job.id] != job:
        after = _amend(after, after.jobs[job.id], clusters, command)
    return Outcome(after, reply, effects)


def _refusal_elsewhere(cluster: Cluster, job: Job, command: c.UpdateJob) -> Rejected | None:
    """The origin's record of a job that runs is PENDING, and would let its user change more than he may."""
    tie, changes = tie_of(job), command.spec_changes
    if not tie.is_elsewhere:
        return None
    if tie.phase is Phase.AWAY and (command.dependencies is not None or not _WHILE_AWAY.issuperset(changes)):
        return Rejected(Refusal.JOB_NOT_PENDING)
    limit, partition = changes.get("time_limit_min"), cluster.partitions.get(job.partition)
    is_longer = isinstance(limit, int) and (partition is None or limit > time_limit_of(job, partition))
    if is_longer and tie.phase is Phase.AWAY and not is_operator(cluster, command.user_id):
        return Rejected(Refusal.ACCESS_DENIED)
    return _queue_full(cluster) if post.is_full(cluster, tie.holder) else None


def _viable_after(cluster: Cluster, job: Job, command: c.UpdateJob) -> int | Rejected:
    federation, tie = federation_of(cluster), tie_of(job)
    where = {name: value for name, value in command.spec_changes.items() if name in _WHERE}
    if not where:
        return tie.viable
    if tie.phase > Phase.LENT:
        return Rejected(Refusal.JOB_NOT_PENDING)
    spec: JobSpec = job.spec.with_(**where)
    if "clusters" in where and not are_members(federation, spec.clusters):
        return Rejected(Refusal.INVALID_CLUSTER_NAME)
    return viable(federation, spec)


def _amend(cluster: Cluster, job: Job, clusters: int, command: c.UpdateJob) -> Cluster:
    """Tell those that keep their copies. Priorities are each cluster's own, unless an operator sets one."""
    tie, changes, own = tie_of(job), command.spec_changes, federation_of(cluster).own
    is_told = command.priority in (0, UNLIMITED) or is_operator(cluster, command.user_id)
    word = Amend(job.id, command.user_id, tuple(sorted(changes.keys() - _WHERE)), command.priority if is_told else None)
    stays = tie.is_elsewhere or (job.priority and not job.dependencies)
    for sibling in clusters_in(tie.active & clusters & ~bit(own)) if stays else ():
        if post.is_full(cluster, sibling):
            cluster = origin.offer_anew(cluster, cluster.jobs[job.id], sibling)
        else:
            cluster = post.send(cluster, sibling, word)
    tie = tie_of(cluster.jobs[job.id]).with_(
        viable=clusters,
        declined=0 if changes else tie.declined,
        amended=cluster.last_letter,
        left_open=tuple(name for name in tie.left_open if name not in changes),
    )
    return put(cluster, job.with_(tie=tie))


def _shared(cluster: Cluster, command: c.KillJob | c.RequeueJob | c.UpdateJob) -> Job | None:
    """The job that is meant, where other clusters may have it too."""
    job, target = cluster.jobs.get(command.target.job_id), command.target
    is_plain = target.tasks is None and target.part is None
    return job if is_plain and job is not None and job.tie is not None and job.array is None else None


def _queue_full(cluster: Cluster) -> Rejected:
    return Rejected(Refusal.MAX_JOBS, rejection_texts.SIBLING_QUEUE_FULL.render(cluster))


def _not_here(cluster: Cluster, job: Job) -> Outcome:
    name = federation_of(cluster).names_in(bit(origin_of(job.id)))
    return rejected(cluster, Refusal.NOT_SUPPORTED, rejection_texts.NOT_THE_ORIGIN.render(cluster, name=name))


AROUND: dict[type[msgspec.Struct], Callable[[Rule, Cluster, Any], Outcome]] = {
    c.SubmitJob: submit,
    c.ApplyPlan: plan,
    c.KillJob: kill,
    c.KillJobs: kill_many,
    c.RequeueJob: requeue,
    c.UpdateJob: update,
}
