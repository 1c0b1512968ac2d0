"""Recompute the derived fields of a pending job after an update.

sbatch sends more than the user typed: `-n 6` implies six CPUs, and `-c 4` four per node. MaxMemPerCPU may add further
CPUs. If these values were kept, a job made smaller would still wait for its old size. Fields that the update sets
explicitly are left alone.
"""

from collections.abc import Collection

from flurm.core.compat.dispatch import versioned
from flurm.core.jobs import task_licenses
from flurm.core.jobs.accounts import with_account_defaults
from flurm.core.jobs.defaults import (
    add_cpus_for_memory,
    restore_requested_cpus,
    sync_tres_per_task,
    with_default_memory,
    with_default_time,
)
from flurm.core.jobs.implicit_time_limit import with_implicit_limit
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.select.gres_request import TRES_FIELDS, replace_gres_count, valid_gres_requests_of
from flurm.core.select.oversubscription import MAY_SHARE, WHOLE_NODES

_MAX_COUNT = UNLIMITED - 2
"""The largest task or CPU count that the protocol can carry. A job this large never runs."""


@versioned
def recompute_derived(cluster: Cluster, old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Recompute the job spec fields that follow from others, such as CPUs from tasks, after an update.

    `spec` is `old` with the `changed` fields already updated.
    """
    spec = _recompute(cluster, restore_requested_cpus(old), restore_requested_cpus(spec, keep=changed), changed)
    spec = task_licenses.recompute_totals(cluster, old, spec, changed)
    partition = cluster.partitions.get(spec.partitions[0]) if len(spec.partitions) == 1 else None
    return spec if partition is None else add_cpus_for_memory(cluster, spec, partition)


def _recompute(cluster: Cluster, old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Recompute the node, GRES, task, CPU, memory and time fields that a job update affects indirectly.

    `spec` is `old` with the `changed` fields already updated. MaxMemPerCPU is ignored.
    """
    spec = _recompute_node_range(old, spec, changed)
    if (spec.min_nodes, spec.max_nodes) != (old.min_nodes, old.max_nodes) and not any(
        e in changed for e in TRES_FIELDS
    ):
        spec = _recompute_gres_total(spec)
    spec = _recompute_task_count(old, spec, changed)
    if (spec.num_tasks, spec.cpus_per_task, spec.min_nodes) != (old.num_tasks, old.cpus_per_task, old.min_nodes):
        spec = _recompute_cpus(old, spec, changed)
    if "min_cpus" not in changed and old.min_cpus == _cpus_for_gres(old) != _cpus_for_gres(spec):
        spec = spec.with_(
            min_cpus=max(_cpus_for_gres(spec), spec.min_nodes if spec.overcommit else _implied_cpu_count(spec))
        )
    if "exclusive" in changed and spec.exclusive == WHOLE_NODES:  # scontrol's encoding of OverSubscribe=NO
        spec = spec.with_(exclusive=None if old.exclusive == MAY_SHARE else old.exclusive)
    if "partitions" in changed and len(spec.partitions) > 1 and (first := cluster.partitions.get(spec.partitions[0])):
        spec = with_default_time(spec, first)
    return _recompute_time_limit(cluster, _recompute_memory(cluster, spec, changed), changed)


def _recompute_node_range(old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Keep the maximum and the list of allowed node counts consistent with an updated node count."""
    if "node_counts" not in changed and ("min_nodes" in changed or "max_nodes" in changed):
        spec = spec.with_(node_counts=())
    # scontrol 22.05 omits the maximum
    if "min_nodes" in changed and "max_nodes" not in changed and old.max_nodes is not None:
        is_exact = old.max_nodes == old.min_nodes
        spec = spec.with_(max_nodes=spec.min_nodes if is_exact else max(spec.min_nodes, old.max_nodes))
    return spec


def _recompute_task_count(old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Recompute the task count if it follows from other fields and the update does not set it."""
    was_derived = old.num_tasks and old.num_tasks == _implied_task_count(old)
    is_implied = "ntasks_per_node" in changed and (not old.num_tasks or spec.max_nodes == spec.min_nodes)
    if "num_tasks" not in changed and (was_derived or is_implied):
        spec = spec.with_(num_tasks=_implied_task_count(spec) or spec.num_tasks)
    return spec


def _recompute_gres_total(spec: JobSpec) -> JobSpec:
    """Adjust per-job GRES counts (--gpus) to the node count: the per-node count, or at least one per node."""
    for gres in valid_gres_requests_of(spec):
        if not (spec.tres_per_job and gres.per_job) or gres.per_task or gres.per_socket:
            continue
        max_count = gres.per_node * (spec.max_nodes or 0) or gres.per_job
        if (count := max(min(gres.per_job, max_count), (gres.per_node or 1) * spec.min_nodes)) != gres.per_job:
            spec = spec.with_(tres_per_job=replace_gres_count(spec.tres_per_job, gres, count))
    return spec


def _implied_task_count(spec: JobSpec) -> int:
    """Return the minimum node count times --ntasks-per-node, or 0 if that is unset."""
    return min(spec.min_nodes * (spec.ntasks_per_node or 0), _MAX_COUNT)


def _implied_cpu_count(spec: JobSpec) -> int:
    """Return the task count (or node count) times the CPUs per task."""
    return min((spec.num_tasks or spec.min_nodes) * (spec.cpus_per_task or 1), _MAX_COUNT)


def _cpus_for_gres(spec: JobSpec) -> int:
    """Return the total number of CPUs implied by --cpus-per-gpu."""
    size = spec.min_nodes, spec.num_tasks or spec.min_nodes, spec.sockets_per_node or 1
    return min(sum(gres.total(*size) * gres.cpus_per_gres for gres in valid_gres_requests_of(spec)), _MAX_COUNT)


def _recompute_cpus(old: JobSpec, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Update the total and per-node CPU minimums if they were derived from the old task layout."""
    if "min_cpus" not in changed and old.min_cpus <= _implied_cpu_count(old) and not spec.overcommit:
        spec = spec.with_(min_cpus=_implied_cpu_count(spec))
    if "min_cpus_per_node" not in changed and old.min_cpus_per_node == old.cpus_per_task:
        spec = spec.with_(min_cpus_per_node=spec.cpus_per_task)
    return sync_tres_per_task(spec)


def _recompute_time_limit(cluster: Cluster, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Refresh the time limit of an updated job without --time, or mark it explicit if just set."""
    if not spec.takes_max_time or not spec.partitions:
        return spec
    if "time_limit_min" in changed and spec.time_limit_min is not None:
        return spec.with_(takes_max_time=False)
    return spec.with_(time_limit_min=with_implicit_limit(cluster, with_account_defaults(cluster, spec)).time_limit_min)


def _recompute_memory(cluster: Cluster, spec: JobSpec, changed: Collection[str]) -> JobSpec:
    """Resolve the memory options after an update.

    The most recently set option wins. Per-GPU memory is dropped with the job's last GPU.
    """
    if "memory_per_cpu_mib" in changed or "memory_per_node_mib" in changed:
        if spec.memory_per_cpu_mib == 0:  # as at submission: all node memory
            spec = spec.with_(memory_per_cpu_mib=None, memory_per_node_mib=0)
        return spec.with_(memory_is_default=False, mem_per_tres=None)
    if "mem_per_tres" in changed and spec.mem_per_tres:
        return spec.with_(memory_is_default=False)
    if spec.mem_per_tres and not any(gres.name == GPU for gres in valid_gres_requests_of(spec)):
        spec = spec.with_(mem_per_tres=None, memory_is_default=True)
    partition = cluster.partitions.get(spec.partitions[0]) if spec.partitions else None
    return spec if partition is None else with_default_memory(cluster, spec, partition)
