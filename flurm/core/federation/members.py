"""Clusters that join and leave, as the registry has it, and what becomes of the jobs that they have shared.

What runs goes on, and its origin gives up its record. A job that waits stays with its origin, and is cancelled where
no cluster is left that could run it: a copy never outlives the federation, as nobody knows what else became of the job.
"""

from immutables import Map

from flurm.core.effects import Effect
from flurm.core.federation import awaited, copies, origin, post
from flurm.core.federation.post import federation_of, tie_of
from flurm.core.federation.syncing import live_jobs
from flurm.core.jobs import dependents, lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Job
from flurm.core.records.letters import Ended
from flurm.core.records.tables import put
from flurm.core.records.ties import Member, Membership, Phase, bit, origin_of


def membership(cluster: Cluster) -> Membership | None:
    """What the registry says; None where the cluster is in no federation."""
    name = lowered(cluster.settings.cluster_name)
    sites = {each.name: each for each in cluster.registry.federation_of(name) if each.fed_id}
    if name not in sites:
        return None
    members = {each.fed_id: Member(each.name, each.fed_state, each.features) for each in sites.values()}
    return Membership(sites[name].federation, sites[name].fed_id, members)


def change(cluster: Cluster, now: Membership | None, now_s: int) -> Outcome:
    """The cluster as a member of this federation, or of none."""
    before, effects = cluster.federation, list[Effect]()
    stay = _in_both(before, now)
    for sibling in sorted(set(before.siblings) - stay) if before is not None else ():
        cluster, _, more = _part_from(cluster, sibling, now_s)
        effects += more
    for job in () if stay else [each for each in cluster.jobs.values() if each.tie is not None]:
        cluster = put(cluster, _untied(job))
    cluster = cluster.with_(federation=now, jobs_changed_s=now_s)
    for sibling in sorted(set(now.siblings) - stay) if now is not None else ():
        cluster = awaited.ask_again(cluster, sibling)
    cluster, looked = dependents.look_again(cluster, sorted(cluster.dependent), now_s)
    return Outcome(cluster, effects=(*effects, *looked))


def _in_both(before: Membership | None, now: Membership | None) -> set[int]:
    """The members that stay what they were, this cluster among them; none where it does not."""
    if before is None or now is None or (before.name, before.own) != (now.name, now.own):
        return set()
    return {number for number, each in now.members.items() if before.number_of(each.name) == number}


def _part_from(cluster: Cluster, sibling: int, now_s: int) -> Outcome:
    own, effects = federation_of(cluster).own, list[Effect]()
    for job in live_jobs(cluster):
        if origin_of(job.id) == own:
            cluster, _, more = _without(cluster, job, sibling, now_s)
            effects += more
        elif origin_of(job.id) == sibling and tie_of(job).phase is Phase.OFFERED:
            cluster = copies.withdraw(cluster, job, now_s)
        elif origin_of(job.id) == sibling:
            cluster = put(cluster, _untied(job))
    cluster = awaited.give_up(cluster, sibling)
    watches = Map({job_id: each for job_id, each in cluster.watches.items() if origin_of(job_id) != sibling})
    return Outcome(post.without_line(cluster.with_(watches=watches), sibling), effects=tuple(effects))


def _without(cluster: Cluster, job: Job, sibling: int, now_s: int) -> Outcome:
    """What becomes of a job of this cluster."""
    tie, its = tie_of(job), bit(sibling)
    if tie.is_elsewhere and tie.holder == sibling:
        given_up = Ended(job.id, start_s=max(tie.since_s, job.queued_s))
        job = job.with_(tie=tie.with_(requeue=None), spec=job.spec.with_(requeue=False))  # it may still run there
        cluster = origin.ended(cluster, job, sibling, given_up, now_s)
        return Outcome(origin.follow(cluster, job, cluster.jobs[job.id], now_s))
    job = job.with_(tie=tie.with_(viable=tie.viable & ~its, active=tie.active & ~its))
    if tie.viable == its and job.is_pending:
        return lifecycle.cancel_pending(cluster, job, now_s)
    return Outcome(put(cluster, job))


def _untied(job: Job) -> Job:
    """The record of a run elsewhere stays REVOKED, and never becomes a job again."""
    if job.state.is_finished and job.flags & JobFlag.REVOKED:
        return job.with_(tie=None, spec=job.spec.with_(requeue=False))
    return job.with_(tie=None, flags=job.flags & ~JobFlag.REVOKED)
