"""Adjust nodes in use when their definition changes or memory becomes a consumable resource."""

from immutables import Map

from flurm.core.commands import Configure
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect
from flurm.core.nodes import reboots, registration
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.jobs import JobSpec, NodeShare
from flurm.core.records.nodes import OUT_OF_SERVICE, Node, Partition
from flurm.core.records.resources import Resources
from flurm.core.records.tables import put_job, put_node
from flurm.core.select.gres_request import valid_gres_requests_of

OLD_DEFAULT_TIME_MIN = 60
"""The default of `default_time_limit` up to release 0.3.0."""
_REASON = "Set in the configuration"


def adopt_newer_fields(cluster: Cluster, command: Configure) -> Cluster:
    """Complete nodes and partitions with the configured fields that an older machine version could not store.

    This also concerns a new cluster, which is first configured under version 1.
    """
    if not (fields := set(command.settings.newer_fields) - set(cluster.settings.newer_fields)):
        return cluster
    return cluster.with_(
        nodes=_copy_fields(fields, command.nodes, cluster.nodes),
        partitions=_copy_fields(fields, command.partitions, cluster.partitions),
    )


def drop_old_default_time(cluster: Cluster, command: Configure) -> Cluster:
    """Once after an upgrade, give the configured DefaultTime to the partitions that still have the old built-in one."""
    if cluster.settings.has_lab_defaults or not command.settings.has_lab_defaults:
        return cluster
    names = {name for name, stored in cluster.partitions.items() if stored.default_time_min == OLD_DEFAULT_TIME_MIN}
    configured = tuple(partition for partition in command.partitions if partition.name in names)
    return cluster.with_(partitions=_copy_fields({"default_time_min"}, configured, cluster.partitions))


def _copy_fields[R: (Node, Partition)](fields: set[str], configured: tuple[R, ...], table: Map[str, R]) -> Map[str, R]:
    for record in configured:
        if record.name in table:
            values = {name: getattr(record, name) for name in record.__struct_fields__ if name in fields}
            table = table.set(record.name, table[record.name].with_(**values))
    return table


def apply_configured_state(cluster: Cluster, configured: Node, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """Apply a node's configured State= if it changed in the configuration. Return the cluster and effects.

    Otherwise, administrators' changes are kept. Only FUTURE is undone by removing it from the definition. A node with
    jobs is drained instead of becoming FUTURE.
    """
    node, flags = cluster.nodes[configured.name], configured.flags & OUT_OF_SERVICE
    before, state_name = node.configured_state, flags.name if flags else configured.state.name
    if before == state_name:
        return cluster, ()
    if before is None:
        return put_node(cluster, node.with_(configured_state=state_name)), ()
    return enter_configured_state(cluster, configured, state_name, now_s)


@versioned
def enter_configured_state(
    cluster: Cluster, configured: Node, state_name: str | None, now_s: int
) -> tuple[Cluster, tuple[Effect, ...]]:
    """Record a node's changed State= and move the node to that state."""
    node, flags = cluster.nodes[configured.name], configured.flags & OUT_OF_SERVICE
    before, node = node.configured_state, node.with_(configured_state=state_name)
    reason, user_id = configured.reason or _REASON, cluster.settings.slurm_user_id
    if configured.state is NodeState.DOWN:
        return registration.set_down(cluster, reboots.without_reboot(node), reason, user_id, now_s)
    if configured.state is NodeState.FUTURE:
        if not node.jobs:
            return put_node(cluster, reboots.without_reboot(node).with_(state=NodeState.FUTURE)), ()
        flags = NodeFlag.DRAIN
    elif before == node.state.name == "FUTURE":
        node = node.with_(state=NodeState.UNKNOWN)
    if flags:
        new_flags = node.flags & ~NodeFlag.POWER_DRAIN | flags
        node = node.with_(flags=new_flags, reason=reason, reason_s=now_s, reason_uid=user_id, resume_s=0)
    return put_node(cluster, node), ()


@versioned
def with_cores_renumbered(cluster: Cluster, name: str, threads_before: int) -> Cluster:
    """Remap the core masks of a node's jobs and steps after its threads per core change, keeping their CPUs."""
    node = cluster.nodes[name]
    threads = node.cpus_per_core
    if threads == threads_before or not node.jobs:
        return cluster

    def remap_cores(cores: int) -> int:
        """Convert an old core mask to the mask of the new cores that contain the same CPUs."""
        cpus = (core * threads_before + thread for core in bit_indexes(cores) for thread in range(threads_before))
        return sum({1 << cpu // threads for cpu in cpus})

    for job in map(cluster.jobs.__getitem__, node.jobs):
        if job.allocation is not None:
            shares = (e.with_(cores=remap_cores(e.cores)) if e.node == node.index else e for e in job.allocation.shares)
            cluster = put_job(cluster, job.with_(allocation=job.allocation.with_(shares=tuple(shares))))
        if (steps := cluster.steps.get(job.id)) is not None:
            running = tuple(
                step.with_(
                    shares=tuple(e.with_(cores=remap_cores(e.cores)) if e.node == name else e for e in step.shares)
                )
                for step in steps.running
            )
            cluster = cluster.with_(steps=cluster.steps.set(job.id, steps.with_(running=running)))
    shared = remap_cores(node.shared_cores)
    cpus = node.used.cpus + shared.bit_count() * threads - node.shared_cores.bit_count() * threads_before
    return put_node(
        cluster,
        node.with_(used_cores=remap_cores(node.used_cores), shared_cores=shared, used=node.used.with_(cpus=cpus)),
    )


@versioned
def allocate_running_memory(cluster: Cluster) -> Cluster:
    """Allocate the requested memory to jobs that started while memory was not a consumable resource.

    This may overcommit a node. Their steps need the memory, and new jobs must not get it.
    """
    for job in cluster.active_jobs():
        if job.allocation is None or job.is_completing or job.allocation.held.memory_mib:
            continue
        shares = []
        for share in job.allocation.shares:
            node, memory = cluster.node_at(share.node), Resources(memory_mib=_requested_memory_mib(job.spec, share))
            cluster = put_node(cluster, node.with_(used=node.used + memory))
            shares.append(share.with_(held=share.held + memory))
        cluster = put_job(cluster, job.with_(allocation=job.allocation.with_(shares=tuple(shares))))
    return cluster


def _requested_memory_mib(spec: JobSpec, share: NodeShare) -> int:
    """Return the memory that a job requested on one node, whether per GPU, per CPU or per node."""
    gres_mib = sum(
        e.count * request.memory_per_gres_mib
        for request in valid_gres_requests_of(spec)
        for e in share.gres
        if request.matches(e)
    )
    return gres_mib or (spec.memory_per_cpu_mib or 0) * share.held.cpus or spec.memory_per_node_mib or 0
