"""What a job asks for, in the numbers that clients, nodes and the history are told: CPUs, memory, nodes, sharing."""

from __future__ import annotations

from flurm.bridge.shown.resources import NodeSizes, Sizes, sizes_of, tres_text
from flurm.core.places.asks import valid_asks_of
from flurm.core.policy import tres
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from protocol.constants import (
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    JobShared,
)
from protocol.field_constants import JobOversubscribe
from protocol.messages import JobInfo

__all__ = [
    "SHARED_APART",
    "requested_cpus",
    "requested_memory",
    "requested_memory_mib",
    "sharing_of",
    "show_request",
]

SHARED_APART: dict[int, tuple[int, int]] = {
    JobShared.NONE: (1, 0), JobShared.OK: (0, 1), JobShared.USER: (2, 0), JobShared.MCS: (3, 0), JobShared.TOPO: (4, 0),
}  # fmt: skip
"""As 26.05 tells it: `exclusive` and `oversubscribe`."""
_MOST_CPUS = NO_VAL - 1
"""No more fit into the record, whatever a user asks for; so large a job never runs."""


def show_request(info: JobInfo, cluster: Cluster, job: Job, partition: Partition | None, sizes: Sizes) -> None:
    """Write it into a job's record."""
    spec = job.spec
    cpus, mask = requested_cpus(job), partition.node_mask if partition else 0
    of_nodes = sizes_of(cluster, mask, sizes)
    size = cpus, requested_memory_mib(cluster, job, sizes)
    info.tres_req_str = tres_text(cluster, tres.asked_for(cluster, spec, job.partition, size))
    info.num_cpus = cpus
    needed = _nodes_for_the_rest(spec, of_nodes, counts_memory=cluster.settings.memory_is_consumed)
    needed = min(needed, spec.max_nodes or needed, mask.bit_count())
    info.num_nodes = max(_expected_nodes(spec, cpus, of_nodes.most_cpus), needed)
    info.num_tasks = spec.num_tasks or max(spec.min_nodes, 1)
    info.cpus_per_task = spec.cpus_per_task or 1
    info.shared = _shared(partition, _asked(spec, cluster))
    info.exclusive, info.oversubscribe = SHARED_APART.get(info.shared, (0, 0))
    if partition and partition.over_subscribe.upper() == "YES" and info.shared not in (JobShared.NONE, JobShared.OK):
        info.oversubscribe = int(JobOversubscribe.OK)
    tasks_on_a_node = 1 if spec.overcommit else spec.ntasks_per_node or 1
    least = max(spec.min_cpus_per_node or 1, (spec.cpus_per_task or 1) * tasks_on_a_node)
    info.pn_min_cpus = min(least, NO_VAL16 - 1)
    info.pn_min_memory = requested_memory(spec)


def requested_cpus(job: Job) -> int:
    """CPUs that a job asks for."""
    return min(tres.least_cpus(job.spec), _MOST_CPUS)


def requested_memory(spec: JobSpec) -> int:
    """`pn_min_memory`: MiB per node, or per CPU with the flag that says so; 0 is all of a node's."""
    if spec.memory_per_cpu_mib is not None:
        return MEM_PER_CPU | spec.memory_per_cpu_mib
    if spec.memory_is_default and spec.memory_per_node_mib is None and not spec.mem_per_tres:
        return MEM_PER_CPU  # DefMemPerCPU=0
    return spec.memory_per_node_mib or 0


def requested_memory_mib(cluster: Cluster, job: Job, sizes: Sizes) -> int:
    """Memory that a job asks for over all its nodes, but for that of its GPUs. Who names none may use all that a node
    has, also where it is not counted: sacct of 22.05 makes up a figure for a job that has none."""
    spec, partition = job.spec, cluster.partitions.get(job.partition)
    if spec.memory_per_cpu_mib is not None:
        return spec.memory_per_cpu_mib * requested_cpus(job)
    if spec.memory_per_node_mib or (spec.memory_per_node_mib is None and spec.mem_per_tres):
        return (spec.memory_per_node_mib or 0) * spec.min_nodes
    return sizes_of(cluster, partition.node_mask if partition else 0, sizes).least_memory_mib * spec.min_nodes


def sharing_of(job: Job, cluster: Cluster) -> int:
    """How a job shares its nodes, as a `JobShared`; NO_VAL16 where nobody says it."""
    return _shared(cluster.partitions.get(job.partition), _asked(job.spec, cluster))


def _asked(spec: JobSpec, cluster: Cluster) -> int:
    """A job that has a say in the system's cores has its nodes alone."""
    if spec.core_spec is not None and cluster.settings.jobs_may_spare_cores:
        return int(JobShared.NONE)
    return NO_VAL16 if spec.exclusive is None else spec.exclusive


def _shared(partition: Partition | None, asked: int) -> int:
    """How a job shares its nodes, as its partition has it, else as it was asked for."""
    match partition.over_subscribe.upper() if partition else "NO":
        case "FORCE":
            return int(JobShared.OK)
        case "EXCLUSIVE":
            return int(JobShared.NONE)
    return int(JobShared.USER) if partition and partition.exclusive_user and asked != JobShared.NONE else asked


def _expected_nodes(spec: JobSpec, cpus: int, cpus_per_node: int) -> int:
    """Nodes that a waiting job is expected to take: each has whole tasks, as many as the job says or as fit."""
    cpus_per_task = spec.cpus_per_task or 1
    tasks = -(-cpus // cpus_per_task)
    if spec.ntasks_per_node:
        return max(spec.min_nodes, -(-(spec.num_tasks or tasks) // spec.ntasks_per_node))
    return max(spec.min_nodes, -(-tasks // max(1, cpus_per_node // cpus_per_task)))


def _nodes_for_the_rest(spec: JobSpec, sizes: NodeSizes, *, counts_memory: bool) -> int:
    """The fewest nodes that have a job's cores, memory and devices."""
    tasks = spec.num_tasks or 1
    wanted_and_room = [(tasks, sizes.most_cores * (spec.ntasks_per_core or 0))]
    if counts_memory and spec.memory_per_cpu_mib:
        wanted_and_room.append((tres.least_cpus(spec), sizes.most_memory_mib // spec.memory_per_cpu_mib))
    for ask in valid_asks_of(spec):
        counts = (sum(e.count for e in devices if e.is_consumed and ask.matches(e)) for devices in sizes.equipments)
        wanted_and_room.append((ask.total(1, tasks), max(counts, default=0)))
    return max((-(-wanted // room) for wanted, room in wanted_and_room if room), default=1)
