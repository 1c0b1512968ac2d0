"""One node and one demand: how many CPUs the node has for it, and which cores, memory and devices it gives.

Tasks of one CPU go round the sockets, wider ones take the lowest cores; with cards, the cores near these come first.
"""

from collections.abc import Sequence
from itertools import zip_longest
from typing import NamedTuple

from flurm.core.places import devices
from flurm.core.places.demand import Demand
from flurm.core.places.means import Means
from flurm.core.places.quotas import sockets_of
from flurm.core.records.bits import bits_of, lowest
from flurm.core.records.gres import GPU, PARTS, Devices
from flurm.core.records.jobs import NodeShare
from flurm.core.records.nodes import Node
from flurm.core.records.resources import Resources


class Room(NamedTuple):
    """What is free of a node."""

    node: Node
    cores: int
    memory_mib: int
    stock: Devices = ()


def most_cpus(demand: Demand, node: Node) -> int:
    """CPUs that an idle node of this kind can give to the tasks of a job."""
    cores = node.job_cores if demand.quota is None else demand.quota.of(node, node.job_cores)
    return capacity(demand, Room(node, cores, node.job_memory_mib, node.devices))


def capacity(demand: Demand, room: Room) -> int:
    """CPUs that the node can give to the job's tasks; 0 where it cannot give the floor."""
    node, cores, memory, _ = room
    if (demand.whole_nodes and cores != node.job_cores) or (demand.all_memory and memory < node.job_memory_mib):
        return 0
    if demand.memory_per_node_mib > memory or memory <= 0 < node.job_memory_mib:
        return 0
    if demand.whole_nodes and demand.shared_in and _all_of(room.stock, demand) != _all_of(node.devices, demand):
        return 0
    most = demand.ceiling
    cores = _open_cores(demand, room)
    if demand.gres:
        most = min(most, _cpus_with_devices(demand, room))
        counts = [min(e.in_all, devices.most(room.stock, e)) if e.is_dealt else 0 for e in demand.gres]
        if (picked := _picked(demand, room, most, counts) if most >= demand.floor else None) is None:
            return 0
        cores &= sum(_near(node, picked)) or -1 if demand.stays_near else -1
    count = cores.bit_count()
    if demand.memory_per_cpu_mib:
        paid = memory // (demand.memory_per_cpu_mib * min(node.cpus_per_core, demand.threads_per_core or node.cpus))
        if paid < count and demand.whole_nodes:
            return 0
        count = min(count, paid - paid % node.cores_per_socket if demand.whole_sockets else paid)
    if demand.padded and count < _padded_cores(demand, node):
        return 0
    cpus = min(most, cpus_of(demand, node, count))
    cpus -= cpus % demand.unit
    return cpus if cpus >= demand.floor else 0


def share(demand: Demand, room: Room, cpus: int, counts: Sequence[int] = ()) -> NodeShare | None:
    """What the job gets for so many CPUs; `counts` are those dealt to the node for each ask. None: they do not fit."""
    node, free = room.node, _open_cores(demand, room)
    picked = _picked(demand, room, cpus, counts) if demand.gres else ()
    if picked is None:
        return None
    cores = free if demand.whole_nodes else _cores(demand, node, free, cpus, _near(node, picked) if picked else [])
    cpus = max(cpus, demand.padded)
    if demand.whole_nodes or not demand.counts_threads:
        cpus = cores.bit_count() * node.cpus_per_core
    memory = node.job_memory_mib if demand.all_memory else demand.memory_per_node_mib
    if demand.memory_per_cpu_mib:
        memory = demand.memory_per_cpu_mib * min(cpus, cores.bit_count() * demand.threads_per_core or cpus)
    if not (picked or (demand.whole_nodes and room.stock)):
        return NodeShare(node.index, cores, Resources(cpus, memory))
    needed = sum(each.count * ask.memory_each_mib for ask in demand.gres for each in picked if ask.matches(each))
    if demand.whole_nodes:
        picked = _all_of(room.stock, demand)
        each_mib = max((ask.memory_each_mib for ask in demand.gres), default=0)
        needed = max(needed, min(room.memory_mib, each_mib * sum(e.count for e in picked if e.name == GPU)))
    if not cores or (needed or memory) > room.memory_mib:
        return None
    grants = tuple(sorted(each.grant(each.count) for each in picked))
    return NodeShare(node.index, cores, Resources(cpus, needed or memory), grants)


def cpus_of(demand: Demand, node: Node, cores: int) -> int:
    """CPUs that the tasks have of so many cores."""
    threads = min(demand.threads, node.cpus_per_core)
    cpus = cores // -(-demand.unit // threads) * demand.unit if demand.tasks_apart else cores * threads
    return min(cpus, demand.tasks_per_socket * node.sockets) if demand.tasks_per_socket else cpus


def last_cores(node: Node, count: int) -> int:
    """Those that are kept for the system: the highest of each socket in turn, from the last one on."""
    rows = zip_longest(*[bits_of(each)[::-1] for each in sockets_of(node)][::-1])
    return sum([1 << core for row in rows for core in row if core is not None][:count])


def _open_cores(demand: Demand, room: Room) -> int:
    """The free cores that the job may have."""
    node, cores = room.node, room.cores
    if demand.spared_cores:
        cores &= ~last_cores(node, demand.spared_cores)
    if demand.whole_sockets:
        cores &= sum(each for each in sockets_of(node) if not each & node.job_cores & ~room.cores)
    elif demand.tasks_per_socket and not demand.whole_nodes:
        most = max(_cores_for(demand, node, demand.tasks_per_socket), -(-_padded_cores(demand, node) // node.sockets))
        cores = sum(lowest(cores & each, most) for each in sockets_of(node))
    return cores


def _cores_for(demand: Demand, node: Node, cpus: int) -> int:
    threads = min(demand.threads, node.cpus_per_core)
    return -(-cpus // demand.unit) * -(-demand.unit // threads) if demand.tasks_apart else -(-cpus // threads)


def _padded_cores(demand: Demand, node: Node) -> int:
    """A limit on the tasks of a core keeps none of its threads from counting here."""
    return -(-demand.padded // min(demand.threads_per_core or node.cpus_per_core, node.cpus_per_core))


def _cores(demand: Demand, node: Node, free: int, cpus: int, near: list[int]) -> int:
    """The cores for so many CPUs; none where they would have to be near cards, and are not."""
    count = max(_cores_for(demand, node, cpus), _padded_cores(demand, node))
    if near and demand.stays_near:
        if (free & sum(near)).bit_count() < count:
            return 0
        count = max(count, len(near)) if demand.is_bound else count
    if not near and demand.goes_round and node.sockets > 1:
        near = list(sockets_of(node))
    if not near and demand.fills_sockets and node.sockets > 1:
        enough = (each & free for each in sockets_of(node) if (each & free).bit_count() >= count)
        free = min(enough, key=int.bit_count, default=free)
    cores = 0
    if near:
        rows = zip_longest(*(bits_of(each & free) for each in near))
        cores = sum([1 << core for row in rows for core in row if core is not None][:count])
    cores |= lowest(free & ~cores, count - cores.bit_count())
    return free & sum(each for each in sockets_of(node) if each & cores) if demand.whole_sockets else cores


def _near(node: Node, picked: Devices) -> list[int]:
    """The sockets that cards are at."""
    return [socket for socket in sockets_of(node) if any(each.cores & socket for each in picked)]


def _cpus_with_devices(demand: Demand, room: Room) -> int:
    """CPUs of as many tasks as there are devices for."""
    cpus = room.node.cpus
    most = min([cpus, *(ask.per_node // ask.per_task for ask in demand.gres if ask.per_node and ask.per_task)])
    return min(cpus, Means(room.stock, cpus, room.memory_mib).tasks(demand.gres, most, demand.sockets) * demand.unit)


def _picked(demand: Demand, room: Room, cpus: int, counts: Sequence[int]) -> Devices | None:
    """The devices that go with so many CPUs. Who is bound to their cores has them apart, if he needs the cores."""
    node, stock, found = room.node, room.stock, list[Devices | None]()
    sockets = sorted(sockets_of(node), key=lambda each: -(each & room.cores).bit_count())
    if demand.is_bound:
        stock = tuple(each for each in stock if not each.cores or sum(_near(node, (each,))) & room.cores)
    needed = max(_cores_for(demand, node, cpus), _padded_cores(demand, node))
    apart = demand.is_bound and needed > (sockets[0] & room.cores).bit_count()
    for ask, count in zip_longest(demand.gres, counts):
        wanted = count or ask.on_a_node(cpus // demand.unit, demand.sockets)
        found.append(devices.pick(stock, ask, wanted, sockets, apart=apart))
    return None if None in found else tuple(each for some in found for each in some or ())


def _all_of(stock: Devices, demand: Demand) -> Devices:
    """What comes with a whole node: its GPUs, or for who asks for parts of them all those."""
    named = {ask.name for ask in demand.gres}
    spared = {*PARTS, *([] if named.isdisjoint(PARTS) else [GPU])}
    return tuple(each for each in stock if each.name in named or not (each.is_explicit or each.name in spared))
