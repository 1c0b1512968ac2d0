"""How much memory a job needs, and what limits make of that (slurm.conf(5), MaxMemPerCPU and MaxMemPerNode).

A partition's limit takes the place of the site's. Who asks for more of each CPU than one may have pays for it in CPUs;
who asks for more than a node may give waits.
"""

from typing import Any, NamedTuple

from flurm.core.places.asks import valid_asks_of
from flurm.core.places.wanted import Wanted
from flurm.core.records.cluster import Settings
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Partition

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
        if self.most_mib is None:
            return False
        return self.all_of_node or max(self.per_node_mib, self.per_cpu_mib * least_cpus) > self.most_mib


def memory_of(settings: Settings, wanted: Wanted, partition: Partition) -> Memory:
    """What is asked for, else what the partition gives, else the site."""
    if not settings.memory_is_consumed:
        return Memory()
    per_cpu, per_node = _asked(settings, wanted, partition)
    most_per_cpu, most_per_node = _limits(settings, partition)
    times = _times(per_cpu, most_per_cpu)
    return Memory(
        per_cpu_mib=-(-per_cpu // times),
        per_node_mib=per_node or 0,
        all_of_node=per_node == 0,
        cpus_for_one=times,
        least_cpus=_times(per_node or 0, most_per_cpu),
        most_mib=most_per_node or None,
    )


def usual_memory(settings: Settings, job: JobSpec | Wanted, partition: Partition) -> dict[str, Any]:
    """The fields of a job that names no memory: by its GPUs where there is a default for these."""
    each_mib = partition.memory_per_gpu_mib or settings.memory_per_gpu_mib
    if each_mib and any(ask.name == GPU for ask in valid_asks_of(job)):
        return UNSAID | {"mem_per_tres": f"gres/gpu:{each_mib}"}
    return UNSAID | default_memory(settings, partition)


def default_memory(settings: Settings, partition: Partition) -> dict[str, Any]:
    """The field that the partition fills in, else the site; where neither does, a job has all of its nodes'."""
    for per_cpu, per_node in (
        (partition.default_memory_per_cpu_mib, partition.default_memory_per_node_mib),
        (settings.default_memory_per_cpu_mib, settings.default_memory_per_node_mib),
    ):
        if per_cpu:
            return {"memory_per_cpu_mib": per_cpu}
        if per_node:
            return {"memory_per_node_mib": per_node}
    return {"memory_per_node_mib": 0}


def within_limits(settings: Settings, spec: JobSpec, partition: Partition) -> dict[str, object]:
    """What of a new job's request the limit of each CPU changes, so that clients and scripts are told what it gets."""
    limit, _ = _limits(settings, partition)
    if not settings.memory_is_consumed or not limit:
        return {}
    times = _times(spec.memory_per_cpu_mib or 0, limit)
    if spec.memory_per_cpu_mib and times > 1:
        cpus = (spec.cpus_per_task or 1) * times
        return {"cpus_per_task": cpus, "memory_per_cpu_mib": -(-spec.memory_per_cpu_mib // times)}
    least = _times(spec.memory_per_node_mib or 0, limit)
    return {"min_cpus_per_node": least} if least > max(1, spec.min_cpus_per_node or 1) else {}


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
