"""What a job is given where its user left something open: a partition, memory, a time limit."""

from flurm.core.places.asks import valid_asks_of
from flurm.core.places.memory import within_limits
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED


def default_partition(cluster: Cluster) -> Partition | None:
    """The partition of jobs that name none."""
    return next((p for p in cluster.partitions.values() if p.is_default), None)


def partition_names(cluster: Cluster, spec: JobSpec) -> tuple[str, ...]:
    """The partitions that a job is for: those it names, else the default one, or their alternates."""
    if not spec.partitions:
        default = default_partition(cluster)
        return (open_partition(cluster, default.name),) if default else ()
    return tuple(dict.fromkeys([open_partition(cluster, name) for name in spec.partitions]))


def open_partition(cluster: Cluster, name: str) -> str:
    """The partition of this name, or the one that takes its jobs where it takes none (slurm.conf(5), Alternate)."""
    partition = cluster.partitions.get(name)
    seen: set[str] = set()
    while partition is not None and not partition.takes_jobs and cluster.machine_version >= 2 and name not in seen:
        seen.add(name)
        partition = cluster.partitions.get(partition.alternate or "")
        name = partition.name if partition is not None else name
    return name


def with_defaults(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Fill in what the user left open, from the partition and the settings."""
    partitions = partition_names(cluster, spec)
    changes: dict[str, object] = {"partitions": partitions} if partitions != spec.partitions else {}
    if spec.memory_per_cpu_mib is None and spec.memory_per_node_mib is None and partitions:
        named = cluster.partitions[partitions[0]]
        changes |= _memory_by_gpus(cluster, spec, named) or _default_memory(cluster, named)
    spec = spec.with_(**changes) if changes else spec
    if not partitions or cluster.machine_version < 2:
        return spec
    first = cluster.partitions[partitions[0]]
    if spec.max_nodes is None and spec.min_nodes < first.min_nodes:
        spec = spec.with_(min_nodes=first.min_nodes)
    limited = within_limits(cluster.settings, spec, first)
    return spec.with_(**limited) if limited else spec


def _memory_by_gpus(cluster: Cluster, spec: JobSpec, partition: Partition) -> dict[str, object]:
    each_mib = partition.memory_per_gpu_mib or cluster.settings.memory_per_gpu_mib
    if not (each_mib or spec.mem_per_tres) or cluster.machine_version < 2:
        return {}
    has_gpus = any(ask.name == GPU for ask in valid_asks_of(spec))
    return {"mem_per_tres": spec.mem_per_tres or f"gres/gpu:{each_mib}"} if has_gpus else {}


def _default_memory(cluster: Cluster, partition: Partition) -> dict[str, object]:
    settings = cluster.settings
    for per_cpu, per_node in (
        (partition.default_memory_per_cpu_mib, partition.default_memory_per_node_mib),
        (settings.default_memory_per_cpu_mib, settings.default_memory_per_node_mib),
    ):
        if per_cpu:
            return {"memory_per_cpu_mib": per_cpu}
        if per_node:
            return {"memory_per_node_mib": per_node}
    return {"memory_per_node_mib": 0}


def time_limit_at(job: Job, partition: Partition, now_s: int) -> int:
    """Minutes the job may run if it starts now: no longer than to its deadline, where it takes less."""
    limit, room = time_limit_of(job, partition), (job.spec.deadline_s - now_s) // 60
    takes_less = job.spec.time_limit_min is None or job.spec.time_min_min is not None
    return max(1, room) if job.spec.deadline_s and takes_less and room < limit else limit


def least_minutes(cluster: Cluster, spec: JobSpec) -> int:
    """What the job is worth starting for."""
    if (known := spec.time_min_min or spec.time_limit_min) is not None:
        return known
    partition = cluster.partitions.get(next(iter(partition_names(cluster, spec)), ""))
    return (partition.default_time_min if partition else None) or 1


def time_limit_of(job: Job, partition: Partition) -> int:
    """Minutes the job may run in the partition."""
    if job.spec.time_limit_min is not None:
        return job.spec.time_limit_min
    if partition.default_time_min is not None:
        return partition.default_time_min
    return partition.max_time_min if partition.max_time_min is not None else UNLIMITED
