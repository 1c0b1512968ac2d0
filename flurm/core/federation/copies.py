"""A sibling's part: queueing a copy, claiming the lock when there is room for it, and telling the origin.

A copy that has started stays here to its end, also where a node fails or it is preempted and has to wait again.
"""

from flurm.core.commands import KillJob, Offered, Updated
from flurm.core.effects import Rejected, Submitted
from flurm.core.federation import post
from flurm.core.federation.post import federation_of, tie_of
from flurm.core.jobs import kills, submission, updates
from flurm.core.jobs.targets import Target
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.letters import Amended, Claim, Declined, Ended, Lock, Signal, Started, Unlock
from flurm.core.records.tables import drop, put
from flurm.core.records.ties import Phase, Tie, bit, origin_of

LATE_S = 3
"""An origin that has not answered for so long has its jobs wait, and those behind them may start."""
UNUSED_S = 15
"""A lock goes back with the next scheduling pass that finds no room; where there is none, after so long."""
AGAIN_S = 1
"""From a refusal to the next claim."""


def follow(cluster: Cluster, job: Job) -> Cluster:
    """Tell the origin what has become of a copy."""
    tie, origin = tie_of(job), origin_of(job.id)
    if tie.phase is Phase.OFFERED and job.id in cluster.active:
        tie = tie.with_(phase=Phase.HERE, active=bit(federation_of(cluster).own))
        cluster = post.send(_unclaimed(cluster, job.id), origin, Started(job.id, job.start_s))
        return put(cluster, job.with_(tie=tie))
    if job.id in cluster.ended and tie.phase is Phase.HERE:
        return told_over(cluster, job, Ended(job.id, job.state, job.exit_status, job.start_s))
    if job.id in cluster.ended and tie.phase is Phase.OFFERED:
        return told_over(give_back(cluster, job.id), job, Declined(job.id))
    return cluster if job.reason is Reason.FED_JOB_LOCK else give_back(cluster, job.id)


def told_over(cluster: Cluster, job: Job, word: Ended | Declined | Signal) -> Cluster:
    """Say the last word about a copy."""
    cluster = post.send(_unclaimed(cluster, job.id), origin_of(job.id), word)
    return put(cluster, job.with_(tie=tie_of(job).with_(phase=Phase.OVER)))


def may_start(cluster: Cluster, job: Job) -> bool:
    """Whether this cluster has the lock of a copy."""
    claim = cluster.claims.get(job.id)
    return tie_of(job).phase is Phase.HERE or (claim is not None and claim.is_granted is True)


def claim(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Ask for the lock of a copy that there is room for. That stays its own, as each pass means to start it."""
    if job.id in cluster.claims or not job.is_pending or not job.priority:
        return cluster
    cluster = post.send(cluster, origin_of(job.id), Lock(job.id))
    cluster = cluster.with_(claims=cluster.claims.set(job.id, Claim(cluster.last_letter, now_s)), jobs_changed_s=now_s)
    return put(cluster, job.with_(reason=Reason.FED_JOB_LOCK, reason_text=None, start_s=0, planned_nodes=0))


def answered(cluster: Cluster, job_id: int, letter: int, is_granted: bool, now_s: int) -> Cluster:
    """The origin has answered a letter that asks for the lock; one whose claim was given up counts for nothing."""
    known = cluster.claims.get(job_id)
    if known is None or known.letter != letter or known.is_granted is not None:
        return cluster
    return cluster.with_(claims=cluster.claims.set(job_id, Claim(letter, now_s, is_granted)))


def give_back(cluster: Cluster, job_id: int) -> Cluster:
    """Give up a claim, and with it a lock that this cluster has or may get."""
    known = cluster.claims.get(job_id)
    if known is not None and known.is_granted is not False:
        cluster = post.send(cluster, origin_of(job_id), Unlock(job_id))
    return _unclaimed(cluster, job_id)


def _unclaimed(cluster: Cluster, job_id: int) -> Cluster:
    return cluster.with_(claims=cluster.claims.delete(job_id)) if job_id in cluster.claims else cluster


def overdue(cluster: Cluster, now_s: int) -> list[int]:
    """The jobs whose claims `tend` has to look after."""
    patience_s = {None: LATE_S, True: UNUSED_S, False: AGAIN_S}
    return sorted(
        job_id
        for job_id, each in cluster.claims.items()
        if now_s - each.since_s >= patience_s[each.is_granted]
        and not (each.is_granted is None and post.line_to(cluster, origin_of(job_id)).is_late)
    )


def tend(cluster: Cluster, now_s: int) -> Cluster:
    """Stop waiting for origins that do not answer, and give up claims that have come to nothing."""
    for job_id in overdue(cluster, now_s):
        if cluster.claims[job_id].is_granted is None:
            cluster = post.with_line(cluster, origin_of(job_id), is_late=True)
        else:
            cluster = give_back(cluster, job_id)
    return cluster


def offered(cluster: Cluster, word: Offered, now_s: int) -> Cluster:
    """Queue a copy, in the place of an older one; not so one of a run that has begun here."""
    if (known := cluster.jobs.get(word.job_id)) is not None:
        has_run = known.tie is None or (known.tie.active and known.tie.round >= word.round)
        if has_run or known.id in cluster.active:
            return cluster
        cluster = withdraw(cluster, known, now_s)
    if isinstance(word.job, Rejected):
        return post.send(cluster, origin_of(word.job_id), Declined(word.job_id, word.job.code))
    since_s = max(now_s, known.submit_s + 1 if known else 0)  # the history tells records apart by it
    after, reply, _ = submission.submit(cluster, word.job.with_(job_id=word.job_id, now_s=now_s))
    if not isinstance(reply, Submitted):
        assert isinstance(reply, Rejected)
        return post.send(cluster, origin_of(word.job_id), Declined(word.job_id, reply.code))
    tie = Tie(word.viable, Phase.OFFERED, round=word.round)
    return put(after, after.jobs[word.job_id].with_(tie=tie, restarts=word.round, submit_s=since_s))


def withdraw(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Forget a copy that holds nothing, without a word to its user."""
    revoked = job.with_(state=JobState.CANCELLED, flags=JobFlag.REVOKED, start_s=now_s, end_s=now_s, dependencies=())
    return drop(put(give_back(cluster, job.id), revoked), revoked).with_(jobs_changed_s=now_s)


def revoked(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """The origin no longer wants this cluster to have the job."""
    if job.is_pending and tie_of(job).phase is Phase.OFFERED:
        return Outcome(withdraw(cluster, job, now_s))
    return signalled(cluster, job, Signal(job.id), now_s)


def signalled(cluster: Cluster, job: Job, word: Signal, now_s: int) -> Outcome:
    """Cancel or signal a copy, as a user has asked of another cluster."""
    if job.state.is_finished:
        return Outcome(cluster)
    if word.requeues:  # its run is not the job's last: nobody gets mail about its end
        job = job.with_(tie=tie_of(job).with_(requeue="free"), spec=job.spec.with_(mail_type=0))
    kill = KillJob(0, Target(job.id), word.signal, word.batch_only, word.whole_job, word.steps_only, now_s=now_s)
    cluster, _, effects = kills.kill(put(cluster, job), kill)
    job = cluster.jobs[job.id]
    if job.state.is_finished and tie_of(job).phase is Phase.OFFERED:
        cluster = told_over(cluster, job, Ended(job.id, job.state, 0, now_s))
    return Outcome(cluster, effects=effects)


def updated(cluster: Cluster, job: Job | None, word: Updated) -> Outcome:
    """Change a copy as the job was changed. A slurmctld lends no lock until it has the answer."""
    if job is not None and word.viable:
        cluster = put(cluster, job.with_(tie=tie_of(job).with_(viable=word.viable)))
    if job is None or isinstance(word.change, Rejected):
        outcome = Outcome(
            cluster, word.change if isinstance(word.change, Rejected) else Rejected(Refusal.INVALID_JOB_ID)
        )
    else:
        outcome = updates.update(cluster, word.change.with_(target=Target(job.id)))
    refusal = outcome.reply.code if isinstance(outcome.reply, Rejected) else None
    cluster = post.send(outcome.cluster, origin_of(word.job_id), Amended(word.job_id, refusal))
    return Outcome(cluster, effects=outcome.effects)
