"""Distribute a step's tasks over its nodes (srun(1), --distribution).

Nodes get equal task counts as far as they have capacity, unless packing is requested. Block distribution numbers tasks
node by node, cyclic round-robin, and plane round-robin in chunks of the plane size. An arbitrary distribution lists one
node for each task.
"""

from collections.abc import Sequence

from flurm.core.records.bits import lowest_bits
from flurm.core.records.steps import StepSpec
from flurm.core.select.demand import SOCKET_DIST_BLOCK, SOCKET_DIST_MASK

CYCLIC, BLOCK, ARBITRARY, PLANE = 1, 2, 3, 4
_METHOD_MASK, _NO_PACK, _PACK = 0x0F, 0x400000, 0x800000


def distribution_method(distribution: int) -> int:
    """Extract the node distribution method from the wire value. The default is BLOCK."""
    return distribution & _METHOD_MASK or BLOCK


def distribute_task_counts(tasks: int, capacities: Sequence[int], chunk_size: int = 1) -> list[int]:
    """Return each node's task count, filling the nodes in chunks. Tasks beyond capacity are spread evenly."""
    assigned = [1] * len(capacities)
    remaining = tasks - len(capacities)
    for limits, step in ((capacities, chunk_size), ([tasks] * len(capacities), 1)):
        level = step
        while remaining and any(count < limit for count, limit in zip(assigned, limits, strict=True)):
            for index, count in enumerate(assigned):
                added = min(remaining, max(0, min(level, limits[index]) - count))
                assigned[index] += added
                remaining -= added
            level += step
    return assigned


def is_packed(spec: StepSpec, *, pack_nodes: bool) -> bool:
    """Return whether each node is filled before the next. `pack_nodes` is the site's CR_Pack_Nodes setting."""
    return bool(spec.distribution & _PACK or (pack_nodes and not spec.distribution & _NO_PACK))


def fill_chunk_size(spec: StepSpec, *, pack_nodes: bool) -> int:
    """Return how many tasks to add to a node per round when computing task counts."""
    method = distribution_method(spec.distribution)
    return (
        1
        if method == BLOCK and not is_packed(spec, pack_nodes=pack_nodes)
        else _chunk_size(method, spec.num_tasks, spec.plane_size)
    )


def assign_task_ids(task_counts: Sequence[int], method: int, plane_size: int = 0) -> list[list[int]]:
    """Return the task ids on each node, given the task counts and the distribution method."""
    chunk_size = _chunk_size(method, sum(task_counts), plane_size)
    task_ids: list[list[int]] = [[] for _ in task_counts]
    next_id, total = 0, sum(task_counts)
    while next_id < total:
        for index, count in enumerate(task_counts):
            added = min(chunk_size, count - len(task_ids[index]))
            task_ids[index] += range(next_id, next_id + added)
            next_id += added
    return task_ids


def assign_arbitrary_task_ids(nodes: Sequence[str], listed: Sequence[str]) -> list[list[int]]:
    """Return the task ids on each node, where `listed` names the node of each task."""
    task_ids: dict[str, list[int]] = {node: [] for node in nodes}
    for task, node in enumerate(listed):
        task_ids[node].append(task)
    return list(task_ids.values())


def _chunk_size(method: int, tasks: int, plane_size: int) -> int:
    """Return how many consecutive tasks a node gets under a distribution method."""
    return {BLOCK: max(1, tasks), PLANE: max(1, plane_size)}.get(method, 1)


def pick_cores(count: int, tasks: int, sockets: list[int], distribution: int) -> int:
    """Return a mask of `count` cores for a step's tasks, from the free core masks of the sockets.

    The tasks cycle over the sockets unless `distribution` requests block.
    """
    taken, per_socket = 0, count if distribution & SOCKET_DIST_MASK == SOCKET_DIST_BLOCK else -(-count // max(1, tasks))
    for socket in sockets * count:
        taken |= lowest_bits(socket & ~taken, min(per_socket, count - taken.bit_count()))
    return taken
