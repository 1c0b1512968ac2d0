"""How much memory a job needs, and what limits make of that (slurm.conf(5), MaxMemPerCPU and MaxMemPerNode).

A partition's limit takes the place of the site's. Who asks for more of each CPU than one may have pays for it in CPUs;
who asks for more than a node may give waits. All memory of a node (--mem=0) is paid for as that of the partition's
poorest one, unless the job has the whole node anyway.

Where memory is not counted, jobs hold none. An amount that one names is still held to these limits, and to the size of
its nodes.
"""

from typing import Any, NamedTuple

from flurm.core.places.asks import valid_asks_of
from flurm.core.places.wanted import Wanted, takes_whole_nodes
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Node, Partition

__all__ = ["UNSAID", "Memory", "default_memory", "memory_of", "usual_memory", "within_limits"]

UNSAID: dict[str, Any] = dict.fromkeys(("memory_per_cpu_mib", "memory_per_node_mib", "mem_per_tres"))
"""The three ways to ask for memory, of which a job takes one."""


class Memory(NamedTuple):
    """What a job needs of each node: an amount for each CPU, or one for the node."""

    per_cpu_mib: int = 0
    per_node_mib: int = 0
    all_of_node: bool = False
    """--mem=0."""
    cpus_for_one: int = 1
    """So many CPUs are taken for each one asked for."""
    least_cpus: int = 1
    """A node gives at least so many."""
    most_mib: int | None = None
    """No node may give more."""

    def is_too_much(self, least_cpus: int) -> bool:
        """Whether a node that gives so many CPUs, the least that the job takes, would exceed the limit."""
        return self.most_mib is not None and max(self.per_node_mib, self.per_cpu_mib * least_cpus) > self.most_mib

    def is_too_much_of(self, node: Node, threads: int | None) -> bool:
        """Whether all of this node's memory, or that for all of its CPUs with so many threads of a core, would."""
        if self.all_of_node:
            return self.most_mib is not None and node.job_memory_mib > self.most_mib
        return self.is_too_much(min(node.job_cpus, node.job_cores.bit_count() * (threads or node.cpus_per_core)))


def memory_of(cluster: Cluster, wanted: Wanted, partition: Partition) -> Memory:
    """What is asked for, else what the partition gives, else the site."""
    settings = cluster.settings
    per_cpu, per_node = _asked(settings, wanted, partition)
    if not _matters(cluster, per_cpu or per_node):
        return Memory()
    most_per_cpu, most_per_node = _limits(settings, partition)
    times = _times(per_cpu, most_per_cpu)
    return Memory(
        per_cpu_mib=-(-per_cpu // times),
        per_node_mib=per_node or 0,
        all_of_node=per_node == 0,
        cpus_for_one=times,
        least_cpus=_cpus_for(cluster, wanted, partition, per_node),
        most_mib=most_per_node or None,
    )


def usual_memory(settings: Settings, job: JobSpec | Wanted, partition: Partition) -> dict[str, Any]:
    """The fields of a job that names no memory: by its GPUs where there is a default for these."""
    each_mib = partition.memory_per_gpu_mib or settings.memory_per_gpu_mib
    if each_mib and any(ask.name == GPU for ask in valid_asks_of(job)):
        return UNSAID | {"mem_per_tres": f"gres/gpu:{each_mib}"}
    return UNSAID | default_memory(settings, partition)


def default_memory(settings: Settings, partition: Partition) -> dict[str, Any]:
    """The field that the partition fills in, else the site; where neither does, a job has all of its nodes'. At a
    site with DefMemPerCPU=0 there is none to fill in then: the job counts for no memory."""
    for per_cpu, per_node in (
        (partition.default_memory_per_cpu_mib, partition.default_memory_per_node_mib),
        (settings.default_memory_per_cpu_mib, settings.default_memory_per_node_mib),
    ):
        if per_cpu:
            return {"memory_per_cpu_mib": per_cpu}
        if per_node:
            return {"memory_per_node_mib": per_node}
    return {} if settings.default_memory_per_cpu_mib == 0 else {"memory_per_node_mib": 0}


def within_limits(cluster: Cluster, spec: JobSpec, partition: Partition) -> dict[str, object]:
    """What of a new job's request the limit of each CPU changes, so that clients and scripts are told what it gets."""
    limit, _ = _limits(cluster.settings, partition)
    if not limit or not _matters(cluster, spec.memory_per_cpu_mib or spec.memory_per_node_mib):
        return {}
    times = _times(spec.memory_per_cpu_mib or 0, limit)
    if spec.memory_per_cpu_mib and times > 1:
        cpus = (spec.cpus_per_task or 1) * times
        return {"cpus_per_task": cpus, "memory_per_cpu_mib": -(-spec.memory_per_cpu_mib // times)}
    least = _cpus_for(cluster, spec, partition, spec.memory_per_node_mib)
    if least <= max(1, spec.min_cpus_per_node or 1, spec.cpus_per_task or 1):
        return {}
    # srun and mpirun start as many tasks as there is room for, unless they are told a number
    return {"min_cpus_per_node": least} | ({"cpus_per_task": least} if _is_one_task_a_node(spec) else {})


def _matters(cluster: Cluster, amount_mib: int | None) -> bool:
    return cluster.settings.memory_is_consumed or bool(amount_mib and cluster.machine_version >= 2)


def _cpus_for(cluster: Cluster, job: JobSpec | Wanted, partition: Partition, per_node_mib: int | None) -> int:
    """CPUs of each node that pay for this memory of it."""
    limit, _ = _limits(cluster.settings, partition)
    if limit and per_node_mib == 0 and cluster.machine_version >= 2 and not takes_whole_nodes(job, partition):
        per_node_mib = min((node.job_memory_mib for node in cluster.nodes_in(partition.node_mask)), default=0)
    return _times(per_node_mib or 0, limit)


def _is_one_task_a_node(spec: JobSpec) -> bool:
    """Not where cards decide the number of tasks, or their CPUs."""
    if spec.ntasks_per_tres or any(ask.per_task or not spec.cpus_per_task for ask in valid_asks_of(spec)):
        return False
    return (spec.num_tasks or 1) <= spec.min_nodes and (spec.ntasks_per_node or 1) == 1 and not spec.ntasks_per_socket


def _times(mib: int, limit: int | None) -> int:
    return max(1, -(-mib // limit)) if limit else 1


def _asked(settings: Settings, wanted: Wanted, partition: Partition) -> tuple[int, int | None]:
    if wanted.memory_per_cpu_mib == 0:
        return 0, 0
    for per_cpu, per_node in (
        (wanted.memory_per_cpu_mib, wanted.memory_per_node_mib),
        (partition.default_memory_per_cpu_mib, partition.default_memory_per_node_mib),
        (settings.default_memory_per_cpu_mib, settings.default_memory_per_node_mib),
    ):
        if per_cpu:
            return per_cpu, None
        if per_node is not None:
            return 0, per_node
    return 0, None


def _limits(settings: Settings, partition: Partition) -> tuple[int | None, int | None]:
    """Of each CPU and of each node; 0 is none."""
    own = partition.max_memory_per_cpu_mib, partition.max_memory_per_node_mib
    return own if any(own) else (settings.max_memory_per_cpu_mib, settings.max_memory_per_node_mib)
