"""How the tasks of a step are dealt to its nodes (srun(1), --distribution): how many each gets, and which.

Nodes get equally many as far as they have room, unless they are to be packed. Block numbers them node by node, cyclic
one in turn, plane as many in turn as a plane has.
An arbitrary distribution is a list of nodes, one for each task.
"""

from collections.abc import Sequence

from flurm.core.places.demand import IN_BLOCKS, OVER_SOCKETS
from flurm.core.records.bits import lowest
from flurm.core.records.steps import StepSpec

CYCLIC, BLOCK, ARBITRARY, PLANE = 1, 2, 3, 4
_HOW, _NO_PACK, _PACK = 0x0F, 0x400000, 0x800000


def way_of(distribution: int) -> int:
    """How tasks are dealt; in blocks where nobody says it."""
    return distribution & _HOW or BLOCK


def counts(tasks: int, rooms: Sequence[int], turn: int = 1) -> list[int]:
    """How many of the tasks each node gets that has room for so many. What is beyond that is spread evenly."""
    found = [1] * len(rooms)
    left = tasks - len(rooms)
    for limits, step in ((rooms, turn), ([tasks] * len(rooms), 1)):
        reach = step
        while left and any(count < limit for count, limit in zip(found, limits, strict=True)):
            for place, count in enumerate(found):
                more = min(left, max(0, min(reach, limits[place]) - count))
                found[place] += more
                left -= more
            reach += step
    return found


def is_packed(spec: StepSpec, *, packs: bool) -> bool:
    """Whether one node is filled before the next; `packs`: as a site with CR_Pack_Nodes has it."""
    return bool(spec.distribution & _PACK or (packs and not spec.distribution & _NO_PACK))


def turn_of(spec: StepSpec, *, packs: bool) -> int:
    """How many a node is counted before the next one is."""
    how = way_of(spec.distribution)
    return 1 if how == BLOCK and not is_packed(spec, packs=packs) else _turn(how, spec.num_tasks, spec.plane_size)


def ids(tasks_on: Sequence[int], how: int, plane_size: int = 0) -> list[list[int]]:
    """The numbers of the tasks on each node, which has so many of them."""
    turn = _turn(how, sum(tasks_on), plane_size)
    found: list[list[int]] = [[] for _ in tasks_on]
    following, total = 0, sum(tasks_on)
    while following < total:
        for place, count in enumerate(tasks_on):
            more = min(turn, count - len(found[place]))
            found[place] += range(following, following + more)
            following += more
    return found


def ids_listed(nodes: Sequence[str], listed: Sequence[str]) -> list[list[int]]:
    """The numbers of the tasks on each node, of which `listed` names one for each task."""
    found: dict[str, list[int]] = {node: [] for node in nodes}
    for task, node in enumerate(listed):
        found[node].append(task)
    return list(found.values())


def _turn(how: int, tasks: int, plane_size: int) -> int:
    """How many tasks a node gets before it is the next one's turn."""
    return {BLOCK: max(1, tasks), PLANE: max(1, plane_size)}.get(how, 1)


def cores_for(count: int, tasks: int, sockets: list[int], distribution: int) -> int:
    """So many of the cores in these masks, each task's from the next socket unless they are wanted in a block."""
    taken, each = 0, count if distribution & OVER_SOCKETS == IN_BLOCKS else -(-count // max(1, tasks))
    for socket in sockets * count:
        taken |= lowest(socket & ~taken, min(each, count - taken.bit_count()))
    return taken
