"""A job's requested CPUs, memory, nodes and sharing mode, as reported to clients, nodes and accounting."""

from flurm.bridge.info.resources import NodeSizes, NodeSizesCache, format_tres_amounts, node_sizes_for
from flurm.core.policy import tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU_NAMES
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.select.gres_request import valid_gres_requests_of
from flurm.core.select.memory import has_proportional_memory
from flurm.core.select.request import takes_whole_nodes
from protocol.constants import (
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    JobShared,
)
from protocol.field_constants import JobOversubscribe
from protocol.messages import JobInfo

SPLIT_SHARING_MODES: dict[int, tuple[int, int]] = {
    JobShared.NONE: (1, 0), JobShared.OK: (0, 1), JobShared.USER: (2, 0), JobShared.MCS: (3, 0), JobShared.TOPO: (4, 0),
}  # fmt: skip
"""Maps a sharing mode to the separate (`exclusive`, `oversubscribe`) fields of 26.05."""
_MAX_CPUS = NO_VAL - 1
"""The largest count that fits the wire field. A job that requests more never runs anyway."""
_MAX_MEMORY_MIB = MEM_PER_CPU - 1


def fill_requested_resources(
    info: JobInfo, cluster: Cluster, job: Job, partition: Partition | None, sizes: NodeSizesCache
) -> None:
    """Set the fields of a job's info record that describe its resource request."""
    spec = job.spec
    cpus, mask = requested_cpus(job), partition.node_mask if partition else 0
    node_sizes = node_sizes_for(cluster, mask, sizes)
    size = cpus, requested_memory_mib(cluster, job, sizes)
    info.tres_req_str = format_tres_amounts(cluster, tres.requested_tres(cluster, spec, job.partition, size))
    info.num_cpus = cpus
    needed = _min_nodes_for_resources(spec, node_sizes, counts_memory=cluster.settings.memory_is_consumed)
    needed = min(needed, spec.max_nodes or needed, mask.bit_count())
    info.num_nodes = max(_expected_nodes(spec, cpus, node_sizes.max_cpus), needed)
    info.num_tasks = spec.num_tasks or max(spec.min_nodes, 1)
    info.cpus_per_task = spec.cpus_per_task or 1
    info.shared = _effective_sharing(partition, _requested_sharing(spec, cluster))
    info.exclusive, info.oversubscribe = SPLIT_SHARING_MODES.get(info.shared, (0, 0))
    if partition and partition.over_subscribe.upper() == "YES" and info.shared not in (JobShared.NONE, JobShared.OK):
        info.oversubscribe = int(JobOversubscribe.OK)
    tasks_per_node = 1 if spec.overcommit else spec.ntasks_per_node or 1
    min_cpus = max(spec.min_cpus_per_node or 1, (spec.cpus_per_task or 1) * tasks_per_node)
    info.pn_min_cpus = min(min_cpus, NO_VAL16 - 1)
    info.pn_min_memory = reported_memory(cluster, job, sizes)


def requested_cpus(job: Job) -> int:
    """Return the number of CPUs that a job requests."""
    return min(tres.requested_cpus(job.spec), _MAX_CPUS)


def requested_memory(spec: JobSpec) -> int:
    """Return `pn_min_memory`: MiB per node, or per CPU with MEM_PER_CPU set. 0 means all of a node's."""
    if spec.memory_per_cpu_mib is not None:
        return MEM_PER_CPU | spec.memory_per_cpu_mib
    if spec.memory_is_default and spec.memory_per_node_mib is None and not spec.mem_per_tres:
        return MEM_PER_CPU  # DefMemPerCPU=0
    return spec.memory_per_node_mib or 0


def reported_memory(cluster: Cluster, job: Job, sizes: NodeSizesCache) -> int:
    """Return `requested_memory` for display. A proportional default counts as a request per node."""
    if not has_proportional_memory(cluster.settings, job.spec):
        return requested_memory(job.spec)
    if job.allocation is not None and job.allocation.shares:
        return min(share.held.memory_mib for share in job.allocation.shares)
    return requested_memory_mib(cluster, job, sizes) // max(1, job.spec.min_nodes)


def _estimate_proportional_memory_mib(spec: JobSpec, partition: Partition, sizes: NodeSizes) -> int:
    """Estimate a pending job's default memory over all its nodes, as if all were as large as the largest."""
    node_parts = [spec.min_nodes if takes_whole_nodes(spec, partition) else 0, spec.cpus / max(1, sizes.max_cpus)]
    for request in valid_gres_requests_of(spec):
        counts = (sum(item.count for item in devices if item.name == request.name) for devices in sizes.device_sets)
        if request.name in GPU_NAMES and (per_node := max(counts, default=0)):
            node_parts.append(request.total(spec.min_nodes, spec.num_tasks or spec.min_nodes) / per_node)
    return min(int(sizes.max_memory_mib * max(node_parts)), _MAX_MEMORY_MIB)


def requested_memory_mib(cluster: Cluster, job: Job, sizes: NodeSizesCache) -> int:
    """Return the memory that a job requests over all its nodes, excluding memory per GPU."""
    spec, partition = job.spec, cluster.partitions.get(job.partition)
    if has_proportional_memory(cluster.settings, spec) and partition is not None:
        if job.allocation is not None:
            return job.allocation.held.memory_mib
        return _estimate_proportional_memory_mib(spec, partition, node_sizes_for(cluster, partition.node_mask, sizes))
    if spec.memory_per_cpu_mib is not None:
        return spec.memory_per_cpu_mib * requested_cpus(job)
    if spec.memory_per_node_mib or (spec.memory_per_node_mib is None and spec.mem_per_tres):
        return (spec.memory_per_node_mib or 0) * spec.min_nodes
    # Without a request, report whole nodes even if memory is not consumable. For a job with none, sacct 22.05 invents a
    # value.
    return node_sizes_for(cluster, partition.node_mask if partition else 0, sizes).min_memory_mib * spec.min_nodes


def job_sharing_mode(job: Job, cluster: Cluster) -> int:
    """Return a job's effective `JobShared` value, or NO_VAL16 if neither job nor partition sets one."""
    return _effective_sharing(cluster.partitions.get(job.partition), _requested_sharing(job.spec, cluster))


def _requested_sharing(spec: JobSpec, cluster: Cluster) -> int:
    """Return the sharing mode that a job requests. Core specialization implies exclusive nodes."""
    if spec.core_spec is not None and cluster.settings.allows_spec_resources:
        return int(JobShared.NONE)
    return NO_VAL16 if spec.exclusive is None else spec.exclusive


def _effective_sharing(partition: Partition | None, requested: int) -> int:
    """Return the sharing mode that the partition enforces, otherwise the requested one."""
    if requested == JobShared.TOPO or (partition and partition.exclusive_topo):
        return int(JobShared.TOPO)
    match partition.over_subscribe.upper() if partition else "NO":
        case "FORCE":
            return int(JobShared.OK)
        case "EXCLUSIVE":
            return int(JobShared.NONE)
    return int(JobShared.USER) if partition and partition.exclusive_user and requested != JobShared.NONE else requested


def _expected_nodes(spec: JobSpec, cpus: int, cpus_per_node: int) -> int:
    """Estimate a pending job's node count from --ntasks-per-node or the whole tasks that fit on a node."""
    cpus_per_task = spec.cpus_per_task or 1
    tasks = -(-cpus // cpus_per_task)
    if spec.ntasks_per_node:
        return max(spec.min_nodes, -(-(spec.num_tasks or tasks) // spec.ntasks_per_node))
    return max(spec.min_nodes, -(-tasks // max(1, cpus_per_node // cpus_per_task)))


def _min_nodes_for_resources(spec: JobSpec, sizes: NodeSizes, *, counts_memory: bool) -> int:
    """Return the fewest nodes that can provide a job's cores, memory and GRES."""
    tasks = spec.num_tasks or 1
    demands = [(tasks, sizes.max_cores * (spec.ntasks_per_core or 0))]
    if counts_memory and spec.memory_per_cpu_mib:
        demands.append((tres.requested_cpus(spec), sizes.max_memory_mib // spec.memory_per_cpu_mib))
    for req in valid_gres_requests_of(spec):
        counts = (sum(e.count for e in devices if e.is_consumed and req.matches(e)) for devices in sizes.device_sets)
        demands.append((req.total(1, tasks), max(counts, default=0)))
    return max((-(-needed // per_node) for needed, per_node in demands if per_node), default=1)
