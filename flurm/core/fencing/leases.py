"""The replicated record of a fenced run, and what each of its nodes is entitled to."""

import enum

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import RunLease
from flurm.core.records.jobs import Job


class Entitlement(enum.Enum):
    """The kind of lease that a node may get for a run. It only ever moves down this list."""

    CURRENT = "current"
    ENDING = "ending"
    """The run has ended, and the node is still terminating it."""
    NONE = "none"


def open_lease(cluster: Cluster, job: Job) -> Cluster:
    """Record the lease of a fenced run that is starting."""
    # The time distinguishes runs that have the same number because a backup was restored.
    lease = RunLease(f"{job.id}.{job.restarts}.{job.start_s}", job.id, cluster.settings.fence_lease_s, job.node_names)
    return cluster.with_(leases=cluster.leases.set(job.id, lease))


def revoke(cluster: Cluster, job_id: int) -> Cluster:
    """Have a run that lost a node killed at once, if it is fenced. It may wait for its dead peers until KillWait."""
    lease = cluster.leases.get(job_id)
    return cluster if lease is None else cluster.with_(leases=cluster.leases.set(job_id, lease.with_(is_revoked=True)))


def find_lease(cluster: Cluster, lease_id: str) -> RunLease | None:
    """Return the lease with this ID, or None if it has been closed."""
    lease = cluster.leases.get(int(lease_id.partition(".")[0]))
    return lease if lease is not None and lease.id == lease_id else None


def entitlement_of(cluster: Cluster, lease: RunLease, name: str) -> Entitlement:
    """Return which kind of lease the node `name` may get for a run."""
    job, node = cluster.jobs.get(lease.job_id), cluster.nodes.get(name)
    if lease.is_revoked or job is None or node is None or job.id not in node.jobs:
        return Entitlement.NONE
    return Entitlement.CURRENT if is_running(job) else Entitlement.ENDING


def is_running(job: Job) -> bool:
    """Return whether the job's latest run has not ended."""
    return job.state is JobState.RUNNING or job.state is JobState.SUSPENDED


def hold_after_restore(cluster: Cluster, replaced: Cluster | None) -> Cluster:
    """Withhold all leases in a restored state, because runs that it does not know may still hold theirs."""
    if not (cluster.leases or any(job.spec.fault_tolerance.fence for job in cluster.jobs.values())):
        return cluster
    durations = [
        max(state.lease_hold_s, state.settings.fence_lease_s, *(lease.duration_s for lease in state.leases.values()))
        for state in (cluster, replaced or cluster)
    ]
    return cluster.with_(lease_hold_s=max(durations))
