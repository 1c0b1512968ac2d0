"""How many nodes, tasks and CPUs a submission asks for: sbatch's options about them depend on each other."""

from __future__ import annotations

import re
import sys
from math import prod

from flurm.client.errors import CommandError
from flurm.client.job_fields.gpus import tasks_of_gpus
from flurm.client.job_fields.layout import OF_A_SHAPE, is_arbitrary, shape_of
from flurm.client.job_fields.reading import NotACount, count, sbatch_complains
from flurm.client.job_fields.row import Options
from flurm.client.sbatch.newer import NODE_COUNTS
from protocol.constants import JobFlag
from protocol.hostlist import HostlistError, expand
from protocol.messages import JobDescription

__all__ = ["COMMAND", "put_counts"]

COMMAND = "asking_command"
"""Among the options: whose they are, if not sbatch's. For srun, sockets and cores count tasks only in a -B that names
threads too."""
_FACTORS = {"": 1, "k": 1024, "m": 1 << 20}
_MOST_CPUS = 0xFFFD


def put_counts(job: JobDescription, options: Options) -> None:
    """Nodes, tasks and CPUs, with the flags that say which of them were asked for."""
    asked, cpus = _number(options, "ntasks"), _number(options, "cpus_per_task", _MOST_CPUS)
    least, most = _nodes(options)
    nodes = 1 if least is None or (most is not None and most > least) else least
    tasks = asked or _implied(options, least, most)
    if tasks and least and most and tasks < least and not options.get("nodelist"):
        told = f"can't run {tasks} processes on {least} nodes, setting nnodes to {tasks}"
        print(f"{options.get(COMMAND, 'sbatch')}: Warning: {told}", file=sys.stderr)
        least, most = tasks, min(most, tasks)
    elif asked and least and most and least < most:
        most = max(least, min(most, asked))
    if "overcommit" in options:
        job.min_cpus = nodes
    else:
        job.min_cpus = (tasks or nodes) * (cpus or 1)
    if least is not None:
        job.min_nodes = least
    if most:
        job.max_nodes = most
    job.job_size_str = options.get(NODE_COUNTS)
    if tasks:
        job.num_tasks = tasks
        job.bitflags |= int(JobFlag.NTASKS_SET)
    elif by_gpu := tasks_of_gpus(options, least or 1, is_fixed=least is not None and least == most):
        job.num_tasks = by_gpu
    if cpus:
        job.cpus_per_task = job.pn_min_cpus = cpus
        job.bitflags |= int(JobFlag.CPUS_SET)
    if least_cpus := _number(options, "mincpus", _MOST_CPUS):
        job.pn_min_cpus = max(least_cpus, cpus or 0)


def _implied(options: Options, least: int | None, most: int | None) -> int | None:
    """Tasks that nobody has counted, but for what is to be on each node; of a range of nodes nobody knows."""
    if is_arbitrary(options) and least:
        return max(least, len(expand(options.get("nodelist"))))
    if least is not None and most is not None and least < most:
        return None
    per_node = _number(options, "ntasks_per_node")
    if per_node is None and options.get(COMMAND) == "srun" and not shape_of(options).threads:
        return None
    if per_node is None and "extra_node_info" in options:
        shape = [each for each in shape_of(options) if each is not None]
        per_node = prod(shape) if shape else None
    if per_node is None and most and (shape := [each for name in OF_A_SHAPE if (each := _number(options, name))]):
        per_node = prod(shape)
    return None if per_node is None else (least or 1) * per_node


def _number(options: Options, name: str, most: int = 0x7FFFFFFF) -> int | None:
    if (text := options.get(name)) is None:
        return None
    with sbatch_complains(name):
        found = count(text, 0)
        if found > most:
            raise NotACount(text)
        return found


def _nodes(options: Options) -> tuple[int | None, int | None]:
    """The least and the most nodes, None where nothing was said: the nodes that are named count too, unless they are
    more than the most, and so to choose from."""
    least, most = _range(text) if (text := options.get("nodes")) is not None else (None, None)
    if nodelist := options.get("nodelist"):
        try:
            named = len(set(expand(nodelist)))
        except HostlistError as error:
            raise CommandError(f"sbatch: error: Invalid node name specification: {error}") from error
        if most is None or named <= most:
            least = max(least or 0, named)
        elif not most or is_arbitrary(options):
            raise CommandError(f"sbatch: error: invalid number of nodes (-N {named}-{most})")
    return least, most


def _range(text: str) -> tuple[int, int | None]:
    match = re.fullmatch(r"\+?(\d+)([kKmM]?)(?:(-)(?:(\d+)([kKmM]?))?)?", text)
    if not match or int(match[1]) > 0x7FFFFFFF:
        raise CommandError(f'sbatch: error: "{text}" is not a valid node count', 255)
    least = int(match[1]) * _FACTORS[match[2].lower()]
    if not match[3]:
        return least, least or None
    most = int(match[4]) * _FACTORS[match[5].lower()] if match[4] else -1
    if most < least:
        text = f"Maximum node count {most} is less than minimum node count {least}"
        raise CommandError(f"sbatch: error: {text}", 255)
    return least, most
