"""Select the nodes and resources of a step within its job's allocation.

Steps divide their job's resources and share them only with --overlap. A step waits if resources are busy, and is
rejected if the job does not have them. Nodes without steps are preferred, unless the step specifies its first node.
"""

from collections import Counter
from itertools import accumulate
from typing import NamedTuple

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import GPU, Device, Devices, Grants
from flurm.core.records.jobs import Job
from flurm.core.records.record import UNLIMITED
from flurm.core.records.resources import Resources
from flurm.core.records.steps import Step, StepShare, StepSpec
from flurm.core.select import gres_select
from flurm.core.select.demand import features_of
from flurm.core.select.features import check, which_match
from flurm.core.select.gres_budget import GresBudget, can_satisfy_all, distribute_gres, min_gres_counts
from flurm.core.select.gres_request import (
    GresRequest,
    InvalidGresError,
    gres_policy,
    gres_requests_of,
    parse_gres_counts,
    valid_gres_requests_of,
)
from flurm.core.select.known_features import KnownFeatures
from flurm.core.select.node_names import NodeListError, expand
from flurm.core.select.oversubscription import WHOLE_NODES
from flurm.core.select.partition_cpu_limits import socket_masks
from flurm.core.steps.distribution import (
    ARBITRARY,
    distribute_task_counts,
    distribution_method,
    fill_chunk_size,
    is_packed,
    pick_cores,
)

MAX_STEP_TASKS = 1_000_000
"""Slurm's own clients have much lower limits."""
_ANY_AMOUNT = (1 << 64) - 1
"""The available amount of a non-consumable resource. It may be in bytes, so 32 bits are not enough."""


class StepOffer(NamedTuple):
    """The resources that one of a job's nodes can offer to a new step."""

    node: str
    threads: int
    """The threads per core that tasks may use."""
    all_threads: int
    cores: int
    """The mask of the cores available to the step."""
    all_cores: int
    """The mask of the cores allocated to the job."""
    memory_mib: int
    all_memory_mib: int
    step_count: int
    """The number of other steps on the node."""
    free_devices: Devices = ()
    all_devices: Devices = ()
    gres_requests: tuple[GresRequest, ...] = ()
    sockets: tuple[int, ...] = (-1,)
    all_cpus: int = UNLIMITED
    """The CPUs charged to the job. Under CR_CPU, this may be fewer than all threads of its cores."""

    @property
    def budget(self) -> GresBudget:
        """The devices, CPUs and memory available for GRES selection."""
        return GresBudget(self.free_devices, self.cores.bit_count() * self.threads, self.memory_mib)

    def max_devices(self, gres: GresRequest) -> int:
        """Return how many devices the node can provide for a GRES request, including their CPUs and memory."""
        return self.budget.max_count(gres, min_gres_counts(self.gres_requests))

    def max_tasks(self, spec: StepSpec) -> int:
        """Return how many of the step's tasks fit on the node. With --overcommit, more may be placed."""
        tasks = self._max_tasks_without_gres(spec)
        if self.gres_requests:
            tasks = self.budget.max_tasks(self.gres_requests, tasks)
            if spec.ntasks_per_tres:
                tasks = min(
                    tasks,
                    spec.ntasks_per_tres
                    * sum(self.max_devices(gres) for gres in self.gres_requests if gres.name == GPU),
                )
        return tasks if not _inherits_all_gres(spec) or self.free_devices == self.all_devices else 0

    def _max_tasks_without_gres(self, spec: StepSpec) -> int:
        """Return how many tasks fit the available cores and memory."""
        if spec.whole_nodes and self.cores != self.all_cores:
            return 0
        cpus = self.cores.bit_count() * self.threads
        if spec.memory_per_cpu_mib and not spec.overlap:
            cpus = min(cpus, self.memory_mib // spec.memory_per_cpu_mib)
        if spec.memory_per_node_mib and spec.memory_per_node_mib > self.memory_mib:
            return 0
        if spec.overcommit:
            return min(cpus, spec.num_tasks)
        on_cores = (
            self.cores.bit_count() * (spec.tasks_per_core or self.threads) // (self.dedicated_cores_per_task(spec) or 1)
        )
        return min(cpus // cpus_per_task(spec), on_cores)

    def dedicated_cores_per_task(self, spec: StepSpec) -> int:
        """Return the number of cores that each task gets exclusively, or 0 if tasks may share a core."""
        return -(-cpus_per_task(spec) // self.threads) if spec.tasks_per_core == 1 and not spec.overcommit else 0


def cpus_per_task(spec: StepSpec) -> int:
    """Return the step's CPUs per task, at least 1."""
    return max(1, spec.cpus // max(1, spec.num_tasks))


def _inherits_all_gres(spec: StepSpec) -> bool:
    """Return whether the step has no GRES option, not even --gres=none, and so gets all the job's devices."""
    texts = (spec.tres_per_job, spec.tres_per_node, spec.tres_per_socket, spec.tres_per_task)
    return not spec.ntasks_per_tres and not any("gres" in text or "none" in text.lower() for text in texts if text)


def _gres_requests(cluster: Cluster, job: Job, spec: StepSpec) -> tuple[GresRequest, ...]:
    """Parse a step's GRES requests. Raises `InvalidGresError`."""
    sockets = job.spec.sockets_per_node or 1  # Only old machine versions leave a per-socket count in a step.
    return tuple(
        gres._replace(per_node=gres.per_node or gres.per_socket * sockets, per_socket=0, policy=gres_policy(cluster))
        for gres in (_as_job_part(job, each) if each.gpu_memory_mib else each for each in gres_requests_of(spec))
    )


def _as_job_part(job: Job, gres: GresRequest) -> GresRequest:
    """Resolve a step's --gpu-mem, which `srun` repeats for the job that it has created, to the job's part of a GPU."""
    parts = [grant.count for grant in job.allocation.gres if gres.matches(grant)] if job.allocation else []
    return gres._replace(per_node=min(parts, default=1), gpu_memory_mib=0)


def _inherit_job_gres(cluster: Cluster, job: Job, spec: StepSpec) -> StepSpec:
    """Return the step spec with GRES options inherited from its job. Raises `InvalidGresError`.

    A step without GRES options gets the job's per-task GRES if it has no more tasks than the job. In a whole-node job,
    it gets the GRES that the job requested.
    """
    if spec.external:
        return spec
    if spec.tres_per_socket:
        if repeats_per_socket_request(cluster, job, spec):
            return spec.with_(tres_per_socket=None, tres_per_node=None)
        spec = without_per_socket_gres(cluster, spec)
    if not _inherits_all_gres(spec):
        return spec.with_(tres_per_task=None) if _conflicts_with_job_gres(job, spec) else spec
    requests, tasks = (
        valid_gres_requests_of(job.spec),
        job.spec.num_tasks or len(job.node_names) * (job.spec.ntasks_per_node or 1),
    )
    if (
        any(e.per_task for e in requests)
        and all(e.per_task or e.per_node for e in requests)
        and spec.num_tasks <= tasks
    ):
        return spec.with_(tres_per_task=job.spec.tres_per_task, tres_per_node=job.spec.tres_per_node)
    if not (job.spec.exclusive == WHOLE_NODES or (job.allocation and job.allocation.whole_nodes)):
        return spec
    if job.spec.tres_per_node:
        return spec.with_(tres_per_node=job.spec.tres_per_node)
    return spec if requests else spec.with_(tres_per_node="none")


@versioned
def repeats_per_socket_request(cluster: Cluster, job: Job, spec: StepSpec) -> bool:
    """Return whether a step only repeats its job's --gpus-per-socket and --gres, and so gets all of its devices."""
    return (
        gres_policy(cluster).counts_allocated_sockets
        and valid_gres_requests_of(spec) == valid_gres_requests_of(job.spec)
        and _inherits_all_gres(spec.with_(tres_per_socket=None, tres_per_node=None))
    )


@versioned
def without_per_socket_gres(cluster: Cluster, spec: StepSpec) -> StepSpec:
    """Drop a step's --gpus-per-socket. As in Slurm, the option applies only to a job."""
    return spec.with_(tres_per_socket=None)


def _conflicts_with_job_gres(job: Job, spec: StepSpec) -> bool:
    """Return whether a step's --gres conflicts with the job's --gpus-per-task, which srun sends implicitly.

    Raises `InvalidGresError`.
    """
    if not (spec.tres_per_node and spec.tres_per_task) or valid_gres_requests_of(spec):
        return False
    return parse_gres_counts(spec.tres_per_task) == parse_gres_counts(job.spec.tres_per_task)


class ParsedStepRequest(NamedTuple):
    """A step spec with its requested and excluded hostlists expanded."""

    spec: StepSpec
    listed: list[str]
    """The requested nodes. With --distribution=arbitrary, there is one entry per task."""
    excluded: set[str]


def allocate_step(
    cluster: Cluster, job: Job, running: tuple[Step, ...], spec: StepSpec
) -> tuple[StepShare, ...] | Refusal:
    """Select a step's resources on each node, given the job's running steps.

    Return NODES_BUSY if the step may fit later, or another error code if it never will.
    """
    parsed = _parse_request(cluster, spec)
    if isinstance(parsed, Refusal):
        return parsed
    try:
        spec, required = _inherit_job_gres(cluster, job, parsed.spec), set(parsed.listed)
        requests = _gres_requests(cluster, job, spec)
    except InvalidGresError as error:
        return error.refusal
    free = [
        offer
        for offer in _build_offers(cluster, job, running, spec, requests)[spec.first_node :]
        if offer.node not in parsed.excluded
    ]
    if spec.features:
        matches = which_match(spec.features, (features_of(cluster.nodes[offer.node]) for offer in free))
        free = [offer for offer, is_match in zip(free, matches, strict=True) if is_match]
    if not required <= {offer.node for offer in free} or len(free) < max(spec.min_nodes, 1):
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    if spec.overlap and _has_no_memory(free, required, spec):
        return Refusal.INVALID_TASK_MEMORY
    pack_nodes = "cr_pack_nodes" in cluster.settings.selection
    are_same_size = len({offer.all_cores.bit_count() * offer.all_threads for offer in free}) == 1
    chosen = _select_nodes(free, required, spec, spread=not (is_packed(spec, pack_nodes=pack_nodes) and are_same_size))
    chunk_size = fill_chunk_size(spec, pack_nodes=pack_nodes)
    return (
        _distribute_resources(chosen, spec, parsed.listed, chunk_size)
        if chosen
        else _diagnose_failure(free, required, spec)
    )


def strip_selection_fields(spec: StepSpec) -> StepSpec:
    """Return a step spec without the node selection fields that are unneeded after allocation."""
    is_arbitrary = distribution_method(spec.distribution) == ARBITRARY
    return spec.with_(required_nodes=spec.required_nodes if is_arbitrary else None, excluded_nodes=None, features=None)


def _parse_request(cluster: Cluster, spec: StepSpec) -> ParsedStepRequest | Refusal:
    """Expand a step's hostlists and validate its task count and features, or return an error code."""
    try:
        listed, excluded = expand(spec.required_nodes or ""), set(expand(spec.excluded_nodes or ""))
    except NodeListError:
        return Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE
    is_arbitrary = distribution_method(spec.distribution) == ARBITRARY
    min_tasks = len(listed) if is_arbitrary else len(set(listed))
    if not max(1, min_tasks) <= spec.num_tasks <= (min_tasks if is_arbitrary else MAX_STEP_TASKS):
        return Refusal.BAD_TASK_COUNT
    if error := check(spec.features, KnownFeatures(cluster)):
        return error
    if not cluster.settings.memory_is_consumed:
        spec = _without_memory(spec)
    return ParsedStepRequest(spec.with_(overcommit=True) if is_arbitrary else spec, listed, excluded)


def _diagnose_failure(offers: list[StepOffer], required: set[str], spec: StepSpec) -> Refusal:
    """Return why a step does not fit: busy resources, or too little GRES, memory or CPU in the job."""
    emptied = [
        offer._replace(
            cores=offer.all_cores, memory_mib=offer.all_memory_mib, step_count=0, free_devices=offer.all_devices
        )
        for offer in offers
    ]
    if _select_nodes(emptied, required, spec):
        return Refusal.NODES_BUSY
    emptied = [offer._replace(gres_requests=()) for offer in emptied]
    if _select_nodes(emptied, required, spec):
        return Refusal.INVALID_GRES
    fits_without_memory = _select_nodes(emptied, required, _without_memory(spec))
    return Refusal.INVALID_TASK_MEMORY if fits_without_memory else Refusal.TOO_MANY_REQUESTED_CPUS


def _without_memory(spec: StepSpec) -> StepSpec:
    """Return the step spec without its memory requests per node, CPU and GRES."""
    return spec.with_(memory_per_node_mib=None, memory_per_cpu_mib=None, mem_per_tres=None)


def _build_offers(
    cluster: Cluster, job: Job, running: tuple[Step, ...], spec: StepSpec, requests: tuple[GresRequest, ...]
) -> list[StepOffer]:
    """Return the resources available to a step on each of the job's nodes, in allocation order."""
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
                memory[share.node] = memory.get(share.node, 0) + reserved_memory_mib(step.spec, share)
                granted[share.node] = granted.get(share.node, ()) + share.gres
    offers, sockets = [], dict[tuple[int, int], tuple[int, ...]]()
    for held in job.allocation.shares:
        node = cluster.node_at(held.node)
        cores = held.cores if spec.overlap else held.cores & ~taken.get(node.name, 0)
        used = 0 if spec.overlap and not spec.memory_per_cpu_mib else memory.get(node.name, 0)
        all_mib, step_count = held.held.memory_mib, steps.get(node.name, 0)
        threads = min(node.cpus_per_core, spec.threads_per_core or node.cpus_per_core)
        job_devices = tuple(
            Device(e.name, e.index, e.type, e.count or _ANY_AMOUNT, is_consumed=e.count > 0) for e in held.gres
        )
        if (geometry := (node.cores, node.sockets)) not in sockets:
            sockets[geometry] = tuple(socket_masks(node))
        removed_cores = held.cores & -1 << geometry[0]  # the node had more cores when the job started
        offers.append(
            StepOffer(
                node.name, threads, node.cpus_per_core, cores, held.cores, all_mib - used, all_mib, step_count,
                job_devices if spec.overlap or not job_devices else gres_select.available_devices(job_devices,
                    granted.get(node.name, ())), job_devices,
                requests, (*sockets[geometry], removed_cores) if removed_cores else sockets[geometry], held.held.cpus,
            )
        )  # fmt: skip
    return offers


def reserved_memory_mib(spec: StepSpec, share: StepShare) -> int:
    """Return the memory that a step withholds from other steps on a node, or 0 if it requested none."""
    return share.held.memory_mib if spec.memory_per_node_mib or spec.memory_per_cpu_mib or spec.mem_per_tres else 0


def _has_no_memory(offers: list[StepOffer], required: set[str], spec: StepSpec) -> bool:
    """Return whether no candidate node has the --mem-per-cpu for one CPU. An --overlap step then fails at once."""
    candidates = [offer for offer in offers if not required or offer.node in required]
    return bool(spec.memory_per_cpu_mib) and all(
        offer.memory_mib < (spec.memory_per_cpu_mib or 0) for offer in candidates
    )


def _select_nodes(
    offers: list[StepOffer], required: set[str], spec: StepSpec, *, spread: bool = True
) -> list[StepOffer]:
    """Select a step's nodes in allocation order, or return an empty list if it does not fit.

    Use as many idle nodes as allowed, and as few busy ones as necessary. With `spread=False`, use no more nodes than
    needed, as Slurm does for a packed step on equally sized nodes.
    """
    tasks = {offer.node: offer.max_tasks(spec) for offer in offers if offer.cores}
    usable = [offer for offer in offers if tasks.get(offer.node)]
    if not required <= {offer.node for offer in usable}:
        return []
    usable.sort(key=lambda offer: (offer.node not in required, spec.first_node is None and offer.step_count > 0))
    by_size = sorted(usable, key=lambda offer: (offer.node not in required, -tasks[offer.node]))
    by_devices = sorted(
        usable, key=lambda offer: (offer.node not in required, -sum(map(offer.max_devices, offer.gres_requests)))
    )
    min_count, max_count = _node_count_range(offers, usable, required, spec, spread=spread)
    orders = [(order, _sufficient_prefixes(order[:max_count], spec)) for order in (usable, by_size, by_devices)]
    for count in range(min_count, max_count + 1):
        for order, sufficient in orders:
            if sufficient[count - 1]:
                chosen = {offer.node for offer in order[:count]}
                selected = [offer for offer in offers if offer.node in chosen]
                if can_satisfy_all((offer.budget for offer in selected), min_gres_counts(selected[0].gres_requests)):
                    return selected
    return []


def _node_count_range(
    offers: list[StepOffer], usable: list[StepOffer], required: set[str], spec: StepSpec, *, spread: bool
) -> tuple[int, int]:
    """Return the smallest and largest node counts to try. With `spread`, start with all useful idle nodes."""
    min_count = max(1, len(required), min(spec.min_nodes, spec.num_tasks))
    max_count = min(max(min_count, spec.max_nodes), spec.num_tasks, len(usable))
    idle = sum(not offer.step_count for offer in usable) if spec.first_node is None else len(usable)
    useful = min([max_count, idle, *(e.per_job for e in offers[0].gres_requests if e.is_job_level)])
    return max(min_count, useful) if spread else min_count, max_count


def _sufficient_prefixes(offers: list[StepOffer], spec: StepSpec) -> list[bool]:
    """Return, for each prefix of the node list, whether it has enough task slots and GRES for the step."""
    sufficient = [
        spec.overcommit or tasks >= spec.num_tasks for tasks in accumulate(offer.max_tasks(spec) for offer in offers)
    ]
    for gres in offers[0].gres_requests if offers else ():
        for index, available in enumerate(
            accumulate(offer.max_devices(gres) - offer.max_devices(gres) % (gres.per_task or 1) for offer in offers)
        ):
            sufficient[index] &= available >= gres.total(index + 1, spec.num_tasks)
    return sufficient


def _distribute_resources(
    offers: list[StepOffer], spec: StepSpec, listed: list[str], chunk_size: int
) -> tuple[StepShare, ...] | Refusal:
    """Distribute a step's tasks and devices over the selected nodes.

    Return its resources on each node, or an error code. `listed` names each task's node for --distribution=arbitrary.
    Otherwise the nodes get `chunk_size` tasks per round.
    """
    method = distribution_method(spec.distribution)
    if method == ARBITRARY:
        listed_counts = Counter(listed)
        task_counts = [listed_counts[offer.node] for offer in offers]
    else:
        task_counts = distribute_task_counts(spec.num_tasks, [offer.max_tasks(spec) for offer in offers], chunk_size)
    picked = [offer.free_devices if _inherits_all_gres(spec) else () for offer in offers]
    requests = offers[0].gres_requests
    device_counts = (
        distribute_gres([offer.budget for offer in offers], [min_gres_counts(requests, tasks) for tasks in task_counts])
        if requests
        else []
    )
    for gres in requests:
        if gres.is_job_level and sum(node_counts[gres] for node_counts in device_counts) < gres.per_job:
            return Refusal.INVALID_GRES
        for index, offer in enumerate(offers):
            if (
                selected := gres_select.select_devices(
                    offer.free_devices, gres, device_counts[index][gres], (), installed=offer.all_devices
                )
            ) is None:
                return Refusal.INVALID_GRES
            picked[index] += selected
    return tuple(_build_share(*args, spec) for args in zip(offers, task_counts, picked, strict=True))


def _build_share(offer: StepOffer, tasks: int, picked: Devices, spec: StepSpec) -> StepShare:
    """Assign cores, memory and devices to a step's tasks on one node."""
    cores, used = offer.cores, offer.cores.bit_count() * offer.threads
    if not spec.whole_nodes:
        used = min(max(tasks * cpus_per_task(spec), _total_for_devices(picked, spec.cpus_per_tres)), used)
        count = max(-(-used // offer.threads), tasks * offer.dedicated_cores_per_task(spec))
        cores = pick_cores(count, tasks, [cores & e for e in offer.sockets], spec.distribution)
    counts_cores = spec.whole_nodes or offer.threads < offer.all_threads or offer.dedicated_cores_per_task(spec)
    cpus = min(cores.bit_count() * offer.all_threads if counts_cores else used, offer.all_cpus)
    memory_mib = spec.memory_per_node_mib or _memory_for_cpus_mib(offer, cores, used, spec) or offer.all_memory_mib
    memory_mib = min(_total_for_devices(picked, spec.mem_per_tres), offer.all_memory_mib) or memory_mib
    grants = tuple(sorted(device.grant(device.count) for device in picked))
    return StepShare(offer.node, cores, Resources(cpus, memory_mib), tasks, grants)


def _total_for_devices(picked: Devices, text: str | None) -> int:
    """Return the total of --cpus-per-gpu or --mem-per-gpu for a step's requested or inherited devices."""
    per_device = parse_gres_counts(text)
    return sum(device.count * per_device.get((device.name, ""), 0) for device in picked)


def _memory_for_cpus_mib(offer: StepOffer, cores: int, used: int, spec: StepSpec) -> int:
    """Return --mem-per-cpu times the CPUs used, including idle threads of dedicated cores if memory allows."""
    per_cpu_mib, count = spec.memory_per_cpu_mib or 0, cores.bit_count() if offer.dedicated_cores_per_task(spec) else 0
    proportional_mib = offer.all_memory_mib * count // max(1, offer.all_cores.bit_count())
    return max(per_cpu_mib * used, min(per_cpu_mib * count * offer.threads, proportional_mib, offer.memory_mib))
