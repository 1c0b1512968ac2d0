"""Default memory and CPUs in proportion to a job's share of each node (`proportional_defaults`).

A job without a memory option gets the fraction of a node's memory that it has of the node's cores or GPUs, whichever is
larger. A GPU job without a CPU option gets the fraction of the cores that it has of the GPUs. Nodes differ, so these
amounts exist only in the allocation and never in the job's spec. Under `room_for_cpu_jobs`, the GPUs divide only what
remains of a node after a few cores and their memory, so that busy GPUs do not shut out all other jobs.

The defaults yield so that they cannot keep a job from running. They stay within every limit, and on a busy node a job
starts with the cores that are free and with as little as half of its default memory.
"""

from typing import NamedTuple

from flurm.core.records.cluster import Settings
from flurm.core.records.gres import GPU, GPU_NAMES, NO_INDEX, Devices, Grants
from flurm.core.records.jobs import NodeShare
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.record import UNLIMITED
from flurm.core.select.gres_request import GresRequest
from flurm.core.select.memory import has_proportional_memory, memory_limits
from flurm.core.select.request import ResourceRequest

MAX_MEMORY_REDUCTION = 2
"""A job waits rather than start with its default memory divided by more than this."""
CORES_PER_SPARE_CORE = 16


class ProportionalDefaults(NamedTuple):
    """The defaults that apply to one job, and their upper bounds on each node."""

    sets_memory: bool
    sets_cpus: bool
    gpu_name: str = ""
    """The requested GRES that counts as GPUs: gpu, shard or mps. If empty, only the job's cores count."""
    max_memory_mib: int = UNLIMITED
    max_memory_per_cpu_mib: int = UNLIMITED
    memory_per_cpu_mib: int = 0
    """The job's --mem-per-cpu, by which each default CPU also costs memory."""
    max_cpus: int = UNLIMITED
    is_strict: bool = False
    """Whether a node qualifies only if it has the full amounts free."""
    leaves_room: bool = False

    def without_gpus(self) -> ProportionalDefaults:
        """Return the smaller defaults of a job that has the same CPUs but no GPUs."""
        return self._replace(sets_cpus=False, gpu_name="")

    def cores_on(self, node: Node, gres: Devices | Grants) -> int:
        """Return the default number of cores for a job that has these devices of a node."""
        cores = self._gpu_part(self._cores_for_gpus(node), node, gres) if self.sets_cpus else 0
        max_cpus = self.max_cpus
        if self.memory_per_cpu_mib:  # The CPUs must not take the memory that goes with the other GPUs.
            memory_mib = min(self._gpu_part(self._memory_for_gpus(node), node, gres), self.max_memory_mib)
            max_cpus = min(max_cpus, memory_mib // self.memory_per_cpu_mib)
        return min(cores, max_cpus // node.cpus_per_core)

    def memory_on(self, node: Node, cores: int, gres: Devices | Grants) -> int:
        """Return the default memory in MiB for a job that has a number of a node's cores and these devices."""
        by_cores = node.job_memory_mib * cores // max(1, cores, node.job_cores.bit_count())
        memory_mib = max(by_cores, self._gpu_part(self._memory_for_gpus(node), node, gres))
        return min(memory_mib, self.max_memory_mib, self.max_memory_per_cpu_mib * cores * node.cpus_per_core)

    def max_cores(self, node: Node, free_mib: int) -> int:
        """Return for how many cores a node's free memory suffices."""
        return self._units_for_memory(node.job_memory_mib, free_mib, node.job_cores.bit_count())

    def min_free_mib(self, node: Node, cores: int) -> int:
        """Return the free memory that a node needs to give a job this many cores. It is the inverse of `max_cores`."""
        full_mib = -(-node.job_memory_mib * cores // max(1, cores, node.job_cores.bit_count()))
        return -(-min(full_mib, self.max_memory_mib) // (1 if self.is_strict else MAX_MEMORY_REDUCTION))

    def max_gpus(self, node: Node, free_cores: int, free_mib: int) -> int:
        """Return for how many GPUs, or units of a shared GPU, a node's free cores and memory suffice."""
        if not (units := self._gpu_units(node)):
            return UNLIMITED
        count = self._units_for_memory(self._memory_for_gpus(node), free_mib, units)
        if self.is_strict and self.sets_cpus and (free_cores + 1) * node.cpus_per_core <= self.max_cpus:
            count = min(count, ((free_cores + 1) * units - 1) // max(1, self._cores_for_gpus(node)))
        return count

    def is_reduced(self, node: Node, share: NodeShare) -> bool:
        """Return whether a job gets less than its defaults on a node."""
        cores = share.cores.bit_count()
        return cores < self.cores_on(node, share.gres) or (
            self.sets_memory and share.held.memory_mib < self.memory_on(node, cores, share.gres)
        )

    def _cores_for_gpus(self, node: Node) -> int:
        cores = node.job_cores.bit_count()
        return cores - max(1, cores // CORES_PER_SPARE_CORE) if self.leaves_room and cores > 1 else cores

    def _memory_for_gpus(self, node: Node) -> int:
        cores = node.job_cores.bit_count()
        return node.job_memory_mib * self._cores_for_gpus(node) // cores if cores else node.job_memory_mib

    def _units_for_memory(self, total_mib: int, free_mib: int, units: int) -> int:
        """Return how many of a node's `units` cores or GPUs have their part of `total_mib` free."""
        enough_mib = free_mib if self.is_strict else free_mib * MAX_MEMORY_REDUCTION
        if not self.sets_memory or enough_mib >= min(self.max_memory_mib, total_mib):
            return UNLIMITED
        return max(0, enough_mib) * units // max(1, total_mib)

    def _gpu_part(self, total: int, node: Node, gres: Devices | Grants) -> int:
        """Return the part of `total` that corresponds to a job's share of the node's GPUs."""
        count = sum(item.count for item in gres if item.name == self.gpu_name)
        return total * min(count, units) // units if count and (units := self._gpu_units(node)) else 0

    def _gpu_units(self, node: Node) -> int:
        """Return the count of the requested GRES that amounts to all GPUs of a node."""
        devices = [device for device in node.devices if device.name == self.gpu_name and device.is_consumed]
        units = sum(device.count for device in devices)
        if self.gpu_name == GPU or not devices or devices[0].index == NO_INDEX:
            return units
        # Only some of the GPUs may be divided into shards.
        return max(units, units * sum(device.count for device in node.devices if device.name == GPU) // len(devices))


def proportional_defaults_of(
    settings: Settings, request: ResourceRequest, partition: Partition, gres: tuple[GresRequest, ...]
) -> ProportionalDefaults | None:
    """Return the proportional defaults of a request whose other defaults are applied, or None if it gets none."""
    if not settings.proportional_defaults:
        return None
    gpus = next((item for item in gres if item.name in GPU_NAMES), None)
    sets_memory = has_proportional_memory(settings, request)
    sets_cpus = gpus is not None and not (
        request.cpus_per_task
        or request.cpus_per_tres
        or (request.min_cpus_per_node or 1) > (request.ntasks_per_node or 1)
        or (gpus.name == GPU and (partition.cpus_per_gpu or settings.cpus_per_gpu))
    )
    if not (sets_memory or sets_cpus):
        return None
    per_cpu_mib, per_node_mib = memory_limits(settings, partition)
    return ProportionalDefaults(
        sets_memory,
        sets_cpus,
        gpu_name=gpus.name if gpus else "",
        max_memory_mib=per_node_mib or UNLIMITED,
        max_memory_per_cpu_mib=per_cpu_mib or UNLIMITED,
        memory_per_cpu_mib=(request.memory_per_cpu_mib or 0) if settings.memory_is_consumed else 0,
        leaves_room=settings.room_for_cpu_jobs,
    )
