"""A job's memory requirement under defaults and limits (MaxMemPerCPU and MaxMemPerNode).

A partition's limit replaces the cluster's. A job that exceeds the per-CPU limit gets more CPUs, and one that exceeds
the per-node limit stays pending.

If memory is not a consumable resource, jobs hold none. An explicit request is still checked against these limits and
the node size.
"""

from typing import Any, NamedTuple

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Node, Partition
from flurm.core.select.gres_request import valid_gres_requests_of
from flurm.core.select.request import ResourceRequest, takes_whole_nodes

UNSET_MEMORY: dict[str, Any] = dict.fromkeys(("memory_per_cpu_mib", "memory_per_node_mib", "mem_per_tres"))
"""The three mutually exclusive memory fields, all set to None."""


class MemoryDemand(NamedTuple):
    """The memory that a job needs on each node, either per CPU or per node."""

    per_cpu_mib: int = 0
    per_node_mib: int = 0
    all_of_node: bool = False
    """--mem=0."""
    cpu_factor: int = 1
    """The number of CPUs allocated for each CPU requested."""
    min_cpus: int = 1
    """The minimum CPUs on each node."""
    max_mib: int | None = None
    """The per-node memory limit."""

    def exceeds_limit(self, min_cpus: int) -> bool:
        """Return whether the job exceeds the per-node memory limit even with its minimum CPUs on a node."""
        return self.max_mib is not None and max(self.per_node_mib, self.per_cpu_mib * min_cpus) > self.max_mib

    def exceeds_limit_on(self, node: Node, threads: int | None) -> bool:
        """Return whether using all of a node's memory or CPUs would exceed the per-node memory limit."""
        if self.all_of_node:
            return self.max_mib is not None and node.job_memory_mib > self.max_mib
        return self.exceeds_limit(min(node.job_cpus, node.job_cores.bit_count() * (threads or node.cpus_per_core)))


def resolve_memory(cluster: Cluster, request: ResourceRequest, partition: Partition) -> MemoryDemand:
    """Return a job's memory demand from its request, or else the partition's or cluster's default."""
    settings = cluster.settings
    per_cpu, per_node = _requested_or_default(settings, request, partition)
    if not is_memory_checked(cluster, per_cpu or per_node):
        return MemoryDemand()
    max_per_cpu, max_per_node = memory_limits(settings, partition)
    factor = _cpu_factor(per_cpu, max_per_cpu)
    return MemoryDemand(
        per_cpu_mib=-(-per_cpu // factor),
        per_node_mib=per_node or 0,
        all_of_node=per_node == 0,
        cpu_factor=factor,
        min_cpus=_cpus_for_memory(cluster, request, partition, per_node),
        max_mib=max_per_node or None,
    )


def default_memory_fields(settings: Settings, job: JobSpec | ResourceRequest, partition: Partition) -> dict[str, Any]:
    """Return the memory fields for a job that requests none, using the per-GPU default if it applies."""
    per_gpu_mib = partition.memory_per_gpu_mib or settings.memory_per_gpu_mib
    if per_gpu_mib and any(gres.name == GPU for gres in valid_gres_requests_of(job)):
        return UNSET_MEMORY | {"mem_per_tres": f"gres/gpu:{per_gpu_mib}"}
    return UNSET_MEMORY | default_memory(settings, partition)


def default_memory(settings: Settings, partition: Partition) -> dict[str, Any]:
    """Return the spec field for the partition's or cluster's default memory, or else for all node memory.

    If neither has a default, return no field under `proportional_defaults`, where the amount depends on the node, and
    under DefMemPerCPU=0, where the job counts as using no memory.
    """
    for per_cpu, per_node in (
        (partition.default_memory_per_cpu_mib, partition.default_memory_per_node_mib),
        (settings.default_memory_per_cpu_mib, settings.default_memory_per_node_mib),
    ):
        if per_cpu:
            return {"memory_per_cpu_mib": per_cpu}
        if per_node:
            return {"memory_per_node_mib": per_node}
    has_no_amount = settings.proportional_defaults or settings.default_memory_per_cpu_mib == 0
    return {} if has_no_amount else {"memory_per_node_mib": 0}


def has_proportional_memory(settings: Settings, job: JobSpec | ResourceRequest) -> bool:
    """Return whether a job's memory follows from its share of each node. Its defaults must have been applied."""
    return (
        settings.proportional_defaults
        and settings.memory_is_consumed
        and job.memory_per_cpu_mib is None
        and job.memory_per_node_mib is None
        and not job.mem_per_tres
    )


def max_mem_per_cpu_changes(cluster: Cluster, spec: JobSpec, partition: Partition) -> dict[str, object]:
    """Return the spec changes that MaxMemPerCPU forces, so that clients and scripts see the real values."""
    limit, _ = memory_limits(cluster.settings, partition)
    if not limit or not is_memory_checked(cluster, spec.memory_per_cpu_mib or spec.memory_per_node_mib):
        return {}
    factor = _cpu_factor(spec.memory_per_cpu_mib or 0, limit)
    if spec.memory_per_cpu_mib and factor > 1:
        cpus = (spec.cpus_per_task or 1) * factor
        return {"cpus_per_task": cpus, "memory_per_cpu_mib": -(-spec.memory_per_cpu_mib // factor)}
    min_cpus = _cpus_for_memory(cluster, spec, partition, spec.memory_per_node_mib)
    if min_cpus <= max(1, spec.min_cpus_per_node or 1, spec.cpus_per_task or 1):
        return {}
    # Without a task count, srun and mpirun start as many tasks as fit.
    return {"min_cpus_per_node": min_cpus} | ({"cpus_per_task": min_cpus} if _is_one_task_per_node(spec) else {})


@versioned
def is_memory_checked(cluster: Cluster, amount_mib: int | None) -> bool:
    """Return whether memory affects selection, because it is consumable or an amount is given."""
    return cluster.settings.memory_is_consumed or bool(amount_mib)


def _cpus_for_memory(
    cluster: Cluster, job: JobSpec | ResourceRequest, partition: Partition, per_node_mib: int | None
) -> int:
    """Return the CPUs per node that this much memory requires under MaxMemPerCPU."""
    limit, _ = memory_limits(cluster.settings, partition)
    # A job with --mem=0 needs no extra CPUs if it gets whole nodes anyway.
    if limit and per_node_mib == 0 and not takes_whole_nodes(job, partition):
        per_node_mib = whole_node_memory_mib(cluster, partition)
    return _cpu_factor(per_node_mib or 0, limit)


@versioned
def whole_node_memory_mib(cluster: Cluster, partition: Partition) -> int:
    """Return the amount that --mem=0 counts as under MaxMemPerCPU: that of the partition's smallest node."""
    return min((node.job_memory_mib for node in cluster.nodes_in(partition.node_mask)), default=0)


def _is_one_task_per_node(spec: JobSpec) -> bool:
    """Return whether a job runs one task per node and GRES determines neither its tasks nor their CPUs."""
    if spec.ntasks_per_tres or any(gres.per_task or not spec.cpus_per_task for gres in valid_gres_requests_of(spec)):
        return False
    return (spec.num_tasks or 1) <= spec.min_nodes and (spec.ntasks_per_node or 1) == 1 and not spec.ntasks_per_socket


def _cpu_factor(mib: int, limit: int | None) -> int:
    """Return how many CPUs `mib` of memory takes under the MaxMemPerCPU `limit`, or 1 without one."""
    return max(1, -(-mib // limit)) if limit else 1


def _requested_or_default(settings: Settings, request: ResourceRequest, partition: Partition) -> tuple[int, int | None]:
    """Return (per-CPU MiB, per-node MiB) from the request or defaults. A per-node 0 means all memory."""
    if request.memory_per_cpu_mib == 0:
        return 0, 0
    for per_cpu, per_node in (
        (request.memory_per_cpu_mib, request.memory_per_node_mib),
        (partition.default_memory_per_cpu_mib, partition.default_memory_per_node_mib),
        (settings.default_memory_per_cpu_mib, settings.default_memory_per_node_mib),
    ):
        if per_cpu:
            return per_cpu, None
        if per_node is not None:
            return 0, per_node
    return 0, None


def memory_limits(settings: Settings, partition: Partition) -> tuple[int | None, int | None]:
    """Return the effective (MaxMemPerCPU, MaxMemPerNode). 0 or None means no limit."""
    partition_limits = partition.max_memory_per_cpu_mib, partition.max_memory_per_node_mib
    return (
        partition_limits
        if any(partition_limits)
        else (settings.max_memory_per_cpu_mib, settings.max_memory_per_node_mib)
    )
