"""What a job needs of nodes, worked out once from what it wants and a partition.

A `Demand` is the common ground of submission (could this ever run?), of placement (where does it run now?) and of the
planner, which treats jobs of equal demand alike. CPUs are counted in whole cores: a node with two threads per core
gives two CPUs per core, even where the job uses one thread of each.
"""

import msgspec

from flurm.core.places import features, names, oversubscription
from flurm.core.places.asks import Ask, asks_of
from flurm.core.places.caps import Caps
from flurm.core.places.means import cpus_with, least_of
from flurm.core.places.memory import Memory, memory_of, usual_memory
from flurm.core.places.quotas import Quota, quota_of
from flurm.core.places.wanted import (
    DISABLE_BINDING,
    ENFORCE_BINDING,
    Wanted,
    takes_whole_nodes,
    tasks_follow_nodes,
    tasks_listed,
)
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.gres import GPU
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED

SELECTION = (
    "cr_cpu", "cr_socket", "cr_pack_nodes", "cr_one_task_per_core", "cr_core_default_dist_block",
    "enforce_binding_gres",
)  # fmt: skip
"""The words that `Settings.selection` may have."""
OVER_SOCKETS, IN_BLOCKS = 0xF0, 0x20
_OF_THREADS = 0x8000


class Demand(msgspec.Struct, frozen=True):
    """What one job needs in one partition. Equal demands can be placed in the same places."""

    cpus: int = 1
    """CPUs in all, as tasks count them."""
    floor: int = 1
    """CPUs that every node of the allocation must give at least."""
    padded: int = 0
    """CPUs that every node gives though its tasks have fewer. Those beyond count as no tasks, and bring no cards."""
    own_floors: tuple[tuple[int, int], ...] = ()
    """Required nodes that must give more than that, by index, with their CPUs."""
    unit: int = 1
    """CPUs of a task: a node gives multiples of it."""
    ceiling: int = UNLIMITED
    """CPUs that a node may give at most."""
    min_nodes: int = 1
    max_nodes: int = UNLIMITED
    target_nodes: int = 1
    """Nodes to take where there are so many."""
    is_even: bool = False
    """They give equally many CPUs, as far as they have them (--spread-job)."""
    node_counts: tuple[int, ...] = ()
    """Rising: the only numbers of nodes that will do; none: any."""
    memory_per_cpu_mib: int = 0
    memory_per_node_mib: int = 0
    all_memory: bool = False
    node_memory_mib: int = 0
    """In the place of these three where memory is not counted: what its nodes have at least, whoever else uses it."""
    whole_nodes: bool = False
    contiguous: bool = False
    threads: int = UNLIMITED
    """Threads of a core that tasks may use."""
    tasks_per_socket: int = 0
    tmp_disk_mib: int = 0
    sockets: int = 0
    cores_per_socket: int = 0
    threads_per_core: int = 0
    features: str | None = None
    required: int = 0
    excluded: int = 0
    most_switches: int = 0
    """Leaf switches that the nodes may be spread over; 0: any number."""
    most_on_a_core: int = 1
    """Jobs of the partition that may be on one core, where this one is among them."""
    shared_in: str | None = None
    """The partition, where that is more than one."""
    quota: Quota | None = None
    """The limits that it shares with other jobs of the partition."""
    caps: Caps | None = None
    """Those that are its own."""
    least_loaded: bool = False
    """Nodes with the most free CPUs come first."""
    too_much_memory: bool = False
    """More than a node may give by a limit."""
    gres: tuple[Ask, ...] = ()
    likes_near: bool = False
    """It would rather have cores that are near its cards."""
    stays_near: bool = False
    """It takes no others."""
    is_bound: bool = False
    """Nor a card that has none of its cores near (--gres-flags=enforce-binding)."""
    goes_round: bool = False
    """Its cores are from each socket in turn."""
    fills_sockets: bool = False
    """Or from the fullest one that has enough."""
    tasks_apart: bool = False
    """No two tasks are on one core."""
    counts_threads: bool = False
    """It is charged for no more threads of its cores than it asks for."""
    whole_sockets: bool = False
    spared_cores: int = 0
    """Of whole nodes it leaves so many to the system (--core-spec)."""

    @property
    def is_plain(self) -> bool:
        """Whether free cores, memory and devices alone decide what a node gives, and any nodes will do."""
        return not (
            self.whole_nodes
            or self.all_memory
            or self.whole_sockets
            or self.tasks_per_socket
            or self.padded
            or self.required
            or self.contiguous
            or self.least_loaded
        ) and (
            self.floor % self.unit == 0
            and self.floor <= self.ceiling
            and (not self.features or _is_simple(self.features))
        )


def _is_simple(text: str) -> bool:
    """Whether a feature expression has one variant and no counts, so that eligibility says all."""
    ways = features.variants(text)
    return len(ways) == 1 and not ways[0].counts


def demand_of(cluster: Cluster, wanted: Wanted, partition: Partition) -> Demand:
    """The demand of a request in a partition. Raises KeyError or BadNodeList for node lists that name no node, and
    BadGres."""
    if wanted.memory_is_default:
        wanted = wanted._replace(**usual_memory(cluster.settings, wanted, partition))
    words, asks = cluster.settings.selection, _completed(cluster.settings, wanted, partition)
    for ask in asks:
        wanted = _sized_for(wanted, ask, asks)
    if "cr_one_task_per_core" in words and not wanted.ntasks_per_core:
        wanted = wanted._replace(ntasks_per_core=1)
    spared = _spared_cores(cluster, wanted)
    is_by_cards = any(ask.memory_each_mib for ask in asks)
    memory = Memory() if is_by_cards else memory_of(cluster, wanted, partition)
    demand = _of_tasks(cluster, wanted if spared is None else wanted._replace(exclusive=0), partition, memory, asks)
    fills = _fills_sockets(words, wanted)
    likes_near = bool(asks) and not wanted.bit_flags & DISABLE_BINDING
    is_bound = likes_near and bool(wanted.bit_flags & ENFORCE_BINDING or "enforce_binding_gres" in words)
    most_nodes = min([demand.max_nodes, *(min(e.in_all, wanted.num_tasks or e.in_all) for e in asks if e.in_all)])
    quota = demand.quota
    if quota is not None and "cr_cpu" in words and not demand.whole_nodes and demand.padded <= quota.per_node:
        quota = quota._replace(by_threads=True)
    return msgspec.structs.replace(
        demand, quota=quota, gres=asks, likes_near=likes_near, stays_near=is_bound, is_bound=is_bound,
        spared_cores=spared or 0, fills_sockets=fills, goes_round=not fills and (wanted.cpus_per_task or 1) == 1,
        counts_threads="cr_cpu" in words, whole_sockets="cr_socket" in words,
        tasks_apart=wanted.ntasks_per_core == 1 and not wanted.overcommit,
        ceiling=partition.max_cpus_per_node if any(e.is_dealt and e.cpus_each for e in asks) else demand.ceiling,
        max_nodes=most_nodes, target_nodes=min(demand.target_nodes, most_nodes) if asks else demand.target_nodes,
    )  # fmt: skip


def _completed(settings: Settings, wanted: Wanted, partition: Partition) -> tuple[Ask, ...]:
    """Its asks, with the CPUs and the memory that a GPU comes with."""
    found = []
    for ask in asks_of(wanted):
        if ask.per_task and wanted.overcommit:
            ask = ask._replace(per_task=0, in_all=ask.per_task * (wanted.num_tasks or 1))
        if ask.name == GPU:
            usual = 0 if wanted.cpus_per_task else partition.cpus_per_gpu or settings.cpus_per_gpu
            of_tasks = (wanted.ntasks_per_tres or 0) * (wanted.cpus_per_task or 1)
            ask = ask._replace(cpus_each=max(ask.cpus_each or usual, of_tasks))
        found.append(ask if settings.memory_is_consumed else ask._replace(memory_each_mib=0))
    return tuple(found)


def _sized_for(wanted: Wanted, ask: Ask, asks: tuple[Ask, ...]) -> Wanted:
    """The nodes, tasks and CPUs that follow from one of its asks."""
    on_a_node = ask.on_a_node(1, wanted.sockets_per_node or 1)
    if ask.in_all and (ask.per_node or ask.per_socket):
        nodes = -(-ask.in_all // on_a_node)
        wanted = wanted._replace(min_nodes=nodes, max_nodes=nodes)
    if ask.per_task:
        tasks = ask.in_all // ask.per_task or wanted.num_tasks
        each = -(-wanted.min_cpus // tasks) if tasks else 1  # further tasks would want further cards
        cpus = max(wanted.cpus_per_task or 1, cpus_with({e: e.per_task for e in asks}), each)
        wanted = wanted._replace(num_tasks=tasks, cpus_per_task=cpus)
    return wanted._replace(min_cpus_per_node=max(wanted.min_cpus_per_node or 1, _cpus_of_cards(wanted, asks)))


def _cpus_of_cards(wanted: Wanted, asks: tuple[Ask, ...]) -> int:
    """Those that come with the fewest cards that a node gives."""
    return cpus_with(least_of(asks, sockets=wanted.sockets_per_node or 1))


def _spared_cores(cluster: Cluster, wanted: Wanted) -> int | None:
    """None where the job has no say. One that has gets whole nodes, also if it spares none."""
    if wanted.core_spec is None or not cluster.settings.jobs_may_spare_cores:
        return None
    threads = max((each.cpus_per_core for each in cluster.nodes.values()), default=1)
    return -(-(wanted.core_spec ^ _OF_THREADS) // threads) if wanted.core_spec & _OF_THREADS else wanted.core_spec


def _fills_sockets(words: tuple[str, ...], wanted: Wanted) -> bool:
    if "cr_cpu" in words or "cr_socket" in words:
        return True
    asked = (wanted.task_distribution or 0) & OVER_SOCKETS
    return asked == IN_BLOCKS if asked else "cr_core_default_dist_block" in words


def _of_tasks(cluster: Cluster, wanted: Wanted, partition: Partition, memory: Memory, asks: tuple[Ask, ...]) -> Demand:
    unit = max(1, wanted.cpus_per_task or 1) * memory.cpus_for_one
    tasks = None if wanted.overcommit else wanted.num_tasks
    least = max(1, wanted.min_cpus_per_node or 1, unit, memory.least_cpus)
    floor = max(1, _as_tasks(wanted, asks, least, memory) // unit) * unit
    ceiling = UNLIMITED
    if wanted.ntasks_per_node and not wanted.overcommit:
        ceiling = max(floor, wanted.ntasks_per_node * unit)
        floor = ceiling if _fills_its_nodes(wanted, wanted.ntasks_per_node) else floor
    min_nodes = max(1, wanted.min_nodes, partition.min_nodes)
    max_nodes = min(wanted.max_nodes or UNLIMITED, partition.max_nodes)
    target = max(min_nodes, wanted.max_nodes or 0)
    if wanted.spreads is not None:
        target = max(min_nodes, min(tasks or 1, max_nodes)) if wanted.spreads else min_nodes
    if tasks and target > min_nodes and not tasks_follow_nodes(wanted):
        target = max(min_nodes, min(target, tasks))
    required, excluded = _named(cluster, wanted)
    threads = min(wanted.threads_per_core or UNLIMITED, UNLIMITED)
    if wanted.ntasks_per_core and wanted.ntasks_per_core < 0xFFFF and not wanted.overcommit:
        threads = min(threads, max(1, wanted.ntasks_per_core) * unit)
    most_on_a_core = oversubscription.most_on_a_core(wanted, partition) if cluster.machine_version >= 2 else 1
    whole_nodes = takes_whole_nodes(wanted, partition)
    cpus = max(wanted.min_cpus, (tasks or 1) * unit, min_nodes * floor, 1)
    too_large, too_much_memory = _beyond_limit(cluster, wanted, partition, memory, max(floor, least), cpus)
    held = memory if cluster.settings.memory_is_consumed else Memory()
    return Demand(
        cpus=cpus,
        floor=floor,
        padded=least if least > floor else 0,
        own_floors=_own_floors(cluster, wanted, unit, floor) if required else (),
        unit=unit,
        ceiling=min(ceiling, partition.max_cpus_per_node),
        min_nodes=min_nodes,
        max_nodes=max_nodes,
        target_nodes=target,
        is_even=bool(wanted.spreads),
        node_counts=wanted.node_counts,
        memory_per_cpu_mib=held.per_cpu_mib,
        memory_per_node_mib=held.per_node_mib,
        all_memory=held.all_of_node,
        node_memory_mib=0 if held is memory else memory.per_cpu_mib or memory.per_node_mib,
        whole_nodes=whole_nodes,
        contiguous=wanted.contiguous,
        threads=threads,
        tasks_per_socket=0 if wanted.overcommit else (wanted.ntasks_per_socket or 0) * unit,
        tmp_disk_mib=wanted.tmp_disk_mib,
        sockets=wanted.sockets_per_node or 0,
        cores_per_socket=wanted.cores_per_socket or 0,
        threads_per_core=wanted.threads_per_core or 0,
        features=wanted.features or None,
        required=required,
        excluded=excluded | too_large,
        most_on_a_core=most_on_a_core,
        shared_in=partition.name if most_on_a_core > 1 else None,
        quota=None if cluster.machine_version < 2 else quota_of(partition, whole_nodes=whole_nodes),
        least_loaded=partition.least_loaded or cluster.settings.least_loaded,
        too_much_memory=too_much_memory or bool(required & too_large),
    )


def _as_tasks(wanted: Wanted, asks: tuple[Ask, ...], least: int, memory: Memory) -> int:
    """How many of a node's least CPUs may be taken for those of tasks. Where each further task would want a card, a
    core or a socket, only those that come with its cards; but a job that counts no tasks has a core for each of those
    that it has asked for itself."""
    is_tied = wanted.ntasks_per_socket or any(ask.per_task for ask in asks)
    if wanted.overcommit or not (is_tied or 0 < (wanted.ntasks_per_core or 0) < 0xFFFF):
        return least
    if not (is_tied or wanted.num_tasks or wanted.ntasks_per_node) and least > memory.least_cpus:
        return least
    return _cpus_of_cards(wanted, asks)


def _own_floors(cluster: Cluster, wanted: Wanted, unit: int, floor: int) -> tuple[tuple[int, int], ...]:
    listed = () if wanted.overcommit else tasks_listed(wanted).items()
    return tuple((cluster.nodes[name].index, tasks * unit) for name, tasks in listed if tasks * unit > floor)


def _beyond_limit(
    cluster: Cluster, wanted: Wanted, partition: Partition, memory: Memory, floor: int, cpus: int
) -> tuple[int, bool]:
    """The nodes of which it would have more memory than MaxMemPerNode, and whether that is so wherever it runs."""
    if memory.most_mib is None:
        return 0, False
    if cluster.machine_version < 2:
        return 0, memory.all_of_node or memory.is_too_much(floor)
    if not (memory.all_of_node or takes_whole_nodes(wanted, partition)):
        return 0, memory.is_too_much(max(floor, -(-cpus // (wanted.max_nodes or UNLIMITED))))
    nodes = cluster.nodes_in(partition.node_mask)
    large = [node.name for node in nodes if memory.is_too_much_of(node, wanted.threads_per_core)]
    return cluster.mask_of(large), bool(large) and len(nodes) - len(large) < wanted.min_nodes


def _fills_its_nodes(wanted: Wanted, on_each: int) -> bool:
    """Beside a number of tasks that does not come out even, --ntasks-per-node is the most that a node takes."""
    return not wanted.num_tasks or (wanted.num_tasks % on_each == 0 and wanted.num_tasks >= wanted.min_nodes * on_each)


def _named(cluster: Cluster, wanted: Wanted) -> tuple[int, int]:
    """Masks of the nodes that it must have, and must not. Of more than it may have (-w n[1-8] -N2) any will do."""
    required = names.node_mask(cluster, wanted.required_nodes) if wanted.required_nodes else 0
    excluded = names.mask_of_those_left(cluster, wanted.excluded_nodes) if wanted.excluded_nodes else 0
    most = wanted.max_nodes or UNLIMITED
    if required.bit_count() > most and cluster.machine_version >= 2:
        return 0, excluded | (cluster.mask_of(cluster.node_order) ^ required)
    return _lowest(required, most), excluded


def _lowest(mask: int, count: int) -> int:
    """The first nodes of a mask."""
    for _ in range(mask.bit_count() - count):
        mask ^= 1 << mask.bit_length() - 1
    return mask


def features_of(node: Node) -> tuple[str, ...]:
    """The features that count for placement: the active ones where they are known."""
    return node.features if node.active_features is None else node.active_features
