"""What follows for a node that is in use when its line of the configuration says something else than before, or
when its memory begins to be counted."""

from flurm.core.effects import Effect
from flurm.core.nodes import reboots, registration
from flurm.core.places.asks import valid_asks_of
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import JobSpec, NodeShare
from flurm.core.records.nodes import TAKEN_OUT, Node
from flurm.core.records.resources import Resources
from flurm.core.records.tables import put, put_node

_REASON = "Set in the configuration"


def with_given_state(cluster: Cluster, given: Node, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """The node in the state that its line gives it, where that is news: what an administrator has made of it since the
    line was written stays. Only FUTURE goes with its word; a node that has jobs is drained in its place."""
    node, flags = cluster.nodes[given.name], given.flags & TAKEN_OUT
    before, word = node.given_state, flags.name if flags else given.state.name
    if before == word:
        return cluster, ()
    node, reason, user_id = node.with_(given_state=word), given.reason or _REASON, cluster.settings.slurm_user_id
    if before is None or cluster.machine_version < 2:
        return put_node(cluster, node), ()
    if given.state is NodeState.DOWN:
        return registration.set_down(cluster, reboots.dropped(node), reason, user_id, now_s)
    if given.state is NodeState.FUTURE:
        if not node.jobs:
            return put_node(cluster, reboots.dropped(node).with_(state=NodeState.FUTURE)), ()
        flags = NodeFlag.DRAIN
    elif before == node.state.name == "FUTURE":
        node = node.with_(state=NodeState.UNKNOWN)
    if flags:
        lasting = node.flags & ~NodeFlag.POWER_DRAIN | flags
        node = node.with_(flags=lasting, reason=reason, reason_s=now_s, reason_uid=user_id, resume_s=0)
    return put_node(cluster, node), ()


def with_cores_renumbered(cluster: Cluster, name: str, threads_before: int) -> Cluster:
    """Jobs and steps hold cores. Where a core is now more CPUs or fewer, they get those that their CPUs are part of."""
    node = cluster.nodes[name]
    threads = node.cpus_per_core
    if threads == threads_before or not node.jobs:
        return cluster

    def moved(cores: int) -> int:
        cpus = (core * threads_before + thread for core in bits_of(cores) for thread in range(threads_before))
        return sum({1 << cpu // threads for cpu in cpus})

    for job in map(cluster.jobs.__getitem__, node.jobs):
        if job.allocation is not None:
            shares = (e.with_(cores=moved(e.cores)) if e.node == node.index else e for e in job.allocation.shares)
            cluster = put(cluster, job.with_(allocation=job.allocation.with_(shares=tuple(shares))))
        if (steps := cluster.steps.get(job.id)) is not None:
            running = tuple(
                step.with_(shares=tuple(e.with_(cores=moved(e.cores)) if e.node == name else e for e in step.shares))
                for step in steps.running
            )
            cluster = cluster.with_(steps=cluster.steps.set(job.id, steps.with_(running=running)))
    shared = moved(node.shared_cores)
    cpus = node.used.cpus + shared.bit_count() * threads - node.shared_cores.bit_count() * threads_before
    return put_node(
        cluster, node.with_(used_cores=moved(node.used_cores), shared_cores=shared, used=node.used.with_(cpus=cpus))
    )


def with_memory_counted(cluster: Cluster) -> Cluster:
    """Jobs that have started while memory was not counted hold as much as they have named, be it more than is there:
    their steps ask for it, and no further job is to have it."""
    for job in cluster.active_jobs():
        if job.allocation is None or job.is_completing or job.allocation.held.memory_mib:
            continue
        shares = []
        for share in job.allocation.shares:
            node, more = cluster.node_at(share.node), Resources(memory_mib=_named_mib(job.spec, share))
            cluster = put_node(cluster, node.with_(used=node.used + more))
            shares.append(share.with_(held=share.held + more))
        cluster = put(cluster, job.with_(allocation=job.allocation.with_(shares=tuple(shares))))
    return cluster


def _named_mib(spec: JobSpec, share: NodeShare) -> int:
    of_devices = sum(e.count * ask.memory_each_mib for ask in valid_asks_of(spec) for e in share.gres if ask.matches(e))
    return of_devices or (spec.memory_per_cpu_mib or 0) * share.held.cpus or spec.memory_per_node_mib or 0
