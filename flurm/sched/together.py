"""Places for all parts of a heterogeneous job at one moment: on nodes of their own where that can be.

The choosiest part is placed first, so that no other takes what only it can use. Where that fails, the largest is.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

from flurm.core.places.placement import Free
from flurm.core.records.jobs import Allocation
from flurm.sched.shapes import Shape

__all__ = ["places"]


def places(shapes: Sequence[Shape], candidates: Sequence[int], free: Free, at_s: int) -> list[Allocation] | None:
    """One for each shape, out of its candidates; None unless there is one for all."""
    order = sorted(range(len(shapes)), key=lambda n: (not shapes[n].demand.required, candidates[n].bit_count()))
    by_size = sorted(order, key=lambda n: (not shapes[n].demand.required, -shapes[n].demand.cpus))
    for turns, is_apart in product((order,) if by_size == order else (order, by_size), (True, False)):
        left, used, found = free.copy(), 0, {}
        for n in turns:
            shape = shapes[n]
            place = shape.fence.place(shape.demand, left, candidates[n] & ~used, at_s, at_s + shape.duration_s)
            if place is None:
                break
            left.take(place)
            found[n], used = place, used | place.node_mask * is_apart
        else:
            return [found[n] for n in sorted(found)]
    return None
