"""Places for all parts of a heterogeneous job at one moment: on nodes of their own where that can be.

The choosiest part is placed first, so that no other takes what only it can use. Where that fails, the largest is. Parts
that would like more nodes than they need come last then, and in the end make do with the fewest.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import reduce
from itertools import product
from operator import or_

from msgspec.structs import replace

from flurm.core.places.placement import Demand, Free
from flurm.core.records.jobs import Allocation
from flurm.sched.shapes import Shape

__all__ = ["places"]


def places(shapes: Sequence[Shape], candidates: Sequence[int], free: Free, at_s: int) -> list[Allocation] | None:
    """One for each shape, out of its candidates; None unless there is one for all."""
    for (turns, demands), is_apart in product(_ways([each.demand for each in shapes], candidates), (True, False)):
        left, used, found = free.copy(), 0, dict[int, Allocation]()
        for n in turns:
            shape = shapes[n]
            other_labels = (each.node_mask for k, each in found.items() if shapes[k].mcs_label != shape.mcs_label)
            closed = reduce(or_, other_labels, used)
            place = shape.fence.place(demands[n], left, candidates[n] & ~closed, at_s, at_s + shape.duration_s)
            if place is None:
                break
            left.take(place)
            found[n], used = place, used | place.node_mask * is_apart
        else:
            return [found[n] for n in sorted(found)]
    return None


def _ways(demands: list[Demand], candidates: Sequence[int]) -> Iterator[tuple[list[int], list[Demand]]]:
    """In which order the parts are placed, and what they ask for."""
    order = sorted(range(len(demands)), key=lambda n: (not demands[n].required, candidates[n].bit_count()))
    by_size = sorted(order, key=lambda n: (not demands[n].required, -demands[n].cpus))
    orders = [order] if by_size == order else [order, by_size]
    yield from ((each, demands) for each in orders)
    if any(wants_more := [each.target_nodes > each.min_nodes for each in demands]):
        yield sorted(order, key=wants_more.__getitem__), demands
        modest = [replace(each, target_nodes=each.min_nodes) for each in demands]
        yield from ((each, modest) for each in orders)
