"""Where in its job a step runs, and what it gets there.

Steps share what their job has: two have anything in common only where one of them wants it so (--overlap). What
there is no room for now may wait; what the job has not at all is refused. Nodes without a step come first, unless
the step says at which one it begins.
"""

from collections import Counter
from itertools import accumulate
from typing import NamedTuple

from flurm.core.jobs.acceptance import known_features
from flurm.core.jobs.step_tasks import ARBITRARY, cores_for, counts, is_packed, turn_of, way_of
from flurm.core.places import devices
from flurm.core.places.asks import Ask, BadGres, asks_of, counts_in, valid_asks_of
from flurm.core.places.demand import features_of
from flurm.core.places.features import check, which_match
from flurm.core.places.means import Means, deal, least_of, suffice_together
from flurm.core.places.names import BadNodeList, expand
from flurm.core.places.oversubscription import WHOLE_NODES
from flurm.core.places.quotas import sockets_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import GPU, Device, Devices, Grants
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.resources import Resources
from flurm.core.records.steps import Step, StepShare, StepSpec

MOST_TASKS = 1_000_000
"""Slurm's own programs stop far below."""
_ANY_AMOUNT = (1 << 64) - 1
"""What steps may ask for of a resource that is not consumed. It may count bytes, for which 32 bits are too few."""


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
    stock: Devices = ()
    all_stock: Devices = ()
    asks: tuple[Ask, ...] = ()
    sockets: tuple[int, ...] = (-1,)
    all_cpus: int = UNLIMITED
    """What the job is charged for: under CR_CPU not every thread of its cores."""

    @property
    def means(self) -> Means:
        """What it has for devices."""
        return Means(self.stock, self.cores.bit_count() * self.threads, self.memory_mib)

    def most(self, ask: Ask) -> int:
        """How many devices it has for an ask, each with its CPUs and its memory."""
        return self.means.most(ask, least_of(self.asks))

    def tasks(self, spec: StepSpec) -> int:
        """How many tasks there is room for; with --overcommit one more always is."""
        tasks = self._tasks_on_cpus(spec)
        if self.asks:
            tasks = self.means.tasks(self.asks, tasks)
            if spec.ntasks_per_tres:
                tasks = min(tasks, spec.ntasks_per_tres * sum(self.most(ask) for ask in self.asks if ask.name == GPU))
        return tasks if not _takes_all(spec) or self.stock == self.all_stock else 0

    def _tasks_on_cpus(self, spec: StepSpec) -> int:
        if spec.whole_nodes and self.cores != self.all_cores:
            return 0
        cpus = self.cores.bit_count() * self.threads
        if spec.memory_per_cpu_mib and not spec.overlap:
            cpus = min(cpus, self.memory_mib // spec.memory_per_cpu_mib)
        if spec.memory_per_node_mib and spec.memory_per_node_mib > self.memory_mib:
            return 0
        if spec.overcommit:
            return min(cpus, spec.num_tasks)
        on_cores = self.cores.bit_count() * (spec.tasks_per_core or self.threads) // (self.cores_apart(spec) or 1)
        return min(cpus // cpus_per_task(spec), on_cores)

    def cores_apart(self, spec: StepSpec) -> int:
        """The cores that each task has for itself; 0 where tasks may share one."""
        return -(-cpus_per_task(spec) // self.threads) if spec.tasks_per_core == 1 and not spec.overcommit else 0


def cpus_per_task(spec: StepSpec) -> int:
    """CPUs that each task is to have."""
    return max(1, spec.cpus // max(1, spec.num_tasks))


def _takes_all(spec: StepSpec) -> bool:
    """Whether it has all of the job's devices on its nodes: it says nothing of them, not even --gres=none."""
    texts = (spec.tres_per_job, spec.tres_per_node, spec.tres_per_socket, spec.tres_per_task)
    return not spec.ntasks_per_tres and not any("gres" in each or "none" in each.lower() for each in texts if each)


def _asks(job: Job, spec: StepSpec) -> tuple[Ask, ...]:
    """Raises BadGres."""
    sockets = job.spec.sockets_per_node or 1
    return tuple(ask._replace(per_node=ask.per_node or ask.per_socket * sockets, per_socket=0) for ask in asks_of(spec))


def _inherited(job: Job, spec: StepSpec) -> StepSpec:
    """A step that says nothing of devices has as many for a task as its job, if it has no more tasks than that; in a
    job with whole nodes, those that the job has asked for. Raises BadGres."""
    if spec.external:
        return spec
    if not _takes_all(spec):
        return spec.with_(tres_per_task=None) if _contradicts_its_job(job, spec) else spec
    asks, tasks = valid_asks_of(job.spec), job.spec.num_tasks or len(job.node_names) * (job.spec.ntasks_per_node or 1)
    if any(e.per_task for e in asks) and all(e.per_task or e.per_node for e in asks) and spec.num_tasks <= tasks:
        return spec.with_(tres_per_task=job.spec.tres_per_task, tres_per_node=job.spec.tres_per_node)
    if not (job.spec.exclusive == WHOLE_NODES or (job.allocation and job.allocation.whole_nodes)):
        return spec
    if job.spec.tres_per_node:
        return spec.with_(tres_per_node=job.spec.tres_per_node)
    return spec if asks else spec.with_(tres_per_node="none")


def _contradicts_its_job(job: Job, spec: StepSpec) -> bool:
    """Whether its --gres cannot hold beside the job's --gpus-per-task, which srun sends unasked. Raises BadGres."""
    if not (spec.tres_per_node and spec.tres_per_task) or valid_asks_of(spec):
        return False
    return counts_in(spec.tres_per_task) == counts_in(job.spec.tres_per_task)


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
    try:
        spec, required = _inherited(job, wish.spec), set(wish.listed)
        asks = _asks(job, spec)
    except BadGres as bad:
        return bad.refusal
    free = [
        room for room in _rooms(cluster, job, running, spec, asks)[spec.first_node :] if room.node not in wish.excluded
    ]
    if spec.features:
        matches = which_match(spec.features, (features_of(cluster.nodes[room.node]) for room in free))
        free = [room for room, is_match in zip(free, matches, strict=True) if is_match]
    if not required <= {room.node for room in free} or len(free) < max(spec.min_nodes, 1):
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    if spec.overlap and _has_no_memory(free, required, spec):
        return Refusal.INVALID_TASK_MEMORY
    packs = "cr_pack_nodes" in cluster.settings.selection
    are_alike = len({room.all_cores.bit_count() * room.all_threads for room in free}) == 1
    chosen = _chosen(free, required, spec, spreads=not (is_packed(spec, packs=packs) and are_alike))
    turn = turn_of(spec, packs=packs)
    return _shares(chosen, spec, wish.listed, turn) if chosen else _why_not(free, required, spec)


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
    emptied = [
        room._replace(cores=room.all_cores, memory_mib=room.all_memory_mib, steps=0, stock=room.all_stock)
        for room in rooms
    ]
    if _chosen(emptied, required, spec):
        return Refusal.NODES_BUSY
    emptied = [room._replace(asks=()) for room in emptied]
    if _chosen(emptied, required, spec):
        return Refusal.INVALID_GRES
    enough = _chosen(emptied, required, _without_memory(spec))
    return Refusal.INVALID_TASK_MEMORY if enough else Refusal.TOO_MANY_REQUESTED_CPUS


def _without_memory(spec: StepSpec) -> StepSpec:
    return spec.with_(memory_per_node_mib=None, memory_per_cpu_mib=None, mem_per_tres=None)


def _rooms(cluster: Cluster, job: Job, running: tuple[Step, ...], spec: StepSpec, asks: tuple[Ask, ...]) -> list[Room]:
    """What each of the job's nodes has for the step, in their order."""
    assert job.allocation is not None
    taken: dict[str, int] = {}
    memory: dict[str, int] = {}
    steps: dict[str, int] = {}
    granted: dict[str, Grants] = {}
    for step in running:
        for share in step.shares:
            steps[share.node] = steps.get(share.node, 0) + 1
            if not step.spec.overlap:
                taken[share.node] = taken.get(share.node, 0) | share.cores
                memory[share.node] = memory.get(share.node, 0) + kept_memory_mib(step.spec, share)
                granted[share.node] = granted.get(share.node, ()) + share.gres
    rooms, sockets = [], dict[tuple[int, int], tuple[int, ...]]()
    for held in job.allocation.shares:
        node = cluster.node_at(held.node)
        cores = held.cores if spec.overlap else held.cores & ~taken.get(node.name, 0)
        used = 0 if spec.overlap and not spec.memory_per_cpu_mib else memory.get(node.name, 0)
        all_mib, others = held.held.memory_mib, steps.get(node.name, 0)
        threads = min(node.cpus_per_core, spec.threads_per_core or node.cpus_per_core)
        own = tuple(Device(e.name, e.index, e.type, e.count or _ANY_AMOUNT, is_consumed=e.count > 0) for e in held.gres)
        if (build := (node.cores, node.sockets)) not in sockets:
            sockets[build] = tuple(sockets_of(node))
        gone = held.cores & -1 << build[0]  # the job has started when the node had more
        rooms.append(
            Room(
                node.name, threads, node.cpus_per_core, cores, held.cores, all_mib - used, all_mib, others,
                own if spec.overlap or not own else devices.left(own, granted.get(node.name, ())), own,
                asks, (*sockets[build], gone) if gone else sockets[build], held.held.cpus,
            )
        )  # fmt: skip
    return rooms


def kept_memory_mib(spec: StepSpec, share: StepShare) -> int:
    """What a step keeps from others of a node's memory."""
    return share.held.memory_mib if spec.memory_per_node_mib or spec.memory_per_cpu_mib or spec.mem_per_tres else 0


def _has_no_memory(rooms: list[Room], required: set[str], spec: StepSpec) -> bool:
    """Whether there is nowhere memory for a single CPU: a step that shares CPUs does not wait for that."""
    wanted = [room for room in rooms if not required or room.node in required]
    return bool(spec.memory_per_cpu_mib) and all(room.memory_mib < (spec.memory_per_cpu_mib or 0) for room in wanted)


def _chosen(rooms: list[Room], required: set[str], spec: StepSpec, *, spreads: bool = True) -> list[Room]:
    """As many idle nodes as it may have, and as few others as make room for all tasks, in the job's order. As in Slurm,
    a step that is packed on nodes of one size `spreads` over none that it does not need."""
    tasks = {room.node: room.tasks(spec) for room in rooms if room.cores}
    able = [room for room in rooms if tasks.get(room.node)]
    if not required <= {room.node for room in able}:
        return []
    able.sort(key=lambda room: (room.node not in required, spec.first_node is None and room.steps > 0))
    by_size = sorted(able, key=lambda room: (room.node not in required, -tasks[room.node]))
    by_devices = sorted(able, key=lambda room: (room.node not in required, -sum(map(room.most, room.asks))))
    fewest = max(1, len(required), min(spec.min_nodes, spec.num_tasks))
    most = min(max(fewest, spec.max_nodes), spec.num_tasks, len(able))
    idle = sum(not room.steps for room in able) if spec.first_node is None else len(able)
    useful = min([most, idle, *(e.in_all for e in rooms[0].asks if e.is_dealt)])
    orders = [(order, _suffice(order[:most], spec)) for order in (able, by_size, by_devices)]
    for count in range(max(fewest, useful) if spreads else fewest, most + 1):
        for order, suffice in orders:
            if suffice[count - 1]:
                chosen = {room.node for room in order[:count]}
                found = [room for room in rooms if room.node in chosen]
                if suffice_together((room.means for room in found), least_of(found[0].asks)):
                    return found
    return []


def _suffice(rooms: list[Room], spec: StepSpec) -> list[bool]:
    """Whether the first of them has room for the step, whether the first two have, and so on."""
    found = [spec.overcommit or tasks >= spec.num_tasks for tasks in accumulate(room.tasks(spec) for room in rooms)]
    for ask in rooms[0].asks if rooms else ():
        for at, there in enumerate(accumulate(room.most(ask) - room.most(ask) % (ask.per_task or 1) for room in rooms)):
            found[at] &= there >= ask.total(at + 1, spec.num_tasks)
    return found


def _shares(rooms: list[Room], spec: StepSpec, listed: list[str], turn: int) -> tuple[StepShare, ...] | Refusal:
    how = way_of(spec.distribution)
    if how == ARBITRARY:
        named = Counter(listed)
        tasks_on = [named[room.node] for room in rooms]
    else:
        tasks_on = counts(spec.num_tasks, [room.tasks(spec) for room in rooms], turn)
    picked = [room.stock if _takes_all(spec) else () for room in rooms]
    asks = rooms[0].asks
    dealt = deal([room.means for room in rooms], [least_of(asks, tasks) for tasks in tasks_on]) if asks else []
    for ask in asks:
        if ask.is_dealt and sum(own[ask] for own in dealt) < ask.in_all:
            return Refusal.INVALID_GRES
        for at, room in enumerate(rooms):
            if (more := devices.pick(room.stock, ask, dealt[at][ask], ())) is None:
                return Refusal.INVALID_GRES
            picked[at] += more
    return tuple(_share(*each, spec) for each in zip(rooms, tasks_on, picked, strict=True))


def _share(room: Room, tasks: int, picked: Devices, spec: StepSpec) -> StepShare:
    """So many tasks of a step on a node: with just the cores that they want, or with all."""
    cores, used = room.cores, room.cores.bit_count() * room.threads
    if not spec.whole_nodes:
        used = min(max(tasks * cpus_per_task(spec), _coming_with(picked, spec.cpus_per_tres)), used)
        count = max(-(-used // room.threads), tasks * room.cores_apart(spec))
        cores = cores_for(count, tasks, [cores & e for e in room.sockets], spec.distribution)
    counts_cores = spec.whole_nodes or room.threads < room.all_threads or room.cores_apart(spec)
    cpus = min(cores.bit_count() * room.all_threads if counts_cores else used, room.all_cpus)
    memory_mib = spec.memory_per_node_mib or _memory_of_cpus(room, cores, used, spec) or room.all_memory_mib
    memory_mib = min(_coming_with(picked, spec.mem_per_tres), room.all_memory_mib) or memory_mib
    grants = tuple(sorted(each.grant(each.count) for each in picked))
    return StepShare(room.node, cores, Resources(cpus, memory_mib), tasks, grants)


def _coming_with(picked: Devices, text: str | None) -> int:
    """What --cpus-per-gpu or --mem-per-gpu comes to, whether the step has asked for the cards or has its job's."""
    each = counts_in(text)
    return sum(device.count * each.get((device.name, ""), 0) for device in picked)


def _memory_of_cpus(room: Room, cores: int, used: int, spec: StepSpec) -> int:
    """--mem-per-cpu for those in use, and for the idle threads of tasks' own cores as far as the job has it."""
    each, count = spec.memory_per_cpu_mib or 0, cores.bit_count() if room.cores_apart(spec) else 0
    due = room.all_memory_mib * count // max(1, room.all_cores.bit_count())
    return max(each * used, min(each * count * room.threads, due, room.memory_mib))
