"""What placement is shown of a job. Jobs that want the same are placed alike, so this is also what the planner knows
them by: a field that is not here can decide nothing about where a job goes."""

from collections import Counter
from operator import attrgetter
from typing import NamedTuple

from flurm.core.places.names import expand
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Partition

__all__ = ["Wanted", "takes_whole_nodes", "tasks_follow_nodes", "tasks_listed", "wanted_of"]

ENFORCE_BINDING, SPREAD_JOB, USE_MIN_NODES, NTASKS_SET, DISABLE_BINDING = 0x10, 0x100, 0x200, 0x4000, 0x80000
"""Of `JobSpec.bit_flags`."""


class Wanted(NamedTuple):
    """How much a job needs, on which nodes, for how long: fields of its `JobSpec`."""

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
    exclusive: int | None
    overcommit: bool
    time_limit_min: int | None
    bit_flags: int
    task_distribution: int | None
    core_spec: int | None
    tres_per_job: str | None
    tres_per_node: str | None
    tres_per_socket: str | None
    tres_per_task: str | None
    cpus_per_tres: str | None
    mem_per_tres: str | None
    ntasks_per_tres: int | None
    memory_is_default: bool
    takes_max_time: bool

    @property
    def spreads(self) -> bool | None:
        """Whether it takes as many nodes as it has tasks (--spread-job), or as few as will do of those that it may have
        (--use-min-nodes); None: it says nothing."""
        return True if self.bit_flags & SPREAD_JOB else False if self.bit_flags & USE_MIN_NODES else None


_FIELDS = attrgetter(*Wanted._fields)


def wanted_of(spec: JobSpec) -> Wanted:
    """What the job wants."""
    return Wanted._make(_FIELDS(spec))


def takes_whole_nodes(wanted: Wanted | JobSpec, partition: Partition) -> bool:
    """Whether it has its nodes for itself, by --exclusive or by the partition's rule."""
    return wanted.exclusive == 0 or partition.over_subscribe.upper() == "EXCLUSIVE"


def tasks_listed(wanted: Wanted | JobSpec) -> Counter[str]:
    """Tasks by node where the required nodes are one for each task (--distribution=arbitrary): only such a list names
    a node twice. Empty for any other. Raises BadNodeList."""
    listed = Counter(expand(wanted.required_nodes or "")[: wanted.num_tasks or None])
    return listed if listed.total() > len(listed) else Counter()


def tasks_follow_nodes(wanted: Wanted | JobSpec) -> bool:
    """Whether its number of tasks is only that of its fewest nodes (`-N 1-4 --ntasks-per-node=2`), and grows with them.

    srun sends that number as if it had been typed; but beside one that has, no command leaves more nodes than tasks.
    """
    tasks, most = wanted.num_tasks, wanted.max_nodes or 0
    is_of_fewest = most > wanted.min_nodes and tasks == wanted.min_nodes * (wanted.ntasks_per_node or 0)
    return is_of_fewest and ((tasks or 0) < most or not wanted.bit_flags & NTASKS_SET)
