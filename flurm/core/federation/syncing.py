"""When a connection is made, each side lists the jobs that it shares with the other, which puts its own right.

A slurmctld needs that: it does not keep what it has to say to a sibling that is away. Any cluster needs it that has
lost state. Nothing here takes a lock back: a job of which its holder knows nothing is cancelled.
"""

from flurm.core.effects import Effect
from flurm.core.federation import awaited, copies, origin, post
from flurm.core.federation.post import federation_of, tie_of
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.letters import Ended, Sighting, Sync
from flurm.core.records.tables import put
from flurm.core.records.ties import Phase, bit, origin_of

MARGIN_S = 10
"""A list says nothing by leaving out a job that is so little older: clocks differ, and it may have been overtaken."""


def live_jobs(cluster: Cluster) -> list[Job]:
    """The federated jobs that wait or hold resources."""
    return [job for job in map(cluster.jobs.__getitem__, sorted((*cluster.pending, *cluster.active))) if job.tie]


def shared_with(cluster: Cluster, sibling: int) -> list[Job]:
    """What a sibling is listed: the jobs of this cluster that it should or may have, and its own that are here or have
    had their last run here."""
    own, found = federation_of(cluster).own, []
    for job in cluster.jobs.values():
        if (tie := job.tie) is None:
            continue
        is_last_run = bool(tie.active) and not tie.requeue
        if origin_of(job.id) == own:
            found += [job] if (tie.active | tie.doubts) & bit(sibling) else []
        elif origin_of(job.id) == sibling and (is_last_run or job.id not in cluster.ended):
            found.append(job)
    return found


def reconcile(cluster: Cluster, sibling: int, sync: Sync, now_s: int) -> Outcome:
    """Take what a sibling lists, and what it leaves out."""
    own, seen, effects = federation_of(cluster).own, {each.job_id: each for each in sync.jobs}, list[Effect]()
    is_up_to_date = not post.waiting(cluster, sibling)
    for job in live_jobs(cluster):
        if origin_of(job.id) == sibling and _is_unwanted(job, seen.get(job.id), sync):
            cluster, _, more = copies.revoked(cluster, job, now_s)
            effects += more
        elif origin_of(job.id) == own and job.id in seen:
            cluster = _as_seen(cluster, job, sibling, seen[job.id], now_s)
        elif origin_of(job.id) == own and tie_of(job).since_s + MARGIN_S < sync.time_s:
            cluster = _lost_by(cluster, job, sibling, now_s, is_up_to_date=is_up_to_date)
    for job in cluster.jobs.values():
        if (tie := job.tie) is not None and tie.doubts & bit(sibling):
            cluster = put(cluster, job.with_(tie=tie.with_(doubts=tie.doubts & ~bit(sibling))))
    return Outcome(awaited.ask_again(cluster, sibling), effects=tuple(effects))


def _is_unwanted(job: Job, seen: Sighting | None, sync: Sync) -> bool:
    if job.submit_s + MARGIN_S >= sync.time_s:
        return False
    return seen is None or seen.state.is_finished or (tie_of(job).phase is Phase.OFFERED and not seen.is_offered)


def _as_seen(cluster: Cluster, job: Job, sibling: int, seen: Sighting, now_s: int) -> Cluster:
    if seen.state is JobState.PENDING or seen.restarts < job.restarts:
        return cluster
    if seen.state.is_finished and not seen.is_completing:
        return origin.ended(cluster, job, sibling, Ended(job.id, seen.state, seen.exit_status, seen.start_s), now_s)
    return origin.started(cluster, job, sibling, seen.start_s)


def _lost_by(cluster: Cluster, job: Job, sibling: int, now_s: int, *, is_up_to_date: bool) -> Cluster:
    """While letters wait for a sibling, its copy may be among them: it gets another only where no one else has one."""
    tie = tie_of(job)
    if tie.is_elsewhere and tie.holder == sibling:
        return origin.ended(cluster, job, sibling, Ended(job.id, start_s=max(tie.since_s, job.queued_s)), now_s)
    lacks = tie.phase is Phase.OFFERED and tie.active & bit(sibling) and not post.is_full(cluster, sibling)
    return (
        origin.offer_anew(cluster, job, sibling) if lacks and (is_up_to_date or tie.active == bit(sibling)) else cluster
    )


def catch_up(cluster: Cluster, sibling: int, now_s: int) -> Cluster:
    """Write what was left unwritten while too many letters waited for a sibling."""
    cluster, own = post.with_line(cluster, sibling, is_behind=False), federation_of(cluster).own
    for job in live_jobs(cluster):
        if origin_of(job.id) == own:
            cluster = origin.follow(cluster, job, job, now_s)
    return awaited.ask_again(cluster, sibling)
