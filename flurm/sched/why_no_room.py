"""For `why`: what the first job of a partition waits for, beside what is idle, and why that does not do."""

from __future__ import annotations

from flurm.core.jobs.defaults import time_limit_of
from flurm.core.places import devices
from flurm.core.places.asks import Ask, BadGres
from flurm.core.places.demand import Demand, demand_of
from flurm.core.places.eligible import eligible_for
from flurm.core.places.free import Layout
from flurm.core.places.means import cpus_with
from flurm.core.places.names import BadNodeList
from flurm.core.places.switching import reaches
from flurm.core.places.tenancy import WITH_ITS_USER
from flurm.core.places.wanted import takes_whole_nodes, wanted_of
from flurm.core.policy import tres
from flurm.core.policy.mcs import label_for_nodes, node_label
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.registry import CPU, MEMORY
from flurm.sched.reserved import Calendar


def no_room(cluster: Cluster, job: Job, partition: Partition, now_s: int) -> str:
    """The sentence without its subject."""
    spec, calendar = job.spec, Calendar(cluster, now_s)
    fence = calendar.fence(spec.reservation, calendar.borrowed_by(spec))
    nodes = [node for node in cluster.nodes_in(partition.node_mask & fence.within) if node.is_schedulable]
    others = fence.met(now_s, now_s + 60 * time_limit_of(job, partition))
    reserved = sum(_idle_cpus(node) for node in nodes if any(each.nodes >> node.index & 1 for each in others))
    there = f"partition {partition.name}, where" if fence.within == -1 else f"reservation {spec.reservation}, where"
    try:
        demand = demand_of(cluster, wanted_of(spec), partition)
    except (KeyError, BadNodeList, BadGres):  # since the pass that gave the reason
        return "requests nodes or resources that the cluster no longer has"
    suited = _suited(cluster, demand, partition, nodes)
    in_all, of_use = sum(map(_idle_cpus, nodes)), sum(map(_idle_cpus, suited))
    notes = [f"{reserved} on reserved nodes"] if reserved else []
    notes += [f"{of_use} on nodes that match the request"] if of_use < in_all else []
    idle = f"{in_all} of {sum(node.job_cpus for node in nodes)} CPUs in service are idle"
    idle += f" ({', '.join(notes)})" if notes else ""
    needs = _how_much(cluster, spec, demand, partition, suited) + _where(spec, partition)
    if label := label_for_nodes(cluster.settings.mcs, spec):
        needs += f", on nodes that are empty or have the MCS label {label}"
    elif any(node_label(cluster, node) for node in suited):
        needs += ", on nodes without an MCS label"
    needs += _how_near(cluster, job, partition, nodes, now_s)
    needs += ", and for resources for its other components at the same time" if job.parts else ""
    return f"is next to start in {there} {idle}, and is waiting for {needs}"


def counted(number: int, noun: str) -> str:
    """Such as `1 node` or `2 nodes`."""
    return f"{number} {noun}{'s' * (number != 1)}"


def _idle_cpus(node: Node) -> int:
    return max(0, node.job_cpus - node.taken_cpus)


def _suited(cluster: Cluster, demand: Demand, partition: Partition, nodes: list[Node]) -> list[Node]:
    """Those of the nodes that the job could get if they were empty."""
    pieces = max(1, demand.cpus // demand.unit, demand.target_nodes, *(ask.in_all for ask in demand.gres))
    names_all = demand.required.bit_count() >= min(demand.max_nodes, pieces)
    mask = demand.required if names_all else eligible_for(Layout(cluster), demand, partition)
    return [node for node in nodes if mask >> node.index & 1]


def _how_much(cluster: Cluster, spec: JobSpec, demand: Demand, partition: Partition, nodes: list[Node]) -> str:
    shape = spec.min_nodes, spec.num_tasks or 1, spec.sockets_per_node or 1
    totals = {ask: ask.total(*shape) for ask in demand.gres}
    least = max(tres.least_cpus(spec), spec.min_nodes * (spec.min_cpus_per_node or 1), cpus_with(totals))
    asked = tres.asked_for(cluster, spec.with_(min_cpus=least), partition.name)
    needs = counted(asked[CPU], "CPU")
    counts_memory = cluster.settings.memory_is_consumed
    if counts_memory and asked[MEMORY]:
        needs += f" and {asked[MEMORY]} MiB of memory{_scarce_memory(spec, asked[CPU], asked[MEMORY], nodes)}"
    elif counts_memory and 0 in (spec.memory_per_node_mib, spec.memory_per_cpu_mib):
        needs += " and all the memory of its nodes"
    elif counts_memory and any(_idle_cpus(each) and 0 < each.job_memory_mib <= each.used.memory_mib for each in nodes):
        needs += " on nodes with free memory"
    for ask, total in totals.items():
        together = max(ask.on_a_node(1), -(-total // max(1, demand.max_nodes)))
        needs = f"{total} gres/{ask.name}{ask.type and ':'}{ask.type} ({_idle_devices(ask, together, nodes)}), {needs}"
    return needs


def _idle_devices(ask: Ask, together: int, nodes: list[Node]) -> str:
    """How many there are, and what keeps the job from them, which needs `together` on one of its nodes."""
    counts = [devices.most(devices.left(node.devices, node.used_gres), ask) for node in nodes]
    usable = [
        min(count, cpus // ask.cpus_each) if ask.cpus_each else count
        for count, cpus in zip(counts, map(_idle_cpus, nodes), strict=True)
        if cpus
    ]
    said = f"{sum(counts)} idle"
    said += (
        f", {sum(usable)} of them on nodes with {'enough ' * (ask.cpus_each > 1)}idle CPUs"
        if sum(usable) < sum(counts)
        else ""
    )
    most = max(usable, default=0)
    return f"{said}, at most {most} on one node" if most < together <= sum(usable) else said


def _scarce_memory(spec: JobSpec, cpus: int, memory_mib: int, nodes: list[Node]) -> str:
    """What is free, if some idle CPUs are of no use to the job for lack of it."""
    rooms = [(idle, max(0, each.job_memory_mib - each.used.memory_mib)) for each in nodes if (idle := _idle_cpus(each))]
    if all(mib >= (spec.memory_per_node_mib or memory_mib * min(idle, cpus) // max(1, cpus)) for idle, mib in rooms):
        return ""
    free_mib = [mib for _, mib in rooms]
    per_node = f", at most {max(free_mib)} MiB on one node" if len(rooms) > 1 else ""
    return f" ({sum(free_mib)} MiB free on nodes with idle CPUs{per_node})"


def _where(spec: JobSpec, partition: Partition) -> str:
    said = f" on {counted(spec.min_nodes, 'node')}" if spec.max_nodes else ""
    said += f" with the features {spec.features}" if spec.features else ""
    said += f", with {spec.cpus_per_task} CPUs per task" if (spec.cpus_per_task or 1) > 1 else ""
    said += f", on {spec.required_nodes}" if spec.required_nodes else ""
    said += f", not on {spec.excluded_nodes}" if spec.excluded_nodes else ""
    if takes_whole_nodes(spec, partition):
        return f"{said}, with exclusive use of its nodes"
    return (
        f"{said}, on nodes not shared with other users"
        if spec.exclusive == WITH_ITS_USER or partition.exclusive_user
        else said
    )


def _how_near(cluster: Cluster, job: Job, partition: Partition, nodes: list[Node], now_s: int) -> str:
    """What the topology asks of a job that takes several of these nodes."""
    spec, switches = job.spec, cluster.settings.switches
    if not switches or (spec.min_nodes == 1 and all(spec.cpus <= node.cpus for node in nodes)):
        return ""
    if switches[0].block_size:
        return ", in as few topology blocks as possible"
    if spec.req_switch and now_s < max(job.eligible_s, job.submit_s) + spec.wait_for_switch_s:
        return f", on at most {spec.req_switch} of the leaf switches (--switches)"
    every = partition.node_mask
    is_split = all(every & ~each.nodes for each in reaches(switches, cluster.node_order))
    return ", on nodes that share a switch (see `scontrol show topology`)" if is_split else ""
