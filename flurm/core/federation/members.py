"""Federation membership changes and their effect on shared jobs.

When a cluster leaves, running jobs continue and their origin closes its record of them. A pending job stays with its
origin and is cancelled if no viable cluster remains. Pending sibling jobs are always removed, because their state on
other clusters is unknown.
"""

from immutables import Map

from flurm.core.effects import Effect
from flurm.core.federation import origin, outbox, remote_dependencies, sibling_jobs
from flurm.core.federation.outbox import fed_state_of, federation_of
from flurm.core.federation.sync import live_jobs
from flurm.core.jobs import dependents, lifecycle
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.federation import FederationMember, FederationPhase, Membership, cluster_bit, origin_of
from flurm.core.records.federation_messages import SiblingJobEnded
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.tables import put_job


def membership_from_registry(cluster: Cluster) -> Membership | None:
    """Return the cluster's federation membership as defined with sacctmgr, or None if it has none."""
    name = ascii_lower(cluster.settings.cluster_name)
    sites = {site.name: site for site in cluster.registry.federation_of(name) if site.fed_id}
    if name not in sites:
        return None
    members = {site.fed_id: FederationMember(site.name, site.fed_state, site.features) for site in sites.values()}
    return Membership(sites[name].federation, sites[name].fed_id, members)


def apply_membership(cluster: Cluster, after: Membership | None, now_s: int) -> Outcome:
    """Switch to a new federation membership (or None), handling the siblings that join or leave."""
    before, effects = cluster.federation, list[Effect]()
    retained = _retained_members(before, after)
    for sibling in sorted(set(before.siblings) - retained) if before is not None else ():
        cluster, _, new_effects = _remove_sibling(cluster, sibling, now_s)
        effects += new_effects
    for job in (
        () if retained else [candidate for candidate in cluster.jobs.values() if candidate.federation is not None]
    ):
        cluster = put_job(cluster, _unfederate(job))
    cluster = cluster.with_(federation=after, jobs_changed_s=now_s)
    for sibling in sorted(set(after.siblings) - retained) if after is not None else ():
        cluster = remote_dependencies.resend_all(cluster, sibling)
    cluster, dependency_effects = dependents.reevaluate(cluster, sorted(cluster.dependent), now_s)
    return Outcome(cluster, effects=(*effects, *dependency_effects))


def _retained_members(before: Membership | None, after: Membership | None) -> set[int]:
    """Return the ids of unchanged members, or an empty set if this cluster's federation or id changed."""
    if before is None or after is None or (before.name, before.own) != (after.name, after.own):
        return set()
    return {
        cluster_id for cluster_id, member in after.members.items() if before.cluster_id_of(member.name) == cluster_id
    }


def _remove_sibling(cluster: Cluster, sibling: int, now_s: int) -> Outcome:
    """Detach all jobs, remote dependencies and messages from a sibling that leaves the federation."""
    local_id, effects = federation_of(cluster).own, list[Effect]()
    for job in live_jobs(cluster):
        if origin_of(job.id) == local_id:
            cluster, _, new_effects = _remove_sibling_from_job(cluster, job, sibling, now_s)
            effects += new_effects
        elif origin_of(job.id) == sibling and fed_state_of(job).phase is FederationPhase.OFFERED:
            cluster = sibling_jobs.withdraw(cluster, job, now_s)
        elif origin_of(job.id) == sibling:
            cluster = put_job(cluster, _unfederate(job))
    cluster = remote_dependencies.fail_for_sibling(cluster, sibling)
    watches = Map(
        {job_id: watch for job_id, watch in cluster.remote_dependencies.items() if origin_of(job_id) != sibling}
    )
    return Outcome(outbox.remove_channel(cluster.with_(remote_dependencies=watches), sibling), effects=tuple(effects))


def _remove_sibling_from_job(cluster: Cluster, job: Job, sibling: int, now_s: int) -> Outcome:
    """Remove a departing sibling from a local job, ending the job if it ran or could only run there."""
    fed_state, sibling_bit = fed_state_of(job), cluster_bit(sibling)
    if fed_state.is_on_sibling and fed_state.holder == sibling:
        end_message = SiblingJobEnded(job.id, start_s=max(fed_state.since_s, job.queued_s))
        # it may still be running there
        job = job.with_(federation=fed_state.with_(requeue=None), spec=job.spec.with_(requeue=False))
        cluster = origin.handle_ended(cluster, job, sibling, end_message, now_s)
        return Outcome(origin.on_job_changed(cluster, job, cluster.jobs[job.id], now_s))
    job = job.with_(
        federation=fed_state.with_(viable=fed_state.viable & ~sibling_bit, active=fed_state.active & ~sibling_bit)
    )
    if fed_state.viable == sibling_bit and job.is_pending:
        return lifecycle.cancel_pending(cluster, job, now_s)
    return Outcome(put_job(cluster, job))


def _unfederate(job: Job) -> Job:
    """Remove a job's federation state. A finished remote run stays REVOKED and cannot be requeued."""
    if job.state.is_finished and job.flags & JobFlag.REVOKED:
        return job.with_(federation=None, spec=job.spec.with_(requeue=False))
    return job.with_(federation=None, flags=job.flags & ~JobFlag.REVOKED)
