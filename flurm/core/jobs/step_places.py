"""Where in its job a step runs, and what it gets there.

Steps share what their job has: two have a core or memory in common only where one of them wants it so (--overlap). What
there is no room for now may wait; what the job has not at all is refused. Nodes without a step come first.
"""

from typing import NamedTuple

from flurm.core.jobs.acceptance import known_features
from flurm.core.jobs.step_tasks import ARBITRARY, counts, way_of
from flurm.core.places.demand import features_of
from flurm.core.places.features import check, matches
from flurm.core.places.names import BadNodeList, expand
from flurm.core.records.bits import lowest
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.resources import Resources
from flurm.core.records.steps import Step, StepShare, StepSpec

MOST_TASKS = 1_000_000
"""Slurm's own programs stop far below."""


class Room(NamedTuple):
    """What a step may have of a node."""

    node: str
    threads: int
    """Of a core: CPUs that tasks may use."""
    all_threads: int
    cores: int
    """Mask of those that it may have."""
    all_cores: int
    """Mask of those that the job has."""
    memory_mib: int
    all_memory_mib: int
    steps: int
    """How many others are there."""

    def tasks(self, spec: StepSpec) -> int:
        """How many tasks there is room for; with --overcommit one more always is."""
        if spec.whole_nodes and self.cores != self.all_cores:
            return 0
        cpus = self.cores.bit_count() * self.threads
        if spec.memory_per_cpu_mib and not spec.overlap:
            cpus = min(cpus, self.memory_mib // spec.memory_per_cpu_mib)
        if spec.memory_per_node_mib and spec.memory_per_node_mib > self.memory_mib:
            return 0
        if spec.overcommit:
            return min(cpus, spec.num_tasks)
        return min(cpus // cpus_per_task(spec), self.cores.bit_count() * (spec.tasks_per_core or self.threads))

    def tasks_apart(self, spec: StepSpec) -> int:
        """How many tasks there are cores for that no other task has."""
        return min(self.tasks(spec), self.cores.bit_count() // -(-cpus_per_task(spec) // self.threads))


def cpus_per_task(spec: StepSpec) -> int:
    """CPUs that each task is to have."""
    return max(1, spec.cpus // max(1, spec.num_tasks))


class Wish(NamedTuple):
    """What a step wants, with its lists read."""

    spec: StepSpec
    listed: list[str]
    """The nodes that are asked for; with --distribution=arbitrary one for each task."""
    excluded: set[str]


def place(cluster: Cluster, job: Job, running: tuple[Step, ...], spec: StepSpec) -> tuple[StepShare, ...] | Refusal:
    """What a step gets in a job in which others are running: NODES_BUSY where it may get it later, any other refusal
    where it never will."""
    wish = _read(cluster, spec)
    if isinstance(wish, Refusal):
        return wish
    spec, required = wish.spec, set(wish.listed)
    free = [
        room
        for room in _rooms(cluster, job, running, spec)[spec.first_node :]
        if room.node not in wish.excluded and matches(spec.features, features_of(cluster.nodes[room.node]))
    ]
    if not required <= {room.node for room in free} or len(free) < max(spec.min_nodes, 1):
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    if spec.overlap and _has_no_memory(free, required, spec):
        return Refusal.INVALID_TASK_MEMORY
    chosen = _chosen(free, required, spec)
    return _shares(chosen, spec, wish.listed) if chosen else _why_not(free, required, spec)


def kept(spec: StepSpec) -> StepSpec:
    """What is kept of a step that has its place."""
    one_by_one = way_of(spec.distribution) == ARBITRARY
    return spec.with_(required_nodes=spec.required_nodes if one_by_one else None, excluded_nodes=None, features=None)


def _read(cluster: Cluster, spec: StepSpec) -> Wish | Refusal:
    """The wish, or why it makes no sense."""
    try:
        listed, excluded = expand(spec.required_nodes or ""), set(expand(spec.excluded_nodes or ""))
    except BadNodeList:
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    one_by_one = way_of(spec.distribution) == ARBITRARY
    least = len(listed) if one_by_one else len(set(listed))
    if not max(1, least) <= spec.num_tasks <= (least if one_by_one else MOST_TASKS):
        return Refusal.BAD_TASK_COUNT
    if refused := check(spec.features, known_features(cluster)):
        return refused
    if not cluster.settings.memory_is_consumed:
        spec = _without_memory(spec)
    return Wish(spec.with_(overcommit=True) if one_by_one else spec, listed, excluded)


def _why_not(rooms: list[Room], required: set[str], spec: StepSpec) -> Refusal:
    """Why there is no room for a step: others have it, or the job has not so much."""
    emptied = [room._replace(cores=room.all_cores, memory_mib=room.all_memory_mib, steps=0) for room in rooms]
    if _chosen(emptied, required, spec):
        return Refusal.NODES_BUSY
    enough = _chosen(emptied, required, _without_memory(spec))
    return Refusal.INVALID_TASK_MEMORY if enough else Refusal.TOO_MANY_REQUESTED_CPUS


def _without_memory(spec: StepSpec) -> StepSpec:
    return spec.with_(memory_per_node_mib=None, memory_per_cpu_mib=None)


def _rooms(cluster: Cluster, job: Job, running: tuple[Step, ...], spec: StepSpec) -> list[Room]:
    """What each of the job's nodes has for the step, in their order."""
    assert job.allocation is not None
    taken: dict[str, int] = {}
    memory: dict[str, int] = {}
    steps: dict[str, int] = {}
    for step in running:
        for share in step.shares:
            steps[share.node] = steps.get(share.node, 0) + 1
            if not step.spec.overlap:
                taken[share.node] = taken.get(share.node, 0) | share.cores
                memory[share.node] = memory.get(share.node, 0) + kept_memory_mib(step.spec, share)
    rooms = []
    for held in job.allocation.shares:
        node = cluster.node_at(held.node)
        cores = held.cores if spec.overlap else held.cores & ~taken.get(node.name, 0)
        used = 0 if spec.overlap and not spec.memory_per_cpu_mib else memory.get(node.name, 0)
        all_mib, others = held.held.memory_mib, steps.get(node.name, 0)
        threads = min(node.threads_per_core, spec.threads_per_core or node.threads_per_core)
        rooms.append(
            Room(
                node.name, threads, node.threads_per_core, cores, held.cores, all_mib - used, all_mib, others,
            )
        )  # fmt: skip
    return rooms


def kept_memory_mib(spec: StepSpec, share: StepShare) -> int:
    """What a step keeps from others of a node's memory."""
    return share.held.memory_mib if spec.memory_per_node_mib or spec.memory_per_cpu_mib else 0


def _has_no_memory(rooms: list[Room], required: set[str], spec: StepSpec) -> bool:
    """Whether there is nowhere memory for a single CPU: a step that shares CPUs does not wait for that."""
    wanted = [room for room in rooms if not required or room.node in required]
    return bool(spec.memory_per_cpu_mib) and all(room.memory_mib < (spec.memory_per_cpu_mib or 0) for room in wanted)


def _chosen(rooms: list[Room], required: set[str], spec: StepSpec) -> list[Room]:
    """The fewest nodes that have room for all tasks, in the job's order; none where there are none."""
    able = [room for room in rooms if room.tasks(spec)]
    if not required <= {room.node for room in able}:
        return []
    able.sort(key=lambda room: (room.node not in required, room.steps > 0))
    by_size = sorted(able, key=lambda room: (room.node not in required, -room.tasks(spec)))
    fewest = max(1, len(required), min(spec.min_nodes, spec.num_tasks))
    for count in range(fewest, min(max(fewest, spec.max_nodes), spec.num_tasks, len(able)) + 1):
        for order in (able, by_size):
            if spec.overcommit or sum(room.tasks(spec) for room in order[:count]) >= spec.num_tasks:
                chosen = {room.node for room in order[:count]}
                return [room for room in rooms if room.node in chosen]
    return []


def _shares(rooms: list[Room], spec: StepSpec, listed: list[str]) -> tuple[StepShare, ...]:
    how = way_of(spec.distribution)
    if how == ARBITRARY:
        return tuple(_share(room, listed.count(room.node), spec) for room in rooms)
    rooms_for = [(room.tasks_apart(spec), room.tasks(spec)) for room in rooms]
    tasks_on = counts(spec.num_tasks, rooms_for, how, spec.plane_size)
    return tuple(_share(room, tasks, spec) for room, tasks in zip(rooms, tasks_on, strict=True))


def _share(room: Room, tasks: int, spec: StepSpec) -> StepShare:
    """So many tasks of a step on a node: with just the cores that they want, or with all."""
    cores, used = room.cores, room.cores.bit_count() * room.threads
    if not spec.whole_nodes:
        used = min(tasks * cpus_per_task(spec), used)
        cores = lowest(cores, -(-used // room.threads))
    counts_cores = spec.whole_nodes or room.threads < room.all_threads
    cpus = cores.bit_count() * room.all_threads if counts_cores else used
    memory_mib = spec.memory_per_node_mib or (spec.memory_per_cpu_mib or 0) * used or room.all_memory_mib
    return StepShare(room.node, cores, Resources(cpus, memory_mib), tasks)
