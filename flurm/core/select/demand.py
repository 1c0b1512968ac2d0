"""A job's resource requirements, resolved once from its request and a partition.

A `Demand` is used at submission (can it ever run?), in node selection (where can it run now?) and by the scheduler,
which treats equal demands alike. CPUs are counted in whole cores: a core with two threads counts as two CPUs even if
the job uses only one.
"""

import msgspec

from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU, MILLIGPU
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.select import changeable_features, features, node_names, oversubscription
from flurm.core.select.gres_budget import cpus_for_gres, min_gres_counts
from flurm.core.select.gres_request import GresRequest, gres_policy, gres_requests_of
from flurm.core.select.memory import MemoryDemand, default_memory_fields, resolve_memory
from flurm.core.select.partition_cpu_limits import CpuQuota, quota_of
from flurm.core.select.per_node_limits import NodeCaps
from flurm.core.select.proportional import ProportionalDefaults, proportional_defaults_of
from flurm.core.select.request import (
    DISABLE_BINDING,
    ENFORCE_BINDING,
    ResourceRequest,
    arbitrary_task_counts,
    takes_whole_nodes,
    tasks_scale_with_nodes,
)
from flurm.core.select.topology_block import BlockRequest, block_request_of

SELECT_TYPE_PARAMETERS = (
    "cr_cpu", "cr_socket", "cr_pack_nodes", "cr_one_task_per_core", "cr_core_default_dist_block",
    "enforce_binding_gres",
)  # fmt: skip
"""The valid values in `Settings.selection`."""
SOCKET_DIST_MASK, SOCKET_DIST_BLOCK = 0xF0, 0x20
_THREAD_SPEC_FLAG = 0x8000


class Demand(msgspec.Struct, frozen=True):
    """The resources that one job needs in one partition. Equal demands have the same placements."""

    cpus: int = 1
    """The total CPUs, as counted by the tasks."""
    min_node_cpus: int = 1
    """The minimum CPUs that each node must provide."""
    padded_cpus: int = 0
    """CPUs to allocate on each node even if its tasks use fewer. The extra ones add no tasks and no GRES."""
    node_floors: tuple[tuple[int, int], ...] = ()
    """(node index, CPUs) for required nodes that must provide more than the minimum."""
    task_cpus: int = 1
    """CPUs per task. Each node provides a multiple of this."""
    max_node_cpus: int = UNLIMITED
    """The maximum CPUs that a node may provide."""
    min_nodes: int = 1
    max_nodes: int = UNLIMITED
    target_nodes: int = 1
    """The number of nodes to use if that many are available."""
    is_even: bool = False
    """Whether to spread CPUs evenly over the nodes (--spread-job)."""
    node_counts: tuple[int, ...] = ()
    """The allowed node counts in ascending order; empty means any."""
    memory_per_cpu_mib: int = 0
    memory_per_node_mib: int = 0
    all_memory: bool = False
    node_memory_mib: int = 0
    """Replaces the three fields above if memory is not a consumable resource: the minimum memory size of a node."""
    proportional: ProportionalDefaults | None = None
    """The default memory and CPUs that depend on the node."""
    whole_nodes: bool = False
    contiguous: bool = False
    threads: int = UNLIMITED
    """Threads of a core that tasks may use."""
    tasks_per_socket: int = 0
    tmp_disk_mib: int = 0
    sockets: int = 0
    cores_per_socket: int = 0
    threads_per_core: int = 0
    features: str | None = None
    required: int = 0
    excluded: int = 0
    topology: str | None = None
    """The name of the partition's topology, for `NodeLayout.topology`."""
    blocks: BlockRequest | None = None
    """The options of a job in a partition with a block topology."""
    max_switches: int = 0
    """Leaf switches that the nodes may be spread over; 0: any number."""
    jobs_per_core: int = 1
    """The maximum number of the partition's jobs on one core, including this job."""
    shared_in: str | None = None
    """The partition name, if cores may be oversubscribed."""
    quota: CpuQuota | None = None
    """The CPU limits shared with the partition's other jobs."""
    caps: NodeCaps | None = None
    """The per-node limits of this job alone."""
    least_loaded: bool = False
    """Nodes with the most free CPUs come first."""
    too_much_memory: bool = False
    """Whether the request exceeds the per-node memory limit."""
    gres: tuple[GresRequest, ...] = ()
    prefers_affinity: bool = False
    """Whether to prefer cores with affinity to the job's devices."""
    needs_affinity: bool = False
    """Whether to use only such cores."""
    enforces_binding: bool = False
    """Whether each device must also have an allocated core nearby (--gres-flags=enforce-binding)."""
    is_cyclic: bool = False
    """Whether to take cores from the sockets round-robin."""
    fills_sockets: bool = False
    """Whether to take cores from the fullest socket that has enough."""
    one_task_per_core: bool = False
    """Whether tasks must not share a core."""
    counts_threads: bool = False
    """Whether the job is charged only for the threads that it requests (CR_CPU)."""
    whole_sockets: bool = False
    specialized_cores: int = 0
    """Cores of each whole node to leave to the system (--core-spec)."""
    overrides_system_cores: bool = False
    """Whether `specialized_cores` replaces a node's own count, so that the job may get cores that are never free."""
    packs_at_end: bool = False
    """Whether a one-CPU job takes the last node that fits (pack_serial_at_end)."""
    allowed: int = -1
    """The mask of the nodes that can satisfy a constraint with changeable features. It replaces `features`."""
    boot_nodes: int = 0
    """The mask of the nodes that must reboot for the job, which they can only while they are idle."""
    needs_idle_nodes: bool = False
    needs_supervision: bool = False
    """Whether the node daemons must implement --fence and --stall-timeout."""
    needs_runtime: bool = False
    """Whether the nodes must have a container runtime."""

    @property
    def exclusive_in(self) -> str | None:
        """The name of the topology in which the job needs its base blocks to itself, if it does."""
        return self.blocks.topology if self.blocks and self.blocks.is_exclusive else None

    @property
    def min_free_node_cpus(self) -> int:
        """A lower bound for the free CPUs of each node that the job can use."""
        return 1 if self.overrides_system_cores else self.min_node_cpus

    @property
    def min_free_cpus(self) -> int:
        """A lower bound for the free CPUs of all the job's nodes together."""
        return self.min_nodes if self.overrides_system_cores else self.cpus

    @property
    def is_simple(self) -> bool:
        """Whether any eligible nodes will do, and only free cores, memory and GRES determine their capacity."""
        return not (
            self.whole_nodes
            or self.all_memory
            or self.boot_nodes
            or self.needs_idle_nodes
            or self.whole_sockets
            or self.tasks_per_socket
            or self.padded_cpus
            or self.required
            or self.contiguous
            or self.least_loaded
        ) and (
            self.min_node_cpus % self.task_cpus == 0
            and self.min_node_cpus <= self.max_node_cpus
            and (not self.features or _is_simple_expression(self.features))
        )


def _is_simple_expression(text: str) -> bool:
    """Return whether a constraint has no bracketed alternatives or counts, so a node mask captures it."""
    variants = features.variants(text)
    return len(variants) == 1 and not variants[0].counts


def demand_of(cluster: Cluster, request: ResourceRequest, partition: Partition) -> Demand:
    """Resolve a job's request into the CPUs, memory, GRES and nodes that it needs in one partition.

    Raises KeyError or NodeListError for invalid node lists, and InvalidGresError for invalid GRES.
    """
    if request.memory_is_default:
        request = request._replace(**default_memory_fields(cluster.settings, request, partition))
    options, gres_requests = cluster.settings.selection, _gres_with_defaults(cluster, request, partition)
    proportional = proportional_defaults_of(cluster.settings, request, partition, gres_requests)
    for gres in gres_requests:
        request = _resize_for_gres(request, gres, gres_requests)
    if "cr_one_task_per_core" in options and not request.ntasks_per_core:
        request = request._replace(ntasks_per_core=1)
    specialized = _specialized_cores(cluster, request)
    has_gres_memory = any(gres.memory_per_gres_mib for gres in gres_requests)
    memory = MemoryDemand() if has_gres_memory else resolve_memory(cluster, request, partition)
    demand = _base_demand(
        cluster, request if specialized is None else request._replace(exclusive=0), partition, memory, gres_requests
    )
    if request.reboot or (request.features and cluster.settings.feature_helpers):
        demand = _with_boot_nodes(cluster, demand, request)
    fills = _fills_sockets(options, request)
    quota = demand.quota
    if quota is not None and "cr_cpu" in options and not demand.whole_nodes and demand.padded_cpus <= quota.per_node:
        quota = quota._replace(by_threads=True)
    demand = msgspec.structs.replace(
        demand,
        quota=quota,
        proportional=proportional,
        topology=partition.topology,
        blocks=block_request_of(cluster, request, partition),
        specialized_cores=specialized or 0,
        overrides_system_cores=specialized is not None and frees_system_cores(cluster, specialized),
        packs_at_end=cluster.settings.packs_serial_at_end and demand.cpus == demand.target_nodes == 1,
        fills_sockets=fills,
        is_cyclic=not fills and (request.cpus_per_task or 1) == 1,
        counts_threads="cr_cpu" in options,
        whole_sockets="cr_socket" in options,
        one_task_per_core=request.ntasks_per_core == 1 and not request.overcommit,
    )
    return _with_gres(demand, gres_requests, request, partition, options) if gres_requests else demand


def _with_boot_nodes(cluster: Cluster, demand: Demand, request: ResourceRequest) -> Demand:
    """Add to a demand the nodes that must reboot for its changeable features or for --reboot."""
    settings, helpers = cluster.settings, cluster.settings.feature_helpers
    if helpers and (wanted := changeable_features.alternatives(settings, request.features)) is not None:
        active, inactive = changeable_features.matching_nodes(cluster, wanted)
        inactive = inactive if request.is_boot_user or not helpers.allowed_users else 0
        demand = msgspec.structs.replace(demand, features=None, allowed=active | inactive, boot_nodes=inactive)
    return msgspec.structs.replace(demand, boot_nodes=-1) if request.reboot and settings.can_reboot else demand


def frees_system_cores(cluster: Cluster, count: int) -> bool:
    """Return whether a --core-spec of `count` cores is below the number that some node reserves for the system."""
    return any(node.system_cores.bit_count() > count for node in cluster.nodes.values())


def _with_gres(
    demand: Demand,
    gres_requests: tuple[GresRequest, ...],
    request: ResourceRequest,
    partition: Partition,
    options: tuple[str, ...],
) -> Demand:
    """Add GRES to a demand, with their core binding and their limits on nodes and CPUs."""
    prefers_affinity = not request.bit_flags & DISABLE_BINDING
    enforces_binding = prefers_affinity and bool(
        request.bit_flags & ENFORCE_BINDING or "enforce_binding_gres" in options
    )
    max_nodes = min(
        [demand.max_nodes, *(min(e.per_job, request.num_tasks or e.per_job) for e in gres_requests if e.per_job)]
    )
    has_job_level_cpus = any(gres.is_job_level and gres.cpus_per_gres for gres in gres_requests)
    return msgspec.structs.replace(
        demand,
        gres=gres_requests,
        prefers_affinity=prefers_affinity,
        needs_affinity=enforces_binding,
        enforces_binding=enforces_binding,
        max_node_cpus=partition.max_cpus_per_node if has_job_level_cpus else demand.max_node_cpus,
        max_nodes=max_nodes,
        target_nodes=min(demand.target_nodes, max_nodes),
    )


def _gres_with_defaults(cluster: Cluster, request: ResourceRequest, partition: Partition) -> tuple[GresRequest, ...]:
    """Return a request's GRES with the CPUs and memory per GPU resolved from its tasks and the settings."""
    resolved, settings = [], cluster.settings
    for gres in gres_requests_of(request):
        gres = gres._replace(policy=gres_policy(cluster))
        if gres.per_task and request.overcommit:
            gres = gres._replace(per_task=0, per_job=gres.per_task * (request.num_tasks or 1))
        if gres.name == MILLIGPU and not settings.share_gpus_between_users:
            gres = gres._replace(owner=request.gpu_part_owner)
        if gres.name == GPU:
            default_cpus = 0 if request.cpus_per_task else partition.cpus_per_gpu or settings.cpus_per_gpu
            task_cpus = (request.ntasks_per_tres or 0) * (request.cpus_per_task or 1)
            gres = gres._replace(cpus_per_gres=max(gres.cpus_per_gres or default_cpus, task_cpus))
        resolved.append(gres if settings.memory_is_consumed else gres._replace(memory_per_gres_mib=0))
    return tuple(resolved)


def _resize_for_gres(
    request: ResourceRequest, gres: GresRequest, gres_requests: tuple[GresRequest, ...]
) -> ResourceRequest:
    """Return the request with the node, task and CPU counts that one GRES request implies."""
    per_node = gres.min_per_node(1, request.sockets_per_node or 1)
    if gres.per_job and (gres.per_node or gres.per_socket):
        nodes = -(-gres.per_job // per_node)
        request = request._replace(min_nodes=nodes, max_nodes=nodes)
    if gres.per_task:
        tasks = gres.per_job // gres.per_task or request.num_tasks
        per_task = -(-request.min_cpus // tasks) if tasks else 1  # More tasks would need more devices.
        cpus = max(request.cpus_per_task or 1, cpus_for_gres({e: e.per_task for e in gres_requests}), per_task)
        request = request._replace(num_tasks=tasks, cpus_per_task=cpus)
    return request._replace(
        min_cpus_per_node=max(request.min_cpus_per_node or 1, _min_gres_cpus(request, gres_requests))
    )


def _min_gres_cpus(request: ResourceRequest, gres_requests: tuple[GresRequest, ...]) -> int:
    """Return the CPUs needed for the minimum number of devices on one node."""
    return cpus_for_gres(min_gres_counts(gres_requests, sockets=request.sockets_per_node or 1))


def _specialized_cores(cluster: Cluster, request: ResourceRequest) -> int | None:
    """Return the --core-spec count in cores, or None if it is unset or not allowed.

    Any count, even 0, gives the job whole nodes.
    """
    if request.core_spec is None or not cluster.settings.allows_spec_resources:
        return None
    threads = max((node.cpus_per_core for node in cluster.nodes.values()), default=1)
    return (
        -(-(request.core_spec ^ _THREAD_SPEC_FLAG) // threads)
        if request.core_spec & _THREAD_SPEC_FLAG
        else request.core_spec
    )


def _fills_sockets(options: tuple[str, ...], request: ResourceRequest) -> bool:
    """Return whether cores are allocated socket by socket (block) instead of cyclically."""
    if "cr_cpu" in options or "cr_socket" in options:
        return True
    requested = (request.task_distribution or 0) & SOCKET_DIST_MASK
    return requested == SOCKET_DIST_BLOCK if requested else "cr_core_default_dist_block" in options


def _base_demand(
    cluster: Cluster,
    request: ResourceRequest,
    partition: Partition,
    memory: MemoryDemand,
    gres_requests: tuple[GresRequest, ...],
) -> Demand:
    """Build the task, CPU, memory and node requirements of a demand, without its GRES and binding."""
    unit = max(1, request.cpus_per_task or 1) * memory.cpu_factor
    tasks = None if request.overcommit else request.num_tasks
    min_cpus = max(1, request.min_cpus_per_node or 1, unit, memory.min_cpus)
    floor = max(1, _cpus_usable_by_tasks(request, gres_requests, min_cpus, memory) // unit) * unit
    floor, ceiling = _node_cpu_range(request, unit, floor)
    min_nodes, max_nodes, target = _node_count_range(request, partition, tasks)
    required, excluded = _required_and_excluded(cluster, request)
    whole_nodes = takes_whole_nodes(request, partition)
    jobs_per_core = oversubscription.max_jobs_per_core(request, partition)
    quota = quota_of(partition, whole_nodes=whole_nodes)
    cpus = max(request.min_cpus, (tasks or 1) * unit, min_nodes * floor, 1)
    too_large, too_much_memory = check_node_memory_limit(
        cluster, request, partition, memory, max(floor, min_cpus), cpus
    )
    held = memory if cluster.settings.memory_is_consumed else MemoryDemand()
    return Demand(
        cpus=cpus,
        min_node_cpus=floor,
        padded_cpus=min_cpus if min_cpus > floor else 0,
        node_floors=_node_floors(cluster, request, unit, floor) if required else (),
        task_cpus=unit,
        max_node_cpus=min(ceiling, partition.max_cpus_per_node),
        min_nodes=min_nodes,
        max_nodes=max_nodes,
        target_nodes=target,
        is_even=bool(request.spreads),
        node_counts=request.node_counts,
        memory_per_cpu_mib=held.per_cpu_mib,
        memory_per_node_mib=held.per_node_mib,
        all_memory=held.all_of_node,
        node_memory_mib=0 if held is memory else memory.per_cpu_mib or memory.per_node_mib,
        whole_nodes=whole_nodes,
        contiguous=request.contiguous,
        threads=_usable_threads(request, unit),
        tasks_per_socket=0 if request.overcommit else (request.ntasks_per_socket or 0) * unit,
        tmp_disk_mib=request.tmp_disk_mib,
        needs_supervision=request.needs_supervision,
        needs_runtime=request.needs_runtime,
        sockets=request.sockets_per_node or 0,
        cores_per_socket=request.cores_per_socket or 0,
        threads_per_core=request.threads_per_core or 0,
        features=request.features or None,
        required=required,
        excluded=excluded | too_large,
        jobs_per_core=jobs_per_core,
        shared_in=partition.name if jobs_per_core > 1 else None,
        quota=quota,
        least_loaded=partition.least_loaded or cluster.settings.least_loaded,
        too_much_memory=too_much_memory or bool(required & too_large),
    )


def _node_cpu_range(request: ResourceRequest, unit: int, floor: int) -> tuple[int, int]:
    """Return the minimum and maximum CPUs per node under --ntasks-per-node, for tasks of `unit` CPUs."""
    ceiling = UNLIMITED
    if request.ntasks_per_node and not request.overcommit:
        ceiling = max(floor, request.ntasks_per_node * unit)
        floor = ceiling if _has_exact_tasks_per_node(request, request.ntasks_per_node) else floor
    return floor, ceiling


def _node_count_range(request: ResourceRequest, partition: Partition, tasks: int | None) -> tuple[int, int, int]:
    """Return the minimum, maximum and preferred number of nodes."""
    min_nodes = max(1, request.min_nodes, partition.min_nodes)
    max_nodes = min(request.max_nodes or UNLIMITED, partition.max_nodes)
    target = max(min_nodes, request.max_nodes or 0)
    if request.spreads is not None:
        target = max(min_nodes, min(tasks or 1, max_nodes)) if request.spreads else min_nodes
    if tasks and target > min_nodes and not tasks_scale_with_nodes(request):
        target = max(min_nodes, min(target, tasks))
    return min_nodes, max_nodes, target


def _usable_threads(request: ResourceRequest, unit: int) -> int:
    """Return how many threads of a core the job may use, for tasks of `unit` CPUs."""
    threads = min(request.threads_per_core or UNLIMITED, UNLIMITED)
    if request.ntasks_per_core and request.ntasks_per_core < 0xFFFF and not request.overcommit:
        threads = min(threads, max(1, request.ntasks_per_core) * unit)
    return threads


def _cpus_usable_by_tasks(
    request: ResourceRequest, gres_requests: tuple[GresRequest, ...], min_cpus: int, memory: MemoryDemand
) -> int:
    """Return how many of a node's minimum CPUs may count as task CPUs.

    If each extra task would need its own device, core or socket, only the CPUs that come with the GRES count.
    """
    is_tied = request.ntasks_per_socket or any(gres.per_task for gres in gres_requests)
    if request.overcommit or not (is_tied or 0 < (request.ntasks_per_core or 0) < 0xFFFF):
        return min_cpus
    # A job without a task count gets a core for each CPU that it requested explicitly.
    if not (is_tied or request.num_tasks or request.ntasks_per_node) and min_cpus > memory.min_cpus:
        return min_cpus
    return _min_gres_cpus(request, gres_requests)


def _node_floors(cluster: Cluster, request: ResourceRequest, unit: int, floor: int) -> tuple[tuple[int, int], ...]:
    """Return (node index, CPUs) for nodes whose --distribution=arbitrary tasks need extra CPUs.

    `unit` is the CPUs per task, and `floor` the CPUs that every node provides anyway.
    """
    listed = () if request.overcommit else arbitrary_task_counts(request).items()
    return tuple((cluster.nodes[name].index, tasks * unit) for name, tasks in listed if tasks * unit > floor)


def check_node_memory_limit(
    cluster: Cluster, request: ResourceRequest, partition: Partition, memory: MemoryDemand, floor: int, cpus: int
) -> tuple[int, bool]:
    """Return the mask of nodes on which a job would exceed MaxMemPerNode, and whether it always would.

    `floor` is the job's minimum CPUs per node, and `cpus` its total.
    """
    if memory.max_mib is None:
        return 0, False
    if not (memory.all_of_node or takes_whole_nodes(request, partition)):
        return 0, memory.exceeds_limit(max(floor, -(-cpus // (request.max_nodes or UNLIMITED))))
    nodes = cluster.nodes_in(partition.node_mask)
    large = [node.name for node in nodes if memory.exceeds_limit_on(node, request.threads_per_core)]
    return cluster.mask_of(large), bool(large) and len(nodes) - len(large) < request.min_nodes


def _has_exact_tasks_per_node(request: ResourceRequest, tasks_per_node: int) -> bool:
    """Return whether --ntasks-per-node is exact. It is only a maximum if the tasks do not divide evenly."""
    return not request.num_tasks or (
        request.num_tasks % tasks_per_node == 0 and request.num_tasks >= request.min_nodes * tasks_per_node
    )


def _required_and_excluded(cluster: Cluster, request: ResourceRequest) -> tuple[int, int]:
    """Return the masks of a request's required and excluded nodes."""
    required = node_names.node_mask(cluster, request.required_nodes) if request.required_nodes else 0
    excluded = node_names.existing_node_mask(cluster, request.excluded_nodes) if request.excluded_nodes else 0
    max_nodes = request.max_nodes or UNLIMITED
    if required.bit_count() > max_nodes:
        # More nodes are listed than allowed (-w n[1-8] -N2), so any of them will do.
        return 0, excluded | (cluster.mask_of(cluster.node_order) ^ required)
    return required, excluded


def features_of(node: Node) -> tuple[str, ...]:
    """Return a node's active features if known, or else its available features."""
    return node.features if node.active_features is None else node.active_features
