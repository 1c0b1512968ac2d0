"""Where a job may go: could it ever run, is what was planned for it still free, and where does it go now?

The front of three parts: `demand` (what a job needs), `free` (what there is at one moment), `packing` (`place`, which
brings the two together). Whoever submits asks `could_ever_run` or, to tell refusals from reasons to wait, `misfit`;
whoever carries a plan out asks `check_still_free`.
"""

from typing import NamedTuple

from flurm.core.places import devices, features, names, tenancy
from flurm.core.places.asks import BadGres
from flurm.core.places.demand import Demand, demand_of
from flurm.core.places.eligible import eligible_for, eligible_nodes
from flurm.core.places.free import Free, Layout
from flurm.core.places.oversubscription import Shared
from flurm.core.places.packing import are_enough, fits, fits_when_idle, place
from flurm.core.places.wanted import Wanted, wanted_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason, Refusal
from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED

__all__ = [
    "NODES_UNAVAILABLE",
    "NOT_CONNECTED",
    "TOO_FEW_CPUS",
    "Demand",
    "Free",
    "Layout",
    "Misfit",
    "Wanted",
    "check_still_free",
    "could_ever_run",
    "demand_of",
    "eligible_for",
    "eligible_nodes",
    "fits",
    "fits_when_idle",
    "has_room",
    "misfit",
    "misfit_of",
    "place",
    "wanted_of",
]

NODES_UNAVAILABLE = "Nodes required for job are DOWN, DRAINED or reserved for jobs in higher priority partitions"
"""What clients print for a job whose nodes exist but are out of service or spoken for."""
TOO_FEW_CPUS = "CPU count per node can not be satisfied"
NOT_CONNECTED = "No switch connects the nodes that the job needs (scontrol show topology)"


class Misfit(NamedTuple):
    """Why a request cannot run in a partition as it is configured, however idle it is.

    Either it is refused when it is submitted (`refusal`, with what sbatch prints before it in `text`), or it is taken
    and waits with `reason` for the partition to change.
    """

    refusal: Refusal | None = None
    reason: Reason | None = None
    text: str | None = None
    too_few_nodes: bool = False
    """The partition has jobs on more nodes alone."""


def could_ever_run(cluster: Cluster, wanted: Wanted, partition: Partition) -> Refusal | None:
    """The refusal of a submission that the partition can never serve; None where it is taken, if only to wait."""
    found = misfit(cluster, wanted, partition)
    return found.refusal if found is not None else None


def misfit(cluster: Cluster, wanted: Wanted, partition: Partition, layout: Layout | None = None) -> Misfit | None:
    """Whether the job could run in the partition if all its configured nodes were up and idle; None: it could.

    As slurmctld 22.05 with EnforcePartLimits=NO decides. Taken, and pending: more memory than MaxMemPerNode
    (MaxMemPerLimit), more CPUs than the whole partition has (PartitionConfig), more nodes than it has or than its
    MaxNodes (PartitionNodeLimit), a time limit above MaxTime (PartitionTimeLimit). Refused at submission with
    "Requested node configuration is not available": whatever no set of its nodes can give (CPUs, memory or disk of one
    node, features, required nodes outside the partition, all nodes excluded, too few nodes for the tasks). Unknown
    names of nodes and features are refused with their own errors.
    """
    refusal = features.check(wanted.features, _known_features(cluster)) if wanted.features else None
    if refusal is not None:
        return Misfit(refusal)
    try:
        demand = demand_of(cluster, wanted, partition)
    except (KeyError, names.BadNodeList):
        return Misfit(Refusal.INVALID_NODE_NAME)
    except BadGres as bad:
        return Misfit(bad.refusal)
    found = misfit_of(layout or Layout(cluster), wanted, demand, partition)
    if found is not None and found.reason is Reason.PARTITION_CONFIG and cluster.machine_version >= 2:
        nodes = cluster.nodes_in(partition.node_mask)
        if demand.cpus <= sum(min(node.cpus, partition.max_cpus_per_node) for node in nodes):  # with the system's
            return Misfit(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE)
    return found


def misfit_of(layout: Layout, wanted: Wanted, demand: Demand, partition: Partition) -> Misfit | None:
    """`misfit` for a demand that is at hand."""
    within = partition.node_mask
    if demand.too_much_memory:
        return Misfit(reason=Reason.TOO_MUCH_MEMORY)
    most = partition.max_cpus_per_node
    if demand.cpus > sum((alike & within).bit_count() * min(node.job_cpus, most) for node, alike in layout.kinds):
        return Misfit(reason=Reason.PARTITION_CONFIG)
    if wanted.min_nodes > min(within.bit_count(), partition.max_nodes):
        return Misfit(reason=Reason.PARTITION_NODE_LIMIT)
    if wanted.max_nodes is not None and wanted.max_nodes < partition.min_nodes:
        return Misfit(reason=Reason.PARTITION_NODE_LIMIT, too_few_nodes=True)
    if (wanted.time_limit_min or 1) > partition.max_time_min:
        return Misfit(reason=Reason.PARTITION_TIME_LIMIT)
    if wanted.max_nodes is not None and partition.max_nodes < wanted.max_nodes < UNLIMITED:
        return Misfit(reason=Reason.PARTITION_NODE_LIMIT)
    if demand.required & demand.excluded:
        return Misfit(Refusal.INVALID_NODE_NAME)
    if demand.required & ~within:
        return Misfit(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE)
    eligible = eligible_for(layout, demand, partition)
    if not fits_when_idle(demand, layout, eligible):
        kinds = [node for node, alike in layout.kinds if alike & within]
        text = NOT_CONNECTED if _spans_islands(demand, layout, eligible) else _what_no_node_has(demand, kinds)
        return Misfit(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE, text=text)
    return None


def _spans_islands(demand: Demand, layout: Layout, eligible: int) -> bool:
    """Whether there are nodes enough, and those that it names, but not where one switch connects them."""
    near = (eligible & island for island in layout.islands if not demand.required & ~island)
    return are_enough(demand, layout, eligible) and not any(are_enough(demand, layout, each) for each in near)


def _what_no_node_has(demand: Demand, nodes: list[Node]) -> str | None:
    """The sentence that sbatch prints first, where one property alone rules out every node."""
    most_memory = max((node.real_memory_mib for node in nodes), default=0)
    if demand.sockets or demand.cores_per_socket or demand.threads_per_core:
        shape = (demand.sockets, demand.cores_per_socket, demand.threads_per_core)
        if not any(
            node.sockets >= shape[0] and node.cores_per_socket >= shape[1] and node.threads_per_core >= shape[2]
            for node in nodes
        ):
            return "Socket, core and/or thread specification can not be satisfied"
    if max(demand.floor, demand.padded) > max((node.cpus for node in nodes), default=0):
        return TOO_FEW_CPUS
    if max(demand.memory_per_node_mib, demand.memory_per_cpu_mib, demand.node_memory_mib) > most_memory:
        return "Memory specification can not be satisfied"
    if demand.tmp_disk_mib > max((node.tmp_disk_mib for node in nodes), default=0):
        return "Temporary disk specification can not be satisfied"
    return None


def check_still_free(cluster: Cluster, allocation: Allocation, user_id: int) -> bool:
    """Whether an allocation planned earlier can still be handed out: its nodes up, all of it free."""
    for share in allocation.shares:
        if share.node >= len(cluster.node_order):
            return False
        node = cluster.node_at(share.node)
        if not node.is_schedulable or node.exclusive_job or not has_room(cluster, node, allocation, share.cores):
            return False
        if share.cores >> node.cores or share.held.memory_mib > node.job_memory_mib - node.used.memory_mib:
            return False
        if share.gres and not devices.has_all(devices.left(node.devices, node.used_gres), share.gres):
            return False
        if allocation.whole_nodes and node.used_cores:
            return False
        if not tenancy.may_enter(cluster, node, user_id, alone=allocation.owner is not None):
            return False
    return True


def has_room(cluster: Cluster, node: Node, allocation: Allocation, cores: int) -> bool:
    """Whether the cores are free, or in use by jobs that have them in common with this one."""
    taken = node.used_cores & cores
    if not taken or allocation.shared_in is None:
        return not taken
    partition = cluster.partitions.get(allocation.shared_in)
    held = [held.in_use for job_id in node.jobs if (held := cluster.jobs[job_id].allocation) is not None]
    shared = Shared(held, node.index)
    return partition is not None and not taken & ~shared.open_to(node.index, partition.name, partition.max_share)


def _known_features(cluster: Cluster) -> set[str]:
    return {feature for node in cluster.nodes.values() for feature in (*node.features, *(node.active_features or ()))}
