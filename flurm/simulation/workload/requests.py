"""The submissions that recorded jobs stand for.

Accounting records what a job got, and not which parts of that were defaults. A replay under other settings must apply
other defaults, so a value that equals the recording cluster's default counts as not requested.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from flurm.core.jobs.access_checks import resolve_spec
from flurm.core.jobs.defaults import default_partition
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU, Grant
from flurm.core.records.jobs import JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.select.proportional import ProportionalDefaults
from flurm.simulation.workload.traces import TraceJob

_PROPORTIONAL = ProportionalDefaults(sets_memory=True, sets_cpus=True, gpu_name=GPU)


class Submission(NamedTuple):
    """A job, or a job array with one entry in `jobs` for each task."""

    spec: JobSpec
    jobs: tuple[TraceJob, ...]

    @property
    def submit_s(self) -> int:
        """The time of the submission."""
        return self.jobs[0].submit_s


def build_submissions(cluster: Cluster, trace: Iterable[TraceJob], *, is_own_history: bool) -> list[Submission]:
    """Return the submissions of a trace in order of time. `is_own_history` means that `cluster` has recorded it."""
    groups: dict[object, list[TraceJob]] = {}
    for number, job in enumerate(sorted(trace, key=lambda job: job.submit_s)):
        groups.setdefault((job.array_id, job.user, job.submit_s) if job.array_id else number, []).append(job)
    specs: dict[TraceJob, JobSpec] = {}
    submissions = []
    for jobs in groups.values():
        jobs.sort(key=lambda job: job.array_task)
        request = Counter(map(_request_of, jobs)).most_common(1)[0][0]._replace(limit_s=max(map(_limit_s, jobs)))
        if (spec := specs.get(request)) is None:
            spec = _build_spec(cluster, request)
            spec = specs[request] = _without_defaults(cluster, spec, request) if is_own_history else spec
        eligible_s = min(job.eligible_s for job in jobs)
        submissions.append(
            Submission(spec.with_(begin_s=eligible_s) if eligible_s > jobs[0].submit_s else spec, tuple(jobs))
        )
    return submissions


def _request_of(job: TraceJob) -> TraceJob:
    """Return a job without the fields that tell it from others with the same request."""
    return job._replace(submit_s=0, run_s=0, limit_s=0, eligible_s=0, array_id=0, array_task=0, id=0)


def _limit_s(job: TraceJob) -> int:
    """Return a job's time limit, raised to its run time if the job was allowed to run longer."""
    return max(job.limit_s, job.run_s)


def _build_spec(cluster: Cluster, job: TraceJob) -> JobSpec:
    """Return a request for exactly the recorded resources. Unknown memory is negligible."""
    nodes = max(1, job.nodes)
    is_even = job.nodes > 0 and job.cpus % nodes == 0 and (job.gpus > 0 or job.memory_mib > 0)
    return JobSpec(
        (cluster.registry.users[job.user].uid or 0) if job.uid is None else job.uid,
        user_name=job.user,
        account=job.account or None,
        qos=job.qos if job.qos in cluster.registry.qos else None,
        partitions=tuple(name for name in job.partition.split(",") if name in cluster.partitions),
        features=job.features or None,
        min_nodes=nodes,
        max_nodes=nodes if is_even else None,
        min_cpus=job.cpus,
        num_tasks=nodes if is_even else job.cpus,
        cpus_per_task=job.cpus // nodes if is_even else 1 if job.gpus else None,
        memory_per_node_mib=job.memory_mib // nodes or None if is_even else None,
        memory_per_cpu_mib=None if is_even and job.memory_mib >= nodes else max(1, job.memory_mib // job.cpus),
        tres_per_job=":".join(filter(None, ("gres:gpu", job.gpu_type, str(job.gpus)))) if job.gpus else None,
        time_limit_min=None if job.limit_s == UNLIMITED else -(-job.limit_s // 60),
    )


def _without_defaults(cluster: Cluster, spec: JobSpec, job: TraceJob) -> JobSpec:
    """Remove from a request the values that the cluster would fill in anyway."""
    if (default := default_partition(cluster)) is not None and spec.partitions == (default.name,):
        spec = spec.with_(partitions=())
    if not (spec.partitions or default):
        return spec
    no_memory = {"memory_per_node_mib": None, "memory_per_cpu_mib": None}
    resolved = resolve_spec(cluster, spec.with_(qos=None, time_limit_min=None, **no_memory))
    if resolve_spec(cluster, spec.with_(account=None)).account == spec.account:
        spec = spec.with_(account=None)
    if resolved.qos == spec.qos:
        spec = spec.with_(qos=None)
    if resolved.time_limit_min == spec.time_limit_min:
        spec = spec.with_(time_limit_min=None)
    default_mib = (resolved.memory_per_cpu_mib or 0) * job.cpus or (resolved.memory_per_node_mib or 0) * spec.min_nodes
    has_default_cpus, has_default_memory = _has_proportional_defaults(cluster, job)
    if has_default_memory or job.memory_mib == default_mib:
        spec = spec.with_(**no_memory)
    if has_default_cpus:
        spec = spec.with_(min_cpus=spec.min_nodes, num_tasks=None, cpus_per_task=None)
    return spec


def _has_proportional_defaults(cluster: Cluster, job: TraceJob) -> tuple[bool, bool]:
    """Return whether a job's CPUs, and its memory, are what `proportional_defaults` gives it on one of the nodes."""
    count, cpus, memory = max(1, job.nodes), False, False
    gpus = (Grant(GPU, count=job.gpus // count),)
    for node in cluster.nodes.values() if cluster.settings.proportional_defaults else ():
        cores = job.cpus // count // node.cpus_per_core
        cpus |= job.gpus > 0 and cores == max(1, _PROPORTIONAL.cores_on(node, gpus))
        memory |= job.memory_mib // count == _PROPORTIONAL.memory_on(node, cores, gpus)
    return cpus, memory
