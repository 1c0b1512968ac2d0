"""The entry point to node selection: feasibility checks, selection and revalidation.

It combines `demand` (a job's needs), `free_resources` (what is available) and `packing` (`select_nodes`). Submission
calls `find_infeasibility`, which distinguishes rejections from pending reasons. Applying a plan calls
`is_still_free`.
"""

from typing import NamedTuple

from msgspec.structs import replace

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.select import exclusive_blocks, exclusive_user, features, gres_select, node_names
from flurm.core.select.demand import Demand, demand_of
from flurm.core.select.eligible import eligible_for, eligible_nodes
from flurm.core.select.free_resources import FreeResources, NodeLayout
from flurm.core.select.gres_request import InvalidGresError
from flurm.core.select.known_features import KnownFeatures
from flurm.core.select.oversubscription import SharedCores
from flurm.core.select.packing import fits, fits_when_idle, has_enough_capacity, select_nodes
from flurm.core.select.request import ResourceRequest, resource_request_of

__all__ = [
    "NOT_CONNECTED",
    "TOO_FEW_CPUS",
    "Demand",
    "FreeResources",
    "Infeasibility",
    "NodeLayout",
    "ResourceRequest",
    "are_cores_available",
    "demand_of",
    "eligible_for",
    "eligible_nodes",
    "find_infeasibility",
    "fits",
    "fits_when_idle",
    "infeasibility_of",
    "is_still_free",
    "resource_request_of",
    "select_nodes",
]

TOO_FEW_CPUS = "CPU count per node can not be satisfied"
NOT_CONNECTED = "No switch connects the nodes that the job needs (scontrol show topology)"
NO_BLOCKS = "The nodes or segments that the job needs do not fit the blocks (scontrol show topology)"
NEEDS_RUNTIME = (
    "--container-image needs Podman or Apptainer, which does not work on enough of the suitable nodes; "
    "`flurm doctor` on a node says what it lacks"
)
NEEDS_SUPERVISION = (
    "code snapshots, --fence and --stall-timeout need a current flurmd, and too many of the nodes run slurmd or an "
    "older flurmd"
)


class Infeasibility(NamedTuple):
    """The reason that a request cannot run in a partition as configured, even if it is idle.

    Either the submission is rejected with `refusal`, preceded in sbatch's output by `text`, or the job is accepted and
    waits with `reason` for the partition to change.
    """

    refusal: Refusal | None = None
    reason: Reason | None = None
    text: str | None = None
    too_few_nodes: bool = False
    """Whether the job's maximum node count is below the partition's MinNodes."""


def find_infeasibility(
    cluster: Cluster, request: ResourceRequest, partition: Partition, layout: NodeLayout | None = None
) -> Infeasibility | None:
    """Return why a job could not run in a partition with all its nodes up and idle, or None if it could.

    This follows slurmctld 22.05 with EnforcePartLimits=NO. A job is accepted but stays pending if it exceeds
    MaxMemPerNode (MaxMemPerLimit), the partition's CPUs (PartitionConfig), its nodes or MaxNodes (PartitionNodeLimit),
    or MaxTime (PartitionTimeLimit).

    It is rejected with "Requested node configuration is not available" if no set of nodes can satisfy it: per-node
    CPUs, memory or disk, features, required nodes outside the partition, all nodes excluded, or too few nodes for the
    tasks. Unknown node and feature names have their own errors.
    """
    refusal = features.check(request.features, KnownFeatures(cluster, include_active=True))
    if refusal is not None:
        return Infeasibility(refusal)
    try:
        demand = demand_of(cluster, request, partition)
    except KeyError, node_names.NodeListError:
        return Infeasibility(Refusal.INVALID_NODE_NAME)
    except InvalidGresError as error:
        return Infeasibility(error.refusal)
    problem = infeasibility_of(layout or NodeLayout(cluster), request, demand, partition)
    if problem is not None and problem.reason is Reason.PARTITION_CONFIG:
        return check_system_cpus(cluster, partition, demand.cpus) or problem
    return problem


def check_system_cpus(cluster: Cluster, partition: Partition, cpus: int) -> Infeasibility | None:
    """Reject a job that is too large for a partition only because CPUs are reserved for the system."""
    nodes = cluster.nodes_in(partition.node_mask)
    if cpus <= sum(min(node.cpus, partition.max_cpus_per_node) for node in nodes):
        return Infeasibility(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE)
    return None


def infeasibility_of(
    layout: NodeLayout, request: ResourceRequest, demand: Demand, partition: Partition
) -> Infeasibility | None:
    """Return why a job could not run in an idle partition, or None if it could.

    `demand` is the job's `request` as already resolved for this partition.
    """
    node_mask = partition.node_mask
    if demand.too_much_memory:
        return Infeasibility(reason=Reason.TOO_MUCH_MEMORY)
    max_cpus = partition.max_cpus_per_node
    if demand.cpus > sum(
        (type_mask & node_mask).bit_count()
        * min(node.cpus if demand.overrides_system_cores else node.job_cpus, max_cpus)
        for node, type_mask in layout.node_types
        if type_mask & node_mask
    ):
        return Infeasibility(reason=Reason.PARTITION_CONFIG)
    if request.min_nodes > min(node_mask.bit_count(), partition.max_nodes):
        return Infeasibility(reason=Reason.PARTITION_NODE_LIMIT)
    if request.max_nodes is not None and request.max_nodes < partition.min_nodes:
        return Infeasibility(reason=Reason.PARTITION_NODE_LIMIT, too_few_nodes=True)
    if (request.time_limit_min or 1) > partition.max_time_min:
        return Infeasibility(reason=Reason.PARTITION_TIME_LIMIT)
    if request.max_nodes is not None and partition.max_nodes < request.max_nodes < UNLIMITED:
        return Infeasibility(reason=Reason.PARTITION_NODE_LIMIT)
    if demand.required & demand.excluded:
        return Infeasibility(Refusal.INVALID_NODE_NAME)
    if demand.required & ~node_mask:
        return Infeasibility(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE)
    return _check_segments(demand) or _check_idle_fit(layout, demand, partition)


def _check_segments(demand: Demand) -> Infeasibility | None:
    """Reject a node count that is not a multiple of --segment, and a node list for only some of the segments."""
    if demand.blocks is None or not 0 < (size := demand.blocks.segment_size) < demand.min_nodes:
        return None
    if (demand.min_nodes % size and not demand.node_counts) or 0 < demand.required.bit_count() < demand.min_nodes:
        return Infeasibility(Refusal.REQUESTED_TOPO_CONFIG_UNAVAILABLE)
    return None


def _check_idle_fit(layout: NodeLayout, demand: Demand, partition: Partition) -> Infeasibility | None:
    """Return why no set of a partition's nodes can run a job, or None if one can."""
    node_mask = partition.node_mask
    eligible = eligible_for(layout, demand, partition)
    if not fits_when_idle(demand, layout, eligible):
        if demand.needs_runtime and _fits_with_any_daemon(demand, layout, partition):
            return Infeasibility(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=NEEDS_RUNTIME)
        if demand.needs_supervision and _fits_with_any_daemon(demand, layout, partition):
            return Infeasibility(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=NEEDS_SUPERVISION)
        if demand.blocks and fits_when_idle(replace(demand, blocks=None), layout, eligible):
            return Infeasibility(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=NO_BLOCKS)
        node_types = [node for node, type_mask in layout.node_types if type_mask & node_mask]
        text = NOT_CONNECTED if _spans_islands(demand, layout, eligible) else _unsatisfiable_message(demand, node_types)
        return Infeasibility(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=text)
    return None


def _fits_with_any_daemon(demand: Demand, layout: NodeLayout, partition: Partition) -> bool:
    """Return whether a job would fit the idle partition if any node daemon would do."""
    relaxed = replace(demand, needs_supervision=False, needs_runtime=False)
    return fits_when_idle(relaxed, layout, eligible_for(layout, relaxed, partition))


def _spans_islands(demand: Demand, layout: NodeLayout, eligible: int) -> bool:
    """Return whether there are enough nodes, including required ones, but no switch connects them."""
    connected = (
        eligible & island for island in layout.topology(demand.topology).islands if not demand.required & ~island
    )
    return has_enough_capacity(demand, layout, eligible) and not any(
        has_enough_capacity(demand, layout, mask) for mask in connected
    )


def _unsatisfiable_message(demand: Demand, nodes: list[Node]) -> str | None:
    """Return sbatch's error text if a single requirement rules out every node, else None."""
    max_memory = max((node.real_memory_mib for node in nodes), default=0)
    if demand.sockets or demand.cores_per_socket or demand.threads_per_core:
        shape = (demand.sockets, demand.cores_per_socket, demand.threads_per_core)
        if not any(
            node.sockets >= shape[0] and node.cores_per_socket >= shape[1] and node.threads_per_core >= shape[2]
            for node in nodes
        ):
            return "Socket, core and/or thread specification can not be satisfied"
    if max(demand.min_node_cpus, demand.padded_cpus) > max((node.cpus for node in nodes), default=0):
        return TOO_FEW_CPUS
    if max(demand.memory_per_node_mib, demand.memory_per_cpu_mib, demand.node_memory_mib) > max_memory:
        return "Memory specification can not be satisfied"
    if demand.tmp_disk_mib > max((node.tmp_disk_mib for node in nodes), default=0):
        return "Temporary disk specification can not be satisfied"
    return None


def is_still_free(cluster: Cluster, allocation: Allocation, user_id: int) -> bool:
    """Return whether a planned allocation is still valid: its nodes are up and its resources are free."""
    for share in allocation.shares:
        if share.node >= len(cluster.node_order):
            return False
        node = cluster.node_at(share.node)
        if (
            not node.is_schedulable
            or node.exclusive_job
            or not are_cores_available(cluster, node, allocation, share.cores)
        ):
            return False
        if share.cores >> node.cores or share.held.memory_mib > node.job_memory_mib - node.used.memory_mib:
            return False
        if share.gres and not gres_select.has_all(
            gres_select.available_devices(node.devices, node.unavailable_gres), share.gres
        ):
            return False
        if allocation.whole_nodes and node.used_cores:
            return False
        if not exclusive_user.may_use_node(cluster, node, user_id, exclusive=allocation.owner is not None):
            return False
    return exclusive_blocks.may_start(cluster, allocation)


def are_cores_available(cluster: Cluster, node: Node, allocation: Allocation, cores: int) -> bool:
    """Return whether a node's cores are free or can be oversubscribed by this allocation."""
    taken = node.used_cores & cores
    if not taken or allocation.shared_in is None:
        return not taken
    partition = cluster.partitions.get(allocation.shared_in)
    held = [held.in_use for job_id in node.jobs if (held := cluster.jobs[job_id].allocation) is not None]
    shared = SharedCores(held, node.index)
    return partition is not None and not taken & ~shared.available_to(node.index, partition.name, partition.max_share)
