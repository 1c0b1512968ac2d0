"""The subset of a job's spec that node selection can see.

Jobs with equal requests are placed alike, and the scheduler groups jobs by these fields. A field that is not listed
here cannot affect placement.
"""

from collections import Counter
from operator import attrgetter
from typing import NamedTuple

from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Partition
from flurm.core.select.node_names import expand

ENFORCE_BINDING, SPREAD_JOB, USE_MIN_NODES, NTASKS_SET, DISABLE_BINDING = 0x10, 0x100, 0x200, 0x4000, 0x80000
"""Bits of `JobSpec.bit_flags`."""


class ResourceRequest(NamedTuple):
    """The `JobSpec` fields that define a job's resources, node constraints and duration."""

    num_tasks: int | None
    min_nodes: int
    max_nodes: int | None
    node_counts: tuple[int, ...]
    min_cpus: int
    cpus_per_task: int | None
    min_cpus_per_node: int | None
    ntasks_per_node: int | None
    ntasks_per_socket: int | None
    ntasks_per_core: int | None
    sockets_per_node: int | None
    cores_per_socket: int | None
    threads_per_core: int | None
    memory_per_cpu_mib: int | None
    memory_per_node_mib: int | None
    tmp_disk_mib: int
    features: str | None
    required_nodes: str | None
    excluded_nodes: str | None
    contiguous: bool
    segment_size: int
    exclusive: int | None
    overcommit: bool
    time_limit_min: int | None
    bit_flags: int
    task_distribution: int | None
    core_spec: int | None
    reboot: bool
    is_boot_user: bool
    extra_constraint: str | None
    tres_per_job: str | None
    tres_per_node: str | None
    tres_per_socket: str | None
    tres_per_task: str | None
    cpus_per_tres: str | None
    mem_per_tres: str | None
    ntasks_per_tres: int | None
    memory_is_default: bool
    takes_max_time: bool
    needs_supervision: bool
    needs_runtime: bool
    gpu_part_owner: int

    @property
    def spreads(self) -> bool | None:
        """True for --spread-job (a node per task), False for --use-min-nodes, and None for neither."""
        return True if self.bit_flags & SPREAD_JOB else False if self.bit_flags & USE_MIN_NODES else None


_FIELDS = attrgetter(*ResourceRequest._fields)


def resource_request_of(spec: JobSpec) -> ResourceRequest:
    """Extract the resource request from a job spec."""
    return ResourceRequest._make(_FIELDS(spec))


def takes_whole_nodes(request: ResourceRequest | JobSpec, partition: Partition) -> bool:
    """Return whether a job gets whole nodes, through --exclusive or the partition's setting."""
    return request.exclusive == 0 or partition.exclusive_topo or partition.over_subscribe.upper() == "EXCLUSIVE"


def arbitrary_task_counts(request: ResourceRequest | JobSpec) -> Counter[str]:
    """Return the task count by node for --distribution=arbitrary, or an empty counter otherwise.

    Such a node list is recognized by a repeated name. Raises NodeListError.
    """
    listed = Counter(expand(request.required_nodes or "")[: request.num_tasks or None])
    return listed if listed.total() > len(listed) else Counter()


def tasks_scale_with_nodes(request: ResourceRequest | JobSpec) -> bool:
    """Return whether the task count derives from the minimum node count and grows with the allocation.

    An example is `-N 1-4 --ntasks-per-node=2`. srun sends the derived count as if it were explicit, but with a truly
    explicit count no client allows more nodes than tasks.
    """
    tasks, max_nodes = request.num_tasks, request.max_nodes or 0
    matches_min_nodes = max_nodes > request.min_nodes and tasks == request.min_nodes * (request.ntasks_per_node or 0)
    return matches_min_nodes and ((tasks or 0) < max_nodes or not request.bit_flags & NTASKS_SET)
