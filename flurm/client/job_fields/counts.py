"""Derivation of a submission's node, task and CPU counts from sbatch's interdependent options."""

import re
import sys
from math import prod

from flurm.client.errors import CommandError
from flurm.client.job_fields.gpus import tasks_implied_by_gpus
from flurm.client.job_fields.parsers import InvalidCountError, parse_count, sbatch_option_errors
from flurm.client.job_fields.schema import Options
from flurm.client.job_fields.task_layout import SHAPE_OPTIONS, is_arbitrary, parse_node_shape
from flurm.client.sbatch.option_aliases import NODE_COUNTS
from protocol.constants import JobFlag
from protocol.hostlist import HostlistError, expand
from protocol.messages.job_submit import JobDescription

COMMAND_KEY = "asking_command"
"""A pseudo-option that names the command if it is not sbatch.

For srun, sockets and cores imply a task count only in a -B that also gives threads.
"""
_SUFFIX_FACTORS = {"": 1, "k": 1024, "m": 1 << 20}
_MAX_CPUS = 0xFFFD


def apply_counts(job: JobDescription, options: Options) -> None:
    """Set a job's node, task and CPU counts, and the flags that mark which were requested."""
    ntasks, cpus = _count_option(options, "ntasks"), _count_option(options, "cpus_per_task", _MAX_CPUS)
    min_nodes, max_nodes = _node_count_bounds(options)
    nodes = 1 if min_nodes is None or (max_nodes is not None and max_nodes > min_nodes) else min_nodes
    tasks = ntasks or _implied_task_count(options, min_nodes, max_nodes)
    if tasks and min_nodes and max_nodes:
        min_nodes, max_nodes = _limit_nodes_to_tasks(min_nodes, max_nodes, tasks, options, is_explicit=bool(ntasks))
    if "overcommit" in options:
        job.min_cpus = nodes
    else:
        job.min_cpus = (tasks or nodes) * (cpus or 1)
    if min_nodes is not None:
        job.min_nodes = min_nodes
    if max_nodes:
        job.max_nodes = max_nodes
    job.job_size_str = options.get(NODE_COUNTS)
    if tasks:
        job.num_tasks = tasks
        job.bitflags |= int(JobFlag.NTASKS_SET)
    elif by_gpu := tasks_implied_by_gpus(
        options, min_nodes or 1, is_fixed=min_nodes is not None and min_nodes == max_nodes
    ):
        job.num_tasks = by_gpu
    _apply_cpu_minimums(job, cpus, options)


def _limit_nodes_to_tasks(
    min_nodes: int, max_nodes: int, tasks: int, options: Options, *, is_explicit: bool
) -> tuple[int, int]:
    """Lower the node count bounds so that each node gets a task. `is_explicit` means that --ntasks gave `tasks`."""
    if tasks < min_nodes and not options.get("nodelist"):
        warning = f"can't run {tasks} processes on {min_nodes} nodes, setting nnodes to {tasks}"
        print(f"{options.get(COMMAND_KEY, 'sbatch')}: Warning: {warning}", file=sys.stderr)
        return tasks, min(max_nodes, tasks)
    if is_explicit and min_nodes < max_nodes:
        return min_nodes, max(min_nodes, min(max_nodes, tasks))
    return min_nodes, max_nodes


def _apply_cpu_minimums(job: JobDescription, cpus: int | None, options: Options) -> None:
    """Set the job's CPUs per task to `cpus`, and its minimum CPUs per node."""
    if cpus:
        job.cpus_per_task = job.pn_min_cpus = cpus
        job.bitflags |= int(JobFlag.CPUS_SET)
    if min_cpus := _count_option(options, "mincpus", _MAX_CPUS):
        job.pn_min_cpus = max(min_cpus, cpus or 0)


def _implied_task_count(options: Options, min_nodes: int | None, max_nodes: int | None) -> int | None:
    """Return the task count implied by per-node options, or None if it is unknown, as for a node range."""
    if is_arbitrary(options) and min_nodes:
        return max(min_nodes, len(expand(options.get("nodelist"))))
    if min_nodes is not None and max_nodes is not None and min_nodes < max_nodes:
        return None
    per_node = _count_option(options, "ntasks_per_node")
    if per_node is None:
        per_node = _tasks_per_node_from_shape(options, max_nodes)
    return None if per_node is None else (min_nodes or 1) * per_node


def _tasks_per_node_from_shape(options: Options, max_nodes: int | None) -> int | None:
    """Return the product of the requested sockets, cores and threads, or None if they imply no task count."""
    if options.get(COMMAND_KEY) == "srun" and not parse_node_shape(options).threads:
        return None
    shape = []
    if "extra_node_info" in options:
        shape = [factor for factor in parse_node_shape(options) if factor is not None]
    if not shape and max_nodes:
        shape = [factor for name in SHAPE_OPTIONS if (factor := _count_option(options, name))]
    return prod(shape) if shape else None


def _count_option(options: Options, name: str, maximum: int = 0x7FFFFFFF) -> int | None:
    """Parse the named option as a count, or return None if it is unset."""
    if (text := options.get(name)) is None:
        return None
    with sbatch_option_errors(name):
        value = parse_count(text, 0)
        if value > maximum:
            raise InvalidCountError(text)
        return value


def _node_count_bounds(options: Options) -> tuple[int | None, int | None]:
    """Return the (minimum, maximum) node counts, with None for an unspecified bound.

    --nodelist raises the minimum, unless it exceeds the maximum and is thus a list of candidates.
    """
    min_nodes, max_nodes = _parse_node_range(text) if (text := options.get("nodes")) is not None else (None, None)
    if nodelist := options.get("nodelist"):
        try:
            num_listed = len(set(expand(nodelist)))
        except HostlistError as error:
            raise CommandError(f"sbatch: error: Invalid node name specification: {error}") from error
        if max_nodes is None or num_listed <= max_nodes:
            min_nodes = max(min_nodes or 0, num_listed)
        elif not max_nodes or is_arbitrary(options):
            raise CommandError(f"sbatch: error: invalid number of nodes (-N {num_listed}-{max_nodes})")
    return min_nodes, max_nodes


def _parse_node_range(text: str) -> tuple[int, int | None]:
    """Parse `--nodes=MIN[-MAX]`, with optional k or m suffixes, into (minimum, maximum).

    A single count is both bounds, except that 0 has no maximum. Raises CommandError.
    """
    match = re.fullmatch(r"\+?(\d+)([kKmM]?)(?:(-)(?:(\d+)([kKmM]?))?)?", text)
    if not match or int(match[1]) > 0x7FFFFFFF:
        raise CommandError(f'sbatch: error: "{text}" is not a valid node count', 255)
    min_nodes = int(match[1]) * _SUFFIX_FACTORS[match[2].lower()]
    if not match[3]:
        return min_nodes, min_nodes or None
    max_nodes = int(match[4]) * _SUFFIX_FACTORS[match[5].lower()] if match[4] else -1
    if max_nodes < min_nodes:
        text = f"Maximum node count {max_nodes} is less than minimum node count {min_nodes}"
        raise CommandError(f"sbatch: error: {text}", 255)
    return min_nodes, max_nodes
