"""What a job is given where its user left something open: a partition, memory, a time limit."""

import re
from collections.abc import Collection

import msgspec

from flurm.core.places.asks import valid_asks_of
from flurm.core.places.memory import default_memory, usual_memory, within_limits
from flurm.core.policy.terms import terms_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import Job, JobSpec, Unwidened
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED

_CPUS = re.compile(r"\bcpu([=:])[0-9]+")


def default_partition(cluster: Cluster) -> Partition | None:
    """The partition of jobs that name none."""
    return next((p for p in cluster.partitions.values() if p.is_default), None)


def usual_partition(cluster: Cluster, reservation: str | None) -> Partition | None:
    """The partition of a job that names none: that of its reservation, if it names only one, else the default one."""
    named = cluster.reservations.get(reservation or "") if cluster.machine_version >= 2 else None
    return (cluster.partitions.get(named.partition or "") if named else None) or default_partition(cluster)


def partition_names(cluster: Cluster, spec: JobSpec) -> tuple[str, ...]:
    """The partitions that a job is for: those it names, else the usual one, or their alternates."""
    if not spec.partitions:
        default = usual_partition(cluster, spec.reservation)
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
    """Fill in what the user left open, from the settings and the first partition. What a partition makes of a request
    is left until the start where there are several."""
    partitions = partition_names(cluster, spec)
    if not partitions:
        return spec
    first = cluster.partitions[partitions[0]]
    spec = _with_memory(cluster, spec if partitions == spec.partitions else spec.with_(partitions=partitions), first)
    if cluster.machine_version < 2:
        return spec
    spec = with_time_of_first(spec, first)
    if len(partitions) > 1:
        return spec
    if spec.max_nodes is None and spec.min_nodes < first.min_nodes:
        spec = spec.with_(min_nodes=max(spec.min_nodes, terms_of(cluster, spec, first.name).relaxed(first).min_nodes))
    return widened(cluster, spec, first)


def with_time_of_first(spec: JobSpec, first: Partition) -> JobSpec:
    """Only the first partition's DefaultTime counts, as it is now, wherever and whenever the job runs."""
    if spec.time_limit_min is not None:
        return spec
    return spec.with_(time_limit_min=first.default_time_min, takes_max_time=first.default_time_min is None)


def as_it_runs(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    """What a job is told that it has, which starts in this partition; the same record where that says so already."""
    if cluster.machine_version < 2:
        return spec
    if spec.takes_max_time and spec.time_limit_min is not None:  # its limits gave that for this run only
        spec = spec.with_(time_limit_min=None)
    return widened(cluster, with_usual_memory(cluster, spec, partition), partition)


def with_usual_memory(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    """With the memory that this partition gives, unless its user has named some."""
    usual = usual_memory(cluster.settings, spec, partition) if spec.memory_is_default else {}
    return spec if all(getattr(spec, name) == value for name, value in usual.items()) else spec.with_(**usual)


def with_cpus_of_a_task(tres_per_task: str, cpus: int) -> str:
    """A text such as `cpu=2,gres/gpu=1`, in which newer clients say --cpus-per-task once more."""
    return _CPUS.sub(rf"cpu\g<1>{cpus}", tres_per_task)


def with_one_task_size(spec: JobSpec) -> JobSpec:
    """With the CPUs of a task in that text too, whoever has changed them: srun ends where it is told two numbers."""
    if not (spec.tres_per_task and spec.cpus_per_task):
        return spec
    text = with_cpus_of_a_task(spec.tres_per_task, spec.cpus_per_task)
    return spec if text == spec.tres_per_task else spec.with_(tres_per_task=text)


def _with_memory(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    if spec.memory_per_cpu_mib == 0 and cluster.machine_version >= 2:
        return spec.with_(memory_per_cpu_mib=None, memory_per_node_mib=0)  # as --mem=0: all that its nodes have
    if spec.memory_per_cpu_mib is not None or spec.memory_per_node_mib is not None:
        return spec
    if cluster.machine_version >= 2:
        if not spec.mem_per_tres:
            return with_usual_memory(cluster, spec.with_(memory_is_default=True), partition)
        if any(ask.name == GPU for ask in valid_asks_of(spec)):
            return spec
    return spec.with_(**default_memory(cluster.settings, partition))


def widened(cluster: Cluster, spec: JobSpec, partition: Partition) -> JobSpec:
    """With the CPUs that pay for its memory. Memory that has been paid for stays as it is, until an update."""
    if limited := within_limits(cluster, spec, partition):
        was = spec.unwidened or Unwidened(*(getattr(spec, name) for name in Unwidened.__struct_fields__))
        spec = spec.with_(**limited, memory_is_default=False, unwidened=was)
    return with_one_task_size(spec)


def unwidened(spec: JobSpec, kept: Collection[str] = ()) -> JobSpec:
    """As it was asked for before it was `widened`, but for the `kept` fields."""
    if spec.unwidened is None:
        return spec
    fields = {name: value for name, value in msgspec.structs.asdict(spec.unwidened).items() if name not in kept}
    return with_one_task_size(spec.with_(**fields, unwidened=None))


def time_limit_at(job: Job, partition: Partition, now_s: int) -> int:
    """Minutes the job may run if it starts now: no longer than to its deadline, where it takes less."""
    limit, room = time_limit_of(job, partition), (job.spec.deadline_s - now_s) // 60
    takes_less = job.spec.has_open_time or job.spec.time_limit_min == UNLIMITED or job.spec.time_min_min is not None
    return max(1, room) if job.spec.deadline_s and takes_less and room < limit else limit


def misses_its_deadline(cluster: Cluster, spec: JobSpec, now_s: int) -> bool:
    """Whether a job that starts now cannot end in time any more."""
    return bool(spec.deadline_s) and now_s + 60 * _least_minutes(cluster, spec) > spec.deadline_s


def _least_minutes(cluster: Cluster, spec: JobSpec) -> int:
    """What the job is worth starting for."""
    if spec.takes_max_time:
        return spec.time_min_min or 1
    if (known := spec.time_min_min or spec.time_limit_min) is not None:
        return 1 if known == UNLIMITED else known
    partition = cluster.partitions.get(next(iter(partition_names(cluster, spec)), ""))
    return (partition.default_time_min if partition else None) or 1


def lacks_its_least_time(cluster: Cluster, spec: JobSpec) -> bool:
    """Whether a job with its defaults gets less than --time-min in each of its partitions."""
    if not spec.time_min_min:
        return False
    if spec.time_limit_min is not None:
        relaxed = (terms_of(cluster, spec, name).relaxed(cluster.partitions[name]) for name in spec.partitions)
        return all(min(spec.time_limit_min, each.max_time_min) < spec.time_min_min for each in relaxed)
    return all(cluster.partitions[n].usual_time_min(spec.takes_max_time) < spec.time_min_min for n in spec.partitions)


def time_limit_of(job: Job, partition: Partition) -> int:
    """Minutes the job may run in the partition."""
    spec = job.spec
    return partition.usual_time_min(spec.takes_max_time) if spec.time_limit_min is None else spec.time_limit_min
