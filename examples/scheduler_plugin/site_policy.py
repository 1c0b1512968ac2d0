"""A scheduler plugin that starts jobs in the order of their time limits."""

from flurm.core.records.cluster import Cluster
from flurm.sched.plan import Plan
from flurm.sched.policies import Fifo


class ByTimeLimit(Fifo):
    """A policy that sorts the queue by time limit."""

    def decide(self, cluster: Cluster, order: tuple[int, ...], now_s: int) -> Plan:
        """Sort the pending jobs and pass them to the built-in FIFO scheduler."""
        queue = sorted(order, key=lambda job_id: cluster.jobs[job_id].spec.time_limit_min or 0, reverse=False)
        return super().decide(cluster, tuple(queue), now_s)
