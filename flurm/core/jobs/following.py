"""What else changes when a waiting job is updated: what has followed from its old request follows from the new one.

sbatch sends more than its user typed: `-n 6` comes with six CPUs, `-c 4` with four on each node. Were these kept, a job
that is made smaller would wait for as much as before. So it is with the CPUs that MaxMemPerCPU has added. What the
update names itself is taken as it is.
"""

from collections.abc import Collection

from flurm.core.jobs.accounts import filled_in
from flurm.core.jobs.defaults import unwidened, widened, with_one_task_size, with_time_of_first, with_usual_memory
from flurm.core.jobs.open_times import timed
from flurm.core.places.asks import TEXTS, valid_asks_of, with_count
from flurm.core.places.oversubscription import MAY_SHARE, WHOLE_NODES
from flurm.core.records.cluster import Cluster
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import JobSpec
from flurm.core.records.record import UNLIMITED

__all__ = ["followed"]

_MOST = UNLIMITED - 2
"""Tasks or CPUs that clients can be told of; so large a job never runs."""


def followed(cluster: Cluster, was: JobSpec, spec: JobSpec, named: Collection[str]) -> JobSpec:
    """`spec` is `was` with the `named` fields changed."""
    spec = _followed(cluster, unwidened(was), unwidened(spec, kept=named), named)
    partition = cluster.partitions.get(spec.partitions[0]) if len(spec.partitions) == 1 else None
    return spec if partition is None else widened(cluster, spec, partition)


def _followed(cluster: Cluster, was: JobSpec, spec: JobSpec, named: Collection[str]) -> JobSpec:
    if "node_counts" not in named and ("min_nodes" in named or "max_nodes" in named):
        spec = spec.with_(node_counts=())
    if "min_nodes" in named and "max_nodes" not in named and was.max_nodes is not None:  # as scontrol 22.05 sends it
        is_exact = was.max_nodes == was.min_nodes
        spec = spec.with_(max_nodes=spec.min_nodes if is_exact else max(spec.min_nodes, was.max_nodes))
    if (spec.min_nodes, spec.max_nodes) != (was.min_nodes, was.max_nodes) and not any(e in named for e in TEXTS):
        spec = _with_devices_of_nodes(spec)
    has_followed = was.num_tasks and was.num_tasks == _tasks_of_nodes(was)
    is_decided = "ntasks_per_node" in named and (not was.num_tasks or spec.max_nodes == spec.min_nodes)
    if "num_tasks" not in named and (has_followed or is_decided):
        spec = spec.with_(num_tasks=_tasks_of_nodes(spec) or spec.num_tasks)
    if (spec.num_tasks, spec.cpus_per_task, spec.min_nodes) != (was.num_tasks, was.cpus_per_task, was.min_nodes):
        spec = _with_cpus(was, spec, named)
    if "min_cpus" not in named and was.min_cpus == _cpus_of_devices(was) != _cpus_of_devices(spec):
        spec = spec.with_(min_cpus=max(_cpus_of_devices(spec), spec.min_nodes if spec.overcommit else _in_all(spec)))
    if "exclusive" in named and spec.exclusive == WHOLE_NODES:  # as scontrol sends OverSubscribe=NO
        spec = spec.with_(exclusive=None if was.exclusive == MAY_SHARE else was.exclusive)
    if "partitions" in named and len(spec.partitions) > 1 and (first := cluster.partitions.get(spec.partitions[0])):
        spec = with_time_of_first(spec, first)
    return _with_time(cluster, _with_memory(cluster, spec, named), named)


def _with_devices_of_nodes(spec: JobSpec) -> JobSpec:
    """As many in all (--gpus) as its nodes come to: at least one for each, or what it says of each."""
    for ask in valid_asks_of(spec):
        if not (spec.tres_per_job and ask.in_all) or ask.per_task or ask.per_socket:
            continue
        most = ask.per_node * (spec.max_nodes or 0) or ask.in_all
        if (count := max(min(ask.in_all, most), (ask.per_node or 1) * spec.min_nodes)) != ask.in_all:
            spec = spec.with_(tres_per_job=with_count(spec.tres_per_job, ask, count))
    return spec


def _tasks_of_nodes(spec: JobSpec) -> int:
    return min(spec.min_nodes * (spec.ntasks_per_node or 0), _MOST)


def _in_all(spec: JobSpec) -> int:
    return min((spec.num_tasks or spec.min_nodes) * (spec.cpus_per_task or 1), _MOST)


def _cpus_of_devices(spec: JobSpec) -> int:
    """What --cpus-per-gpu comes to."""
    size = spec.min_nodes, spec.num_tasks or spec.min_nodes, spec.sockets_per_node or 1
    return min(sum(ask.total(*size) * ask.cpus_each for ask in valid_asks_of(spec)), _MOST)


def _with_cpus(was: JobSpec, spec: JobSpec, named: Collection[str]) -> JobSpec:
    if "min_cpus" not in named and was.min_cpus <= _in_all(was) and not spec.overcommit:
        spec = spec.with_(min_cpus=_in_all(spec))
    if "min_cpus_per_node" not in named and was.min_cpus_per_node == was.cpus_per_task:
        spec = spec.with_(min_cpus_per_node=spec.cpus_per_task)
    return with_one_task_size(spec)


def _with_time(cluster: Cluster, spec: JobSpec, named: Collection[str]) -> JobSpec:
    if not spec.takes_max_time or not spec.partitions:
        return spec
    if "time_limit_min" in named and spec.time_limit_min is not None:
        return spec.with_(takes_max_time=False)
    return spec.with_(time_limit_min=timed(cluster, filled_in(cluster, spec)).time_limit_min)


def _with_memory(cluster: Cluster, spec: JobSpec, named: Collection[str]) -> JobSpec:
    """The way to ask for memory that was named last counts; that for each GPU goes with the last of them."""
    if "memory_per_cpu_mib" in named or "memory_per_node_mib" in named:
        if spec.memory_per_cpu_mib == 0:  # as at the submission: all that its nodes have
            spec = spec.with_(memory_per_cpu_mib=None, memory_per_node_mib=0)
        return spec.with_(memory_is_default=False, mem_per_tres=None)
    if "mem_per_tres" in named and spec.mem_per_tres:
        return spec.with_(memory_is_default=False)
    if spec.mem_per_tres and not any(ask.name == GPU for ask in valid_asks_of(spec)):
        spec = spec.with_(mem_per_tres=None, memory_is_default=True)
    partition = cluster.partitions.get(spec.partitions[0]) if spec.partitions else None
    return spec if partition is None else with_usual_memory(cluster, spec, partition)
