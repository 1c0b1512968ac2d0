"""The commands of a federation, and what follows in one from every command."""

from collections.abc import Callable
from operator import attrgetter

from flurm.core import commands as c
from flurm.core.effects import Done, Effect, Rejected, ScheduleSoon, SiblingsChanged
from flurm.core.federation import awaited, copies, members, orders, origin, post, syncing
from flurm.core.federation.post import federation_of
from flurm.core.jobs import kills, requeues
from flurm.core.jobs.targets import Target
from flurm.core.machine import Rule
from flurm.core.outcome import Outcome, rejected
from flurm.core.records import letters as said
from flurm.core.records.changes import changed_jobs
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.ties import Phase, origin_of

_FOLLOWED = attrgetter("tie", "state", "flags", "dependencies")
_REFUSED = Rejected(Refusal.FED_JOB_LOCK)


def carry_out(
    rule: Rule, cluster: Cluster, command: c.AnyCommand, settle: Callable[[Outcome, int], Outcome]
) -> Outcome:
    """Apply a command in a federation, or one by which a cluster may come into one; `settle` is what `apply` has follow
    each rule."""
    before, now_s = cluster, command.now_s
    if cluster.federation is None:
        outcome = rule(cluster, command)
    else:
        around, cluster = orders.AROUND.get(type(command)), post.dated(cluster, now_s)
        outcome = rule(cluster, command) if around is None else around(rule, cluster, command)
    if isinstance(command, c.NAMING_MEMBERS) and (now := members.membership(outcome.cluster)) != before.federation:
        after, _, effects = members.change(post.dated(outcome.cluster, now_s), now, now_s)
        outcome = Outcome(after, outcome.reply, (*outcome.effects, *effects, ScheduleSoon(), SiblingsChanged()))
    after, reply, effects = settle(outcome, now_s)
    followed = before
    while after.federation is not None and after.jobs is not followed.jobs:
        followed = _follow(followed, after, now_s)
        after, _, more = settle(Outcome(followed), now_s)
        effects += more
    return Outcome(after, reply, effects if after.letters is before.letters else (*effects, SiblingsChanged()))


def _follow(before: Cluster, cluster: Cluster, now_s: int) -> Cluster:
    """Tell siblings what they need to know of the jobs that have changed."""
    federation = federation_of(cluster)
    for job_id in changed_jobs(before, cluster):
        was, job = before.jobs.get(job_id), cluster.jobs.get(job_id)
        if job is None or (was is not None and _is_no_news(cluster, was, job)):
            continue
        if job.dependencies or (was is not None and was.dependencies):
            cluster = awaited.follow(cluster, was, job)
        if job.tie is not None and origin_of(job_id) == federation.own:
            cluster = origin.follow(cluster, was, job, now_s)
        elif job.tie is not None:
            cluster = copies.follow(cluster, job)
    return cluster


def _is_no_news(cluster: Cluster, was: Job, job: Job) -> bool:
    """A scheduling pass tells thousands of jobs why they wait."""
    if was == job:
        return True
    is_watched = job.id in cluster.claims or (job.tie is not None and job.tie.phase is Phase.AWAY)
    return _FOLLOWED(was) == _FOLLOWED(job) and bool(was.priority) == bool(job.priority) and not is_watched


def hear(cluster: Cluster, command: c.Hear) -> Outcome:
    """Take what a sibling says, in its order; what has a number that was heard before changes nothing."""
    sibling, now_s, effects = command.sibling, command.now_s, list[Effect]()
    if cluster.federation is None or sibling not in cluster.federation.siblings:
        return rejected(cluster, Refusal.INVALID_CLUSTER_NAME)
    for number, word in command.words:
        heard = post.line_to(cluster, sibling).heard
        if 0 < number < heard or (0 < number == heard and not isinstance(word, said.Sync)):
            continue
        cluster, _, more = _take(post.with_line(cluster, sibling, heard=number), sibling, word, now_s)
        effects += more
    last = command.words[-1][1] if command.words else None
    if not isinstance(last, said.Lock):
        return Outcome(cluster.with_(jobs_changed_s=now_s), effects=(*effects, ScheduleSoon()))
    job = _own(cluster, last.job_id)
    return Outcome(cluster, Done() if job is not None and origin.is_holder(job, sibling) else _REFUSED, tuple(effects))


def _own(cluster: Cluster, job_id: int) -> Job | None:
    job = cluster.jobs.get(job_id)
    return job if job and job.tie and origin_of(job_id) == federation_of(cluster).own and not job.array else None


def _take(cluster: Cluster, sibling: int, word: c.Heard, now_s: int) -> Outcome:
    if isinstance(word, said.Sync):
        return syncing.reconcile(cluster, sibling, word, now_s)
    job = cluster.jobs.get(word.job_id)
    if origin_of(word.job_id) != federation_of(cluster).own:
        return _of_a_copy(cluster, job if job is not None and job.tie is not None else None, sibling, word, now_s)
    if isinstance(word, said.Verdicts) and job is not None:
        return awaited.judged(cluster, job, sibling, word, now_s)
    if (job := _own(cluster, word.job_id)) is not None:
        return _at_the_origin(cluster, job, sibling, word, now_s)
    is_told = isinstance(word, said.Lock) and not post.is_full(cluster, sibling)
    return Outcome(post.send(cluster, sibling, said.Ended(word.job_id)) if is_told else cluster)


def _of_a_copy(cluster: Cluster, job: Job | None, sibling: int, word: said.Word, now_s: int) -> Outcome:
    """Only its origin has a say; but a slurmctld that cannot reach that passes a user's signal on by itself."""
    if isinstance(word, said.Signal) and job is not None:
        return copies.signalled(cluster, job, word, now_s)
    match word if origin_of(word.job_id) == sibling else None:
        case c.Offered() as offer:
            return Outcome(copies.offered(cluster, offer, now_s))
        case c.Updated() as change:
            return copies.updated(cluster, job, change)
        case said.Ended() if job is not None:
            return copies.revoked(cluster, job, now_s)
        case said.Awaits() as awaits:
            return Outcome(awaited.watch(cluster, awaits, now_s))
    return Outcome(cluster)


def _at_the_origin(cluster: Cluster, job: Job, sibling: int, word: said.Word, now_s: int) -> Outcome:
    target = Target(job.id)
    match word:
        case said.Lock():
            cluster = origin.lend(cluster, job, sibling, now_s)
        case said.Unlock():
            return origin.given_back(cluster, job, sibling, now_s)
        case said.Started():
            cluster = origin.started(cluster, job, sibling, word.start_s)
        case said.Ended():
            cluster = origin.ended(cluster, job, sibling, word, now_s)
        case said.Declined():
            cluster = origin.declined(cluster, job, sibling)
        case said.Amended() if word.refusal and job.is_pending and post.tie_of(job).phase is Phase.OFFERED:
            cluster = origin.offer_anew(cluster, job, sibling)
        case said.Signal():
            kill = c.KillJob(word.user_id, target, word.signal, now_s=now_s)
            return orders.kill(kills.kill, cluster, kill)
        case said.Requeue() if origin.is_holder(job, sibling):
            requeue = c.RequeueJob(0, target, word.hold, word.special_exit, now_s=now_s)
            return orders.requeue(requeues.requeue, cluster, requeue)
    return Outcome(cluster)


def delivered(cluster: Cluster, command: c.Delivered) -> Outcome:
    """A sibling has letters, and has answered those among them that ask for a lock."""
    sibling, now_s = command.sibling, command.now_s
    if cluster.federation is None or sibling not in cluster.federation.siblings:
        return rejected(cluster, Refusal.INVALID_CLUSTER_NAME)
    if not command.upto:
        return Outcome(cluster)
    line = post.line_to(cluster, sibling)
    cluster = post.confirmed(cluster, sibling, command.upto)
    for letter, job_id, is_granted in command.answers:
        cluster = copies.answered(cluster, job_id, letter, is_granted, now_s)
    if line.is_behind and not post.waiting(cluster, sibling):
        cluster = syncing.catch_up(cluster, sibling, now_s)
    return Outcome(cluster, effects=(ScheduleSoon(),) if command.answers or line.is_late else ())


def is_due(cluster: Cluster, now_s: int) -> bool:
    """Whether `tend` has anything to do."""
    return bool(copies.overdue(cluster, now_s)) or awaited.has_news(cluster, now_s)


def tend(cluster: Cluster, command: c.TendFederation) -> Outcome:
    """Look after claims and watches."""
    if cluster.federation is None:
        return Outcome(cluster)
    return Outcome(awaited.tend(copies.tend(cluster, command.now_s), command.now_s), effects=(ScheduleSoon(),))


OWN: dict[type[c.Command], Rule] = {c.Hear: hear, c.Delivered: delivered, c.TendFederation: tend}
"""The rules of the commands that only a federation has."""


def is_barred(cluster: Cluster, job: Job) -> bool:
    """Whether no room is to be kept for a waiting job, as its lock is not to be had now."""
    if not federation_of(cluster).is_foreign(job.id) or orders.may_start(cluster, job):
        return not orders.may_start(cluster, job)
    claim = cluster.claims.get(job.id)
    return post.line_to(cluster, origin_of(job.id)).is_late or (claim is not None and claim.is_granted is False)
