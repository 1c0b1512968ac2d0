"""Simultaneous node selection for all components of a heterogeneous job, on separate nodes if possible.

The most constrained component is placed first, so that no other takes the only nodes that it can use. If that fails,
the largest goes first. Next, components that take more by default or prefer more nodes than they need go last, and
finally they get only their minimum.
"""

from collections.abc import Iterator, Sequence
from functools import reduce
from itertools import product
from operator import or_

from msgspec.structs import replace

from flurm.core.records.jobs import Allocation
from flurm.core.select.exclusive_blocks import widen
from flurm.core.select.placement import Demand, FreeResources
from flurm.sched.job_shapes import JobShape


def place_components(
    shapes: Sequence[JobShape], candidates: Sequence[int], free: FreeResources, at_s: int
) -> list[Allocation] | None:
    """Allocate `free` resources to all components of a heterogeneous job, for a start at `at_s`.

    `shapes` and `candidates` hold each component's request and mask of allowed nodes. Separate nodes are preferred.
    Return None unless all fit. `free` is not modified.
    """
    demands = [shape.demand for shape in shapes]
    if (allocations := _place(shapes, demands, candidates, free, at_s)) is not None:
        return allocations
    if not any(map(_has_gpu_defaults, demands)):
        return None
    # The defaults of a component that has all GPUs of a node may leave nothing for another that needs the same node.
    if _place(shapes, demands, [shape.eligible for shape in shapes], FreeResources.all_idle(free.layout), at_s):
        return None
    smaller = [replace(item, proportional=item.proportional and item.proportional.without_gpus()) for item in demands]
    return _place(shapes, smaller, candidates, free, at_s)


def _has_gpu_defaults(demand: Demand) -> bool:
    return demand.proportional is not None and bool(demand.proportional.gpu_name)


def _place(
    shapes: Sequence[JobShape], wanted: list[Demand], candidates: Sequence[int], free: FreeResources, at_s: int
) -> list[Allocation] | None:
    """Try each strategy for placing the components with the `wanted` demands."""
    for (order, demands), is_disjoint in product(_placement_strategies(wanted, candidates), (True, False)):
        remaining, used, allocations = free.copy(), 0, dict[int, Allocation]()
        for n in order:
            shape = shapes[n]
            other_labels = (
                other.node_mask for k, other in allocations.items() if shapes[k].mcs_label != shape.mcs_label
            )
            closed = reduce(or_, other_labels, used)
            hierarchies, exclusive_in = free.layout.hierarchies, demands[n].exclusive_in
            for other in allocations.values():
                if exclusive_in or other.exclusive_in:
                    closed |= widen(hierarchies, exclusive_in, widen(hierarchies, other.exclusive_in, other.node_mask))
            allocation = shape.constraints.place(
                demands[n], remaining, candidates[n] & ~closed, at_s, at_s + shape.duration_s
            )
            if allocation is None:
                break
            remaining.take(allocation)
            allocations[n], used = allocation, used | allocation.node_mask * is_disjoint
        else:
            return [allocations[n] for n in sorted(allocations)]
    return None


def _placement_strategies(demands: list[Demand], candidates: Sequence[int]) -> Iterator[tuple[list[int], list[Demand]]]:
    """Yield the (component order, demands) combinations to try when placing a heterogeneous job.

    `candidates` holds each component's mask of allowed nodes.
    """
    order = sorted(range(len(demands)), key=lambda n: (not demands[n].required, candidates[n].bit_count()))
    by_size = sorted(order, key=lambda n: (not demands[n].required, -demands[n].cpus))
    orders = [order] if by_size == order else [order, by_size]
    yield from ((item, demands) for item in orders)
    if (gpus_last := sorted(order, key=lambda n: _has_gpu_defaults(demands[n]))) not in orders:
        yield gpus_last, demands
    if any(wants_more := [item.target_nodes > item.min_nodes for item in demands]):
        yield sorted(order, key=wants_more.__getitem__), demands
        minimal = [replace(item, target_nodes=item.min_nodes) for item in demands]
        yield from ((item, minimal) for item in orders)
