"""Another way to place a job whose first place breaks a limit: less of each node, other types of cards, fewer nodes."""

from dataclasses import replace

import msgspec

from flurm.core.places.asks import Ask
from flurm.core.places.caps import Caps
from flurm.core.places.demand import Demand
from flurm.core.places.offers import cpus_of
from flurm.core.policy.limits import Measure, name_of
from flurm.core.policy.tally import Excess
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Allocation
from flurm.core.records.registry import CPU, MEMORY
from flurm.sched.shapes import Shape

_OF_ALL_NODES = Measure.SIZE, Measure.HELD, Measure.MINUTES, Measure.MINUTES_LEFT


def thinned(cluster: Cluster, shape: Shape, excess: Excess, place: Allocation) -> Shape:
    """A shape that asks for less of what the place has too much of; the same one where that is of no help."""
    demand = _within(cluster, shape.demand, excess, place)
    if demand == shape.demand:
        demand = _on_fewer_nodes(demand, excess, len(place.shares))
    if demand == shape.demand:
        return shape
    if demand not in shape.thinner:
        shape.thinner[demand] = replace(shape, demand=demand, thinner={})
    return shape.thinner[demand]


def _within(cluster: Cluster, demand: Demand, excess: Excess, place: Allocation) -> Demand:
    bound, caps = excess.bound, demand.caps or Caps()
    is_of_a_node = bound.limit.measure is Measure.SIZE_ON_A_NODE
    if is_of_a_node and bound.tres == CPU:
        return _with_cpus(cluster, demand, bound.most, place)
    if is_of_a_node and bound.tres == MEMORY:
        return msgspec.structs.replace(demand, caps=caps._replace(memory_mib=bound.most))
    kind, _, named = name_of(cluster.registry, bound.tres).partition("/")
    cap = Ask(*named.partition(":")[::2])
    has_a_choice = cap.type and any(each.name == cap.name and not each.type for each in demand.gres)
    if kind != "gres" or demand.whole_nodes or bound.limit.measure is Measure.LEAST_SIZE:
        return demand
    if not (is_of_a_node or has_a_choice):
        return demand
    is_counted = is_of_a_node or bound.limit.measure in (Measure.SIZE, Measure.HELD)
    room = cap._replace(per_node=max(0, bound.most - int(excess.taken)) if is_counted else 0)
    more = next((each for each in (room, cap) if each not in caps.gres), None)  # several nodes may add up to more
    return demand if more is None else msgspec.structs.replace(demand, caps=caps._replace(gres=(*caps.gres, more)))


def _on_fewer_nodes(demand: Demand, excess: Excess, count: int) -> Demand:
    """Of a job that leaves their number open: as many as the limit has room for, were they alike."""
    if count <= demand.min_nodes or excess.bound.limit.measure not in _OF_ALL_NODES or not excess.asked:
        return demand
    most = max(demand.min_nodes, min(count - 1, int(count * (excess.bound.most - excess.taken) // excess.asked)))
    return msgspec.structs.replace(demand, max_nodes=most, target_nodes=min(demand.target_nodes, most))


def _with_cpus(cluster: Cluster, demand: Demand, most: int, place: Allocation) -> Demand:
    """A limit counts whole cores, where tasks may use fewer of their threads; under CR_CPU it counts those in use."""
    node = cluster.node_at(max(place.shares, key=lambda share: share.held.cpus).node)
    if not demand.counts_threads:
        most = cpus_of(demand, node, most // node.cpus_per_core)
    most = min(demand.ceiling, most - most % demand.unit)
    return msgspec.structs.replace(demand, ceiling=most) if most >= demand.floor else demand
