"""Apply the leader's decisions about leases. The timing behind them is in `grants`."""

from flurm.core.commands import CloseLease, CreditFrozenTime, EndLeaseHold, LeaseExpired
from flurm.core.effects import Effect, PromptRenewal
from flurm.core.fencing.leases import find_lease, is_running, revoke
from flurm.core.jobs import lifecycle, suspend_gang
from flurm.core.nodes import registration
from flurm.core.outcome import Outcome
from flurm.core.policy import usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag
from flurm.core.records.tables import put_job, put_node


def handle_expired(cluster: Cluster, command: LeaseExpired) -> Outcome:
    """Treat the nodes that did not renew a lease as failed, for this job alone.

    Their other jobs did not ask for such a short timeout, so the nodes are only marked as not responding.
    """
    if (lease := find_lease(cluster, command.lease_id)) is None or lease.job_id not in cluster.jobs:
        return Outcome(cluster)
    effects: list[Effect] = []
    for name in command.nodes:
        if (node := cluster.nodes.get(name)) is not None and lease.job_id in node.jobs:
            node = node.with_(flags=node.flags | NodeFlag.NO_RESPOND)
            cluster, _, more = registration.lose_node(put_node(cluster, node), lease.job_id, node, command.now_s)
            effects += more
    if not is_running(cluster.jobs[lease.job_id]):
        cluster = revoke(cluster, lease.job_id)
        effects.append(PromptRenewal(lease.nodes))
    return Outcome(cluster.with_(jobs_changed_s=command.now_s, nodes_changed_s=command.now_s), effects=tuple(effects))


def close(cluster: Cluster, command: CloseLease) -> Outcome:
    """Forget a lease that no node holds any more, which allows the job's next run."""
    if (lease := find_lease(cluster, command.lease_id)) is None:
        return Outcome(cluster)
    cluster = cluster.with_(leases=cluster.leases.delete(lease.job_id), jobs_changed_s=command.now_s)
    if (job := cluster.jobs.get(lease.job_id)) is not None and job.is_completing:
        cluster = put_job(cluster, lifecycle.clear_completing_if_done(cluster, job, command.now_s))
    return Outcome(cluster, effects=lifecycle.RESOURCES_FREED)


def credit_frozen_time(cluster: Cluster, command: CreditFrozenTime) -> Outcome:
    """Treat the time for which a run was frozen like a suspension that has just ended."""
    lease, now_s = find_lease(cluster, command.lease_id), command.now_s
    if lease is None or command.frozen_s <= lease.frozen_s:
        return Outcome(cluster)
    cluster = cluster.with_(leases=cluster.leases.set(lease.job_id, lease.with_(frozen_s=command.frozen_s)))
    job = cluster.jobs.get(lease.job_id)
    if job is None or job.state is not JobState.RUNNING:  # The clock of a suspended job has stood still anyway.
        return Outcome(cluster)
    ran_s = job.suspension.ran_s + max(0, now_s - (job.suspension.since_s or job.start_s))
    frozen_s = min(command.frozen_s - lease.frozen_s, ran_s)
    cluster, job = suspend_gang.extend_limits(usage.charge_job(cluster, job, now_s - frozen_s), job, frozen_s)
    job = job.with_(suspension=job.suspension.with_(since_s=now_s, ran_s=ran_s - frozen_s))
    return Outcome(put_job(cluster, job).with_(jobs_changed_s=now_s))


def end_hold(cluster: Cluster, command: EndLeaseHold) -> Outcome:
    """Allow leases again, now that those from before the restore of a backup have expired."""
    return Outcome(cluster.with_(lease_hold_s=0))
