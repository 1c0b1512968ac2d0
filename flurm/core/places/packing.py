"""Packing: the nodes that a demand gets at one moment.

`place` answers for one moment (`Free`) and one set of candidate nodes, as select/cons_tres of Slurm 22.05 does in the
common cases: nodes of lower weight come first; among nodes of one weight the smallest stretch of neighbours that
suffices is used, so that large stretches stay whole; inside it the fullest node that takes all is preferred, else
nodes are filled in order, leaving every later node its minimum. Required nodes are filled before others. Where the
number of nodes is bounded and filling in order would not do, nodes too small to leave a solution are passed over.
What each node gives then is in `dealing` and `offers`.

Node counts: `-N 2` takes two, `-N 1-3` three where there are three, without -N as few as the CPUs need;
`-N 1,3` takes three or one.
"""

from bisect import bisect_left
from collections.abc import Iterator
from functools import lru_cache
from itertools import accumulate, chain

from msgspec.structs import replace

from flurm.core.places import features
from flurm.core.places.dealing import Capacities
from flurm.core.places.demand import Demand
from flurm.core.places.eligible import feature_masks
from flurm.core.places.free import Free, Layout, mask_of
from flurm.core.places.growing import first_enough
from flurm.core.places.offers import most_cpus
from flurm.core.places.switching import attempts
from flurm.core.records.bits import bits_of, lowest
from flurm.core.records.jobs import Allocation
from flurm.core.records.record import UNLIMITED


def place(demand: Demand, free: Free, candidates: int) -> Allocation | None:
    """The allocation that the demand gets out of these nodes as they are, or None where they do not suffice.

    `candidates` is a mask of eligible nodes (`eligible_for`); nodes outside `free.usable` are left out here. Nothing is
    taken from `free`: that is the caller's `free.take(allocation)`. In a tree of switches see `switching`. Who shares
    cores gets free ones where there are enough, else also those of others that do.
    """
    if demand.node_counts:
        return next(filter(None, (place(each, free, candidates) for each in _by_count(demand))), None)
    quota = demand.quota
    if demand.caps is not None:
        free = demand.caps.of(free, candidates, demand.gres)
    found = _place_apart(demand, free if quota is None else free.left_to(quota, candidates), candidates)
    if found is None and demand.shared_in is not None:
        opened = free.opened_to(demand.shared_in, demand.most_on_a_core)
        found = _place_apart(demand, opened if quota is None else opened.left_to(quota, candidates), candidates)
    if found is None or (quota is None and demand.shared_in is None):
        return found
    return found.with_(
        whole_nodes=found.whole_nodes and demand.shared_in is None,
        shared_in=demand.shared_in,
        counted_in=None if quota is None else quota.partition,
    )


def _by_count(demand: Demand) -> Iterator[Demand]:
    """The demand for each number of nodes that will do: from its target down, then from there up."""
    counts = [count for count in demand.node_counts if demand.min_nodes <= count <= demand.max_nodes]
    within = bisect_left(counts, demand.target_nodes + 1)
    for count in (*reversed(counts[:within]), *counts[within:]):
        yield replace(demand, min_nodes=count, max_nodes=count, target_nodes=count, node_counts=())


def fits(demand: Demand, free: Free, candidates: int) -> bool:
    """Whether `place` finds room. Where any nodes will do, their CPUs are only counted."""
    is_choosy = demand.gres or demand.quota or demand.shared_in or demand.max_nodes < UNLIMITED or not demand.is_plain
    if is_choosy or demand.cpus <= demand.floor or free.layout.switches or free.layout.most_threads > 1:
        return place(demand, free, candidates) is not None
    nodes, capacities = bits_of(_able(demand, free, candidates)), Capacities(demand, free)
    return any(cpus >= demand.cpus for cpus in accumulate(map(capacities.__getitem__, nodes)))


def _place_apart(demand: Demand, free: Free, candidates: int) -> Allocation | None:
    """`place` on the cores that are free here. Lighter nodes go before nearer ones."""
    if not free.layout.switches:
        return _place_in(demand, free, candidates)
    usable = candidates & free.usable & free.with_cores(-(-demand.floor // free.layout.most_threads))
    nodes = demand.min_nodes
    if free.layout.switches[0].block_size:
        largest = max((most_cpus(demand, node) for node, alike in free.layout.kinds if alike & candidates), default=0)
        nodes = max(nodes, -(-demand.cpus // max(1, largest)))
    found, light = _place_below(demand, free, usable, nodes), demand.required
    for group in (each & usable for each in free.layout.by_weight if each & usable):
        light |= group
        if found is None or not found.node_mask & ~light:
            break
        if _able(demand, free, light) and (lighter := _place_below(demand, free, light, nodes)) is not None:
            return lighter
    return found


def _place_below(demand: Demand, free: Free, usable: int, nodes: int) -> Allocation | None:
    """On at least so many `nodes` below one switch."""
    switches = free.layout.switches
    series = attempts(switches, usable, demand.required, nodes, demand.most_switches)
    if demand.least_loaded and not demand.most_switches and not switches[0].block_size:
        series = chain([(usable & max(switches).nodes,)], series)  # the emptiest nodes may be below any leaf
    for masks in series:
        found = first_enough(masks, lambda mask: _place_in(demand, free, mask))
        if found is not None:
            return found
    return None


def _place_in(demand: Demand, free: Free, candidates: int) -> Allocation | None:
    """`place` where all candidates are equally far from each other. For cores near its cards a job takes other nodes,
    but no more and no heavier ones."""
    found = _place_as_is(demand, free, candidates)
    if found is None or not demand.likes_near or demand.stays_near or demand.whole_nodes:
        return found
    near = replace(demand, stays_near=True, max_nodes=len(found.shares))
    alike = sum(group for group in free.layout.by_weight if group & found.node_mask)
    return _place_as_is(near, free, candidates & alike) or found


def _able(demand: Demand, free: Free, candidates: int) -> int:
    """The candidates that may have a share for it; none where it is plain to see that they are too few."""
    most_threads = free.layout.most_threads
    mask = candidates & free.usable & free.with_cores(-(-demand.floor // most_threads))
    if demand.memory_per_node_mib:
        mask &= free.with_memory(demand.memory_per_node_mib)
    elif demand.memory_per_cpu_mib:
        mask &= free.with_memory(demand.memory_per_cpu_mib * demand.floor)
    else:  # who counts for no memory still uses some
        mask &= free.with_memory(1) | free.layout.without_memory
    for ask in demand.gres:
        mask &= free.with_gres(ask, ask.on_a_node(1, demand.sockets))
    if demand.required & ~mask or not demand.min_nodes <= min(mask.bit_count(), demand.max_nodes):
        return 0
    if mask.bit_count() < demand.cpus and free.cores_in(mask) * min(demand.threads, most_threads) < demand.cpus:
        return 0
    return mask


def _place_as_is(demand: Demand, free: Free, candidates: int) -> Allocation | None:
    if not (mask := _able(demand, free, candidates)):
        return None
    capacities = Capacities(demand, free)
    if demand.gres:
        is_single = demand.target_nodes == 1 and demand.is_plain
        if is_single and (index := capacities.snuggest(_lightest(free, mask), demand.cpus)) is not None:
            return capacities.allocation({index: capacities[index]})
    elif demand.is_plain and free.layout.most_threads == 1:
        if demand.cpus <= demand.floor and demand.target_nodes == 1:
            return _place_on_one(demand, free, mask, capacities)
        chosen = _choose(demand, free, {}, mask, capacities)
        return None if chosen is None else capacities.allocation(chosen)
    for variant in features.variants(demand.features):
        chosen = _choose_variant(demand, free, mask, variant, capacities)
        if chosen is not None:
            return capacities.allocation(chosen)
    return None


def fits_when_idle(demand: Demand, layout: Layout, candidates: int) -> bool:
    """Whether `place` would find room on these nodes if nothing ran on them, asked by kinds of nodes if possible."""
    if demand.node_counts:
        return any(fits_when_idle(each, layout, candidates) for each in _by_count(demand))
    variants = features.variants(demand.features)
    if demand.required or demand.contiguous or demand.gres or len(variants) > 1 or variants[0].counts:
        return place(demand, _idle(layout).copy(), candidates) is not None
    return any(are_enough(demand, layout, candidates & island) for island in layout.islands)


def are_enough(demand: Demand, layout: Layout, candidates: int) -> bool:
    """Whether as many of these nodes as it may have give its CPUs, be they connected or not."""
    room, cpus, nodes = demand.max_nodes, demand.cpus, demand.min_nodes
    there = ((node, alike & candidates) for node, alike in layout.kinds)
    sizes = [(most_cpus(demand, node), some.bit_count()) for node, some in there if some]
    for size, count in sorted(sizes, reverse=True):
        if size < demand.floor or room <= 0:
            break
        taken = min(count, room)
        cpus, nodes, room = cpus - taken * size, nodes - taken, room - taken
    return cpus <= 0 and nodes <= 0


@lru_cache(maxsize=2)
def _idle(layout: Layout) -> Free:
    return Free.empty(layout)


def _place_on_one(demand: Demand, free: Free, mask: int, capacities: Capacities) -> Allocation | None:
    """One node that gives all: the fullest of the shortest stretch of the lowest weight."""
    index = capacities.snuggest(_shortest_stretch(_lightest(free, mask)), demand.floor)
    return None if index is None else capacities.allocation({index: demand.floor})


def _lightest(free: Free, mask: int) -> int:
    return next(mask & group for group in free.layout.by_weight if mask & group)


def _shortest_stretch(mask: int) -> int:
    """The first of the shortest runs of set bits."""
    starts = mask & ~(mask << 1)
    if not starts & (starts - 1):
        return mask
    length = 1
    while not (ended := starts & ~(mask >> length)):
        length += 1
    return ((1 << length) - 1) * (ended & -ended)


def _choose_variant(
    demand: Demand, free: Free, mask: int, variant: features.Variant, capacities: Capacities
) -> dict[int, int] | None:
    """Index and capacity of the nodes to use under one variant of the features, in the order to fill them."""
    if demand.required and not variant.counts and _needs_no_others(demand, capacities):
        mask &= demand.required
    if variant.every is not None:
        mask &= features.matching(variant.every, feature_masks(free.layout))
    if demand.required & ~mask or mask.bit_count() < demand.min_nodes:
        return None
    indexes = [index for index in bits_of(mask) if capacities[index]]
    needed, usable = int(demand.required), mask_of(indexes) if variant.counts else 0
    for what, count in variant.counts:
        with_it = usable & features.matching(what, feature_masks(free.layout))
        if with_it.bit_count() < count:
            return None
        needed |= lowest(with_it, count)
    required = set(bits_of(needed))
    if not required.issubset(indexes) or len(indexes) < demand.min_nodes or len(required) > demand.max_nodes:
        return None
    first = {index: capacities[index] for index in sorted(required)}
    others = mask_of(index for index in indexes if index not in required)
    chosen = _choose(demand, free, dict(first), others, capacities)
    if chosen is None or capacities.have_the_devices(chosen):
        return chosen
    for more in capacities.with_the_devices(first, others):
        if chosen := _choose(demand, free, more, others & ~mask_of(more), capacities):
            return chosen
    return None


def _needs_no_others(demand: Demand, capacities: Capacities) -> bool:
    """Whether the nodes that it names have all that it wants."""
    named = {index: capacities[index] for index in bits_of(demand.required)}
    is_enough = len(named) >= demand.target_nodes and _suffices(demand, named)
    return is_enough and not demand.contiguous and capacities.have_the_devices(named)


def _choose(
    demand: Demand, free: Free, first: dict[int, int], others: int, capacities: Capacities
) -> dict[int, int] | None:
    if demand.least_loaded:
        return _emptiest(demand, free, first, others, capacities)
    if demand.contiguous:
        return _neighbours(demand, first, {index: capacities[index] for index in bits_of(others)})
    chosen = _fill(demand, free, dict(first), others, capacities)
    if _suffices(demand, chosen):
        return chosen
    if demand.max_nodes >= UNLIMITED:
        return None
    in_order = [index for group in free.layout.by_weight for index in bits_of(others & group)]
    chosen = _fill_looking_ahead(demand, dict(first), {index: capacities[index] for index in in_order})
    return chosen if _suffices(demand, chosen) else None


def _emptiest(
    demand: Demand, free: Free, chosen: dict[int, int], others: int, capacities: Capacities
) -> dict[int, int] | None:
    """Take nodes by weight, then those with the most free CPUs, until CPUs and nodes suffice."""
    cpus, nodes = demand.cpus - sum(chosen.values()), demand.target_nodes - len(chosen)
    for group in free.layout.by_weight:
        for index in sorted(bits_of(others & group), key=lambda index: -free.core_counts[index]):
            if (cpus <= 0 and nodes <= 0) or len(chosen) >= demand.max_nodes:
                break
            if capacities[index]:
                chosen[index] = capacities[index]
                cpus, nodes = cpus - capacities[index], nodes - 1
    return chosen if _suffices(demand, chosen) else None


def _suffices(demand: Demand, chosen: dict[int, int]) -> bool:
    return demand.min_nodes <= len(chosen) <= demand.max_nodes and sum(chosen.values()) >= demand.cpus


def _fill(demand: Demand, free: Free, chosen: dict[int, int], others: int, capacities: Capacities) -> dict[int, int]:
    """Take nodes by weight, then by the stretch that fits best, until CPUs and nodes suffice or none are left."""
    cpus = demand.cpus - sum(chosen.values())
    nodes = demand.target_nodes - len(chosen)
    for group in free.layout.by_weight:
        for index in _beside(demand.required & group, others & group) if demand.required & group else ():
            if cpus > 0 or nodes > 0:
                chosen[index] = capacities[index]
                cpus, nodes, others = cpus - capacities[index], nodes - 1, others ^ 1 << index
        stretches = _stretches(others & group) if cpus > 0 or nodes > 0 else []
        ranked: list[tuple[int, int, range]] = []
        while stretches and (cpus > 0 or nodes > 0):
            stretch = None
            if not ranked or ranked[-1][0] >= cpus:
                stretch = _smallest_sufficient(stretches, capacities, cpus, nodes)
            if stretch is None:
                if not ranked:
                    ranked = sorted([(sum(map(capacities.__getitem__, run)), -run.start, run) for run in stretches])
                    stretches = [entry[2] for entry in ranked]
                stretch = ranked.pop()[2]
                stretches.pop()
            for index in _in_filling_order(stretch, capacities, cpus, nodes):
                chosen[index] = capacities[index]
                cpus -= capacities[index]
                nodes -= 1
    return chosen


def _beside(required: int, others: int) -> list[int]:
    """The others in the stretch of the first required node: those above it, then those below."""
    first = (required & -required).bit_length() - 1
    run = next(each for each in _stretches(required | others) if first in each)
    return [index for index in (*range(first, run.stop), *range(first, run.start - 1, -1)) if others >> index & 1]


def _stretches(mask: int) -> list[range]:
    """The runs of neighbouring nodes in a mask."""
    found = []
    start = 0
    while mask:
        gap = (mask & -mask).bit_length() - 1
        mask >>= gap
        length = (~mask & (mask + 1)).bit_length() - 1
        start += gap
        found.append(range(start, start + length))
        mask >>= length
        start += length
    return found


def _smallest_sufficient(stretches: list[range], capacities: Capacities, cpus: int, nodes: int) -> range | None:
    """The shortest stretch with enough nodes and CPUs."""
    for stretch in sorted(stretches, key=len):
        if len(stretch) < nodes or len(stretch) * capacities.largest < cpus:
            continue
        left = cpus
        for index in stretch:
            left -= capacities[index]
            if left <= 0:
                return stretch
    return None


def _in_filling_order(stretch: range, capacities: Capacities, cpus: int, nodes: int) -> list[int]:
    """The nodes of a stretch to take: one that gives all that is left as soon as one is enough, else the next."""
    may_be_one = nodes <= 1 and 0 < cpus <= capacities.largest
    if may_be_one and (one := capacities.snuggest((1 << stretch.stop) - (1 << stretch.start), cpus)) is not None:
        return [one]
    taken: list[int] = []
    for index in stretch:
        if cpus <= 0 and nodes <= 0:
            break
        if nodes <= 1 and capacities[index] < cpus <= capacities.largest:
            enough = (other for other in range(index + 1, stretch.stop) if capacities[other] >= cpus)
            index = next(enough, index)
        taken.append(index)
        cpus -= capacities[index]
        nodes -= 1
    return taken


def _fill_looking_ahead(demand: Demand, chosen: dict[int, int], others: dict[int, int]) -> dict[int, int]:
    """The first nodes in order of preference that, with the largest of the later ones, give enough CPUs."""
    later = sorted(others.values())
    target = min(demand.target_nodes, demand.max_nodes, len(chosen) + len(others))
    cpus = demand.cpus - sum(chosen.values())
    for index, cpus_here in others.items():
        room = target - len(chosen)
        if room <= 0:
            break
        del later[bisect_left(later, cpus_here)]
        if cpus_here + sum(later[len(later) - room + 1 :]) * (room > 1) >= cpus and len(later) >= room - 1:
            chosen[index] = cpus_here
            cpus -= cpus_here
    return chosen


def _neighbours(demand: Demand, first: dict[int, int], others: dict[int, int]) -> dict[int, int] | None:
    """The first stretch of neighbours, the shortest before others, that holds all required nodes and suffices."""
    capacities = {**first, **others}
    for run in sorted(_stretches(mask_of(capacities)), key=len):
        if all(index in run for index in first):
            window = _window(demand, run, [capacities[index] for index in run], sorted(first))
            if window is not None:
                return {index: capacities[index] for index in window}
    return None


def _window(demand: Demand, run: range, cpus: list[int], held: list[int]) -> range | None:
    """The first part of a stretch with these `cpus` that suffices, is not too long, and has the `held` nodes."""
    before = [0, *accumulate(cpus)]
    for at, start in enumerate(range(run.start, held[0] + 1) if held else run):
        enough = bisect_left(before, before[at] + demand.cpus, at + 1)
        if enough == len(before) or run.stop - start < demand.min_nodes:
            break
        stop = min(run.stop, max(run.start + enough, start + demand.target_nodes, demand.required.bit_length()))
        if stop - start <= demand.max_nodes and (not held or held[-1] < stop):
            return range(start, stop)
    return None
