"""Explanations for reason Resources: what a partition's first job needs, and why idle resources fall short."""

from flurm.core.jobs.defaults import time_limit_of
from flurm.core.policy import tres
from flurm.core.policy.mcs import label_for_nodes, node_label
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.registry import CPU, MEMORY
from flurm.core.select import gres_select
from flurm.core.select.demand import Demand, demand_of
from flurm.core.select.eligible import eligible_for
from flurm.core.select.exclusive_blocks import held_blocks
from flurm.core.select.exclusive_user import EXCLUSIVE_USER
from flurm.core.select.feasibility_cache import cached_layout
from flurm.core.select.gres_budget import cpus_for_gres
from flurm.core.select.gres_request import GresRequest, InvalidGresError
from flurm.core.select.node_names import NodeListError
from flurm.core.select.request import resource_request_of, takes_whole_nodes
from flurm.core.select.topologies import as_switches, topology_of
from flurm.core.select.topology_tree import resolve_switches
from flurm.sched.reservations import ReservationCalendar
from flurm.util.terminal_text import pluralize


def describe_resource_shortage(cluster: Cluster, job: Job, partition: Partition, now_s: int) -> str:
    """Describe the resources that a job is waiting for, as a sentence without its subject."""
    spec, calendar = job.spec, ReservationCalendar(cluster, now_s)
    constraints = calendar.constraints_for(spec.reservation, calendar.borrowable_by(spec))
    nodes = [node for node in cluster.nodes_in(partition.node_mask & constraints.allowed_nodes) if node.is_schedulable]
    others = constraints.overlapping(now_s, now_s + 60 * time_limit_of(job, partition))
    reserved = sum(_idle_cpus(node) for node in nodes if any(other.nodes >> node.index & 1 for other in others))
    where = (
        f"partition {partition.name}, where"
        if constraints.allowed_nodes == -1
        else f"reservation {spec.reservation}, where"
    )
    try:
        demand = demand_of(cluster, resource_request_of(spec), partition)
    except KeyError, NodeListError, InvalidGresError:  # The cluster has changed since the cycle.
        return "requests nodes or resources that the cluster no longer has"
    matching = matching_nodes(cluster, demand, partition, nodes)
    idle_total, idle_matching = sum(map(_idle_cpus, nodes)), sum(map(_idle_cpus, matching))
    notes = [f"{reserved} on reserved nodes"] if reserved else []
    notes += [f"{idle_matching} on nodes that match the request"] if idle_matching < idle_total else []
    held = held_blocks(cluster)
    if blocked := sum(_idle_cpus(node) for node in nodes if held >> node.index & 1):
        notes.append(f"{blocked} in blocks that other jobs hold exclusively")
    idle = f"{idle_total} of {sum(node.job_cpus for node in nodes)} CPUs in service are idle"
    idle += f" ({', '.join(notes)})" if notes else ""
    needs = _describe_amounts(cluster, spec, demand, partition, matching) + _describe_node_constraints(spec, partition)
    if label := label_for_nodes(cluster.settings.mcs, spec):
        needs += f", on nodes that are empty or have the MCS label {label}"
    elif any(node_label(cluster, node) for node in matching):
        needs += ", on nodes without an MCS label"
    needs += _describe_segments(demand) or _describe_topology(cluster, job, partition, nodes, now_s)
    needs += ", in blocks without other jobs" if demand.exclusive_in else ""
    needs += ", and for resources for its other components at the same time" if job.het_components else ""
    return f"is next to start in {where} {idle}, and is waiting for {needs}"


def _idle_cpus(node: Node) -> int:
    """Return how many of the CPUs that a node offers to jobs are unoccupied."""
    return max(0, node.job_cpus - node.occupied_cpus)


def matching_nodes(cluster: Cluster, demand: Demand, partition: Partition, nodes: list[Node]) -> list[Node]:
    """Return the nodes that the job could use if they were idle."""
    useful_nodes = max(
        1, demand.cpus // demand.task_cpus, demand.target_nodes, *(request.per_job for request in demand.gres)
    )
    only_required = demand.required.bit_count() >= min(demand.max_nodes, useful_nodes)
    mask = demand.required if only_required else eligible_for(cached_layout(cluster), demand, partition)
    return [node for node in nodes if mask >> node.index & 1]


def _describe_amounts(cluster: Cluster, spec: JobSpec, demand: Demand, partition: Partition, nodes: list[Node]) -> str:
    """Describe the GRES, CPUs and memory that a job needs."""
    shape = spec.min_nodes, spec.num_tasks or 1, spec.sockets_per_node or 1
    totals = {request: request.total(*shape) for request in demand.gres}
    min_cpus = max(tres.requested_cpus(spec), spec.min_nodes * (spec.min_cpus_per_node or 1), cpus_for_gres(totals))
    requested = tres.requested_tres(cluster, spec.with_(min_cpus=min_cpus), partition.name)
    needs = pluralize(requested[CPU], "CPU")
    counts_memory = cluster.settings.memory_is_consumed
    if counts_memory and requested[MEMORY]:
        needs += (
            f" and {requested[MEMORY]} MiB of "
            f"memory{_describe_free_memory(spec, requested[CPU], requested[MEMORY], nodes)}"
        )
    elif counts_memory and 0 in (spec.memory_per_node_mib, spec.memory_per_cpu_mib):
        needs += " and all the memory of its nodes"
    elif demand.proportional and any(_lacks_default_memory(demand, totals, node) for node in nodes):
        needs += " and its share of each node's memory (--mem requests less)"
    elif counts_memory and any(_idle_cpus(node) and 0 < node.job_memory_mib <= node.used.memory_mib for node in nodes):
        needs += " on nodes with free memory"
    for request, total in totals.items():
        per_node = max(request.min_per_node(1), -(-total // max(1, demand.max_nodes)))
        needs = (
            f"{total} gres/{request.name}{request.type and ':'}{request.type} "
            f"({_describe_idle_gres(request, per_node, nodes)}), {needs}"
        )
    return needs


def _lacks_default_memory(demand: Demand, totals: dict[GresRequest, int], node: Node) -> bool:
    """Return whether a node has idle CPUs, but too little free memory for a job's proportional default."""
    defaults, free_mib = demand.proportional, node.job_memory_mib - node.used.memory_mib
    if defaults is None or not _idle_cpus(node) or not node.used.memory_mib:
        return False
    gpus = sum(total for request, total in totals.items() if request.name == defaults.gpu_name)
    return (
        defaults.max_cores(node, free_mib) * node.cpus_per_core * demand.min_nodes < demand.cpus
        or defaults.max_gpus(node, 0, free_mib) * demand.min_nodes < gpus
    )


def _describe_idle_gres(request: GresRequest, per_node: int, nodes: list[Node]) -> str:
    """Describe how many requested devices are idle and why a job that needs `per_node` cannot use them."""
    counts = [gres_select.free_count(node.devices, node.unavailable_gres, node.used_gres, request) for node in nodes]
    unallocated = sum(gres_select.free_count(node.devices, node.used_gres, node.used_gres, request) for node in nodes)
    usable = [
        min(count, cpus // request.cpus_per_gres) if request.cpus_per_gres else count
        for count, cpus in zip(counts, map(_idle_cpus, nodes), strict=True)
        if cpus
    ]
    text = f"{sum(counts)} idle"
    if sum(usable) < sum(counts):
        idle_cpus = "enough idle CPUs" if request.cpus_per_gres > 1 else "idle CPUs"
        text += f", {sum(usable)} of them on nodes with {idle_cpus}"
    largest = max(usable, default=0)
    text += f", at most {largest} on one node" if largest < per_node <= sum(usable) else ""
    occupied = unallocated - sum(counts)
    if not occupied:
        return text
    causes = []
    if any(node.occupied_gpus != node.unreleased_gpus for node in nodes):
        causes.append("processes outside FLURM")
    if any(node.unreleased_gpus for node in nodes):
        causes.append("the memory of an ended job, which the driver has not released")
    return f"{text}; {occupied} occupied by {' or by '.join(causes)}, see `flurm gpus`"


def _describe_free_memory(spec: JobSpec, cpus: int, memory_mib: int, nodes: list[Node]) -> str:
    """Describe the free memory if a lack of it makes some idle CPUs unusable, else return ""."""
    available = [
        (idle, max(0, node.job_memory_mib - node.used.memory_mib)) for node in nodes if (idle := _idle_cpus(node))
    ]
    if all(
        mib >= (spec.memory_per_node_mib or memory_mib * min(idle, cpus) // max(1, cpus)) for idle, mib in available
    ):
        return ""
    free_mib = [mib for _, mib in available]
    per_node = f", at most {max(free_mib)} MiB on one node" if len(available) > 1 else ""
    return f" ({sum(free_mib)} MiB free on nodes with idle CPUs{per_node})"


def _describe_node_constraints(spec: JobSpec, partition: Partition) -> str:
    """Describe a job's node count, feature, node list and exclusivity requirements."""
    text = f" on {pluralize(spec.min_nodes, 'node')}" if spec.max_nodes else ""
    text += f" with the features {spec.features}" if spec.features else ""
    text += f", with {spec.cpus_per_task} CPUs per task" if (spec.cpus_per_task or 1) > 1 else ""
    text += f", on {spec.required_nodes}" if spec.required_nodes else ""
    text += f", not on {spec.excluded_nodes}" if spec.excluded_nodes else ""
    if takes_whole_nodes(spec, partition):
        return f"{text}, with exclusive use of its nodes"
    return (
        f"{text}, on nodes not shared with other users"
        if spec.exclusive == EXCLUSIVE_USER or partition.exclusive_user
        else text
    )


def _describe_segments(demand: Demand) -> str:
    """Describe a job's segments, or return "" if it has no more than one."""
    if (request := demand.blocks) is None or not 0 < request.segment_size < demand.min_nodes:
        return ""
    text = f", in segments of {pluralize(request.segment_size, 'node')} that each lie within a block"
    text += " and share no base block" if request.spreads else ""
    return text + (", all within one larger block" if request.consolidates else "")


def _describe_topology(cluster: Cluster, job: Job, partition: Partition, nodes: list[Node], now_s: int) -> str:
    """Describe the topology constraint on a multi-node job, or return "" if there is none."""
    spec, switches = job.spec, as_switches(topology_of(cluster, partition))
    if not switches or (spec.min_nodes == 1 and all(spec.cpus <= node.cpus for node in nodes)):
        return ""
    if switches[0].block_size:
        return ", in as few topology blocks as possible"
    if spec.req_switch and now_s < max(job.eligible_s, job.submit_s) + spec.wait_for_switch_s:
        return f", on at most {spec.req_switch} of the leaf switches (--switches)"
    all_nodes = partition.node_mask
    is_split = all(all_nodes & ~switch.nodes for switch in resolve_switches(switches, cluster.node_order))
    return ", on nodes that share a switch (see `scontrol show topology`)" if is_split else ""
