"""Defaults for the partition, memory and time limit of a job."""

import re
from collections.abc import Collection

import msgspec

from flurm.core.compat.dispatch import versioned
from flurm.core.policy.effective_limits import effective_limits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import Job, JobSpec, OriginalCpuMemory
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.select.gres_request import valid_gres_requests_of
from flurm.core.select.memory import default_memory, default_memory_fields, max_mem_per_cpu_changes

_CPUS = re.compile(r"\bcpu([=:])[0-9]+")


def default_partition(cluster: Cluster) -> Partition | None:
    """Return the cluster's default partition, or None."""
    return next((p for p in cluster.partitions.values() if p.is_default), None)


@versioned
def implicit_partition(cluster: Cluster, reservation: str | None) -> Partition | None:
    """Return the partition for a job that names none: its single reservation's, or else the default."""
    record = cluster.reservations.get(reservation or "")
    return (cluster.partitions.get(record.partition or "") if record else None) or default_partition(cluster)


def partition_names(cluster: Cluster, spec: JobSpec) -> tuple[str, ...]:
    """Return the job's requested or implicit partitions, with closed ones replaced by their alternates."""
    if not spec.partitions:
        default = implicit_partition(cluster, spec.reservation)
        return (resolve_alternate(cluster, default.name),) if default else ()
    return tuple(dict.fromkeys([resolve_alternate(cluster, name) for name in spec.partitions]))


@versioned
def resolve_alternate(cluster: Cluster, name: str) -> str:
    """Follow Alternate (slurm.conf(5)) from a partition until one accepts jobs, and return its name."""
    partition = cluster.partitions.get(name)
    seen: set[str] = set()
    while partition is not None and not partition.accepts_jobs and name not in seen:
        seen.add(name)
        partition = cluster.partitions.get(partition.alternate or "")
        name = partition.name if partition is not None else name
    return name


def with_defaults(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Fill in unspecified fields from the cluster settings and the job's first partition.

    For a job with several partitions, partition-specific adjustments are deferred until it starts.
    """
    partitions = partition_names(cluster, spec)
    if not partitions:
        return spec
    first = cluster.partitions[partitions[0]]
    spec = spec if partitions == spec.partitions else spec.with_(partitions=partitions)
    return with_partition_defaults(cluster, spec, first)


@versioned
def with_partition_defaults(cluster: Cluster, spec: JobSpec, first: Partition) -> JobSpec:
    """Apply the first partition's default memory and time.

    MinNodes and MaxMemPerCPU apply too if the job has no other partition.
    """
    spec = _resolve_memory(cluster, spec, first)
    spec = with_default_time(spec, first)
    if len(spec.partitions) > 1:
        return spec
    if spec.max_nodes is None and spec.min_nodes < first.min_nodes:
        spec = spec.with_(
            min_nodes=max(
                spec.min_nodes, effective_limits_of(cluster, spec, first.name).relax_partition(first).min_nodes
            )
        )
    return add_cpus_for_memory(cluster, spec, first)


def with_default_time(spec: JobSpec, first: Partition) -> JobSpec:
    """Apply the first partition's current DefaultTime to a spec that has no time limit."""
    if spec.time_limit_min is not None:
        return spec
    return spec.with_(time_limit_min=first.default_time_min, takes_max_time=first.default_time_min is None)


@versioned
def spec_at_start(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    """Return the spec adjusted to the partition in which the job starts, or the same object if unchanged."""
    if spec.takes_max_time and spec.time_limit_min is not None:  # an implicit limit applies to this run only
        spec = spec.with_(time_limit_min=None)
    return add_cpus_for_memory(cluster, with_default_memory(cluster, spec, partition), partition)


def with_default_memory(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    """Return the spec with the partition's default memory, unless the user requested memory."""
    memory = default_memory_fields(cluster.settings, spec, partition) if spec.memory_is_default else {}
    return spec if all(getattr(spec, name) == value for name, value in memory.items()) else spec.with_(**memory)


def replace_tres_cpus(tres_per_task: str, cpus: int) -> str:
    """Replace the CPU count in a TRES string such as `cpu=2,gres/gpu=1`, which mirrors --cpus-per-task."""
    return _CPUS.sub(rf"cpu\g<1>{cpus}", tres_per_task)


def sync_tres_per_task(spec: JobSpec) -> JobSpec:
    """Make `tres_per_task` agree with `cpus_per_task`, because srun exits if they differ."""
    if not (spec.tres_per_task and spec.cpus_per_task):
        return spec
    text = replace_tres_cpus(spec.tres_per_task, spec.cpus_per_task)
    return spec if text == spec.tres_per_task else spec.with_(tres_per_task=text)


def _resolve_memory(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    """Normalize a spec's memory request, applying the default if there is none."""
    if spec.memory_per_cpu_mib == 0:
        return spec.with_(memory_per_cpu_mib=None, memory_per_node_mib=0)  # like --mem=0: all node memory
    if spec.memory_per_cpu_mib is not None or spec.memory_per_node_mib is not None:
        return spec
    if not spec.mem_per_tres:
        return with_default_memory(cluster, spec.with_(memory_is_default=True), partition)
    if any(gres.name == GPU for gres in valid_gres_requests_of(spec)):
        return spec
    return spec.with_(**default_memory(cluster.settings, partition))


def add_cpus_for_memory(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    """Increase a spec's CPUs so that its memory fits MaxMemPerCPU, and save the original request.

    The adjusted memory then stays fixed until the job is updated.
    """
    if adjustments := max_mem_per_cpu_changes(cluster, spec, partition):
        original = spec.original_request or OriginalCpuMemory(
            *(getattr(spec, name) for name in OriginalCpuMemory.__struct_fields__)
        )
        spec = spec.with_(**adjustments, memory_is_default=False, original_request=original)
    return sync_tres_per_task(spec)


def restore_requested_cpus(spec: JobSpec, keep: Collection[str] = ()) -> JobSpec:
    """Restore the CPU and memory request as it was before adjustment for MaxMemPerCPU.

    The fields in `keep` are not restored.
    """
    if spec.original_request is None:
        return spec
    fields = {name: value for name, value in msgspec.structs.asdict(spec.original_request).items() if name not in keep}
    return sync_tres_per_task(spec.with_(**fields, original_request=None))


def time_limit_at(job: Job, partition: Partition, now_s: int) -> int:
    """Return the time limit in minutes for a start now, shortened to the deadline if the limit is flexible."""
    limit, until_deadline = time_limit_of(job, partition), (job.spec.deadline_s - now_s) // 60
    is_flexible = (
        job.spec.has_implicit_time_limit or job.spec.time_limit_min == UNLIMITED or job.spec.time_min_min is not None
    )
    return max(1, until_deadline) if job.spec.deadline_s and is_flexible and until_deadline < limit else limit


def misses_deadline(cluster: Cluster, spec: JobSpec, now_s: int) -> bool:
    """Return whether a job that starts at `now_s` cannot finish by its deadline."""
    return bool(spec.deadline_s) and now_s + 60 * _min_run_minutes(cluster, spec) > spec.deadline_s


def _min_run_minutes(cluster: Cluster, spec: JobSpec) -> int:
    """Return the shortest time limit with which the job may start."""
    if spec.takes_max_time:
        return spec.time_min_min or 1
    if (minutes := spec.time_min_min or spec.time_limit_min) is not None:
        return 1 if minutes == UNLIMITED else minutes
    partition = cluster.partitions.get(next(iter(partition_names(cluster, spec)), ""))
    return (partition.default_time_min if partition else None) or 1


def cannot_meet_time_min(cluster: Cluster, spec: JobSpec) -> bool:
    """Return whether a spec with defaults applied would get less than --time-min in all its partitions."""
    if not spec.time_min_min:
        return False
    if spec.time_limit_min is not None:
        relaxed = (
            effective_limits_of(cluster, spec, name).relax_partition(cluster.partitions[name])
            for name in spec.partitions
        )
        return all(min(spec.time_limit_min, partition.max_time_min) < spec.time_min_min for partition in relaxed)
    return all(
        cluster.partitions[n].implicit_time_limit_min(spec.takes_max_time) < spec.time_min_min for n in spec.partitions
    )


def time_limit_of(job: Job, partition: Partition) -> int:
    """Return the job's time limit in minutes, falling back to the partition's default or maximum."""
    spec = job.spec
    return (
        partition.implicit_time_limit_min(spec.takes_max_time) if spec.time_limit_min is None else spec.time_limit_min
    )
