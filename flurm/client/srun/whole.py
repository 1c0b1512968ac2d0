"""The parts of a step as one. The controller and the messages of the nodes count each part's tasks and nodes from 0;
the tasks themselves are told numbers that run through all parts, in their order."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate

from flurm.client.steps.allocation import cpus_of
from flurm.node.environment import compress_counts
from protocol import messages as wire
from protocol.hostlist import expand, fold

__all__ = ["first_tasks", "job_variables", "layout_of", "tell_places"]


def first_tasks(layouts: Sequence[wire.StepLayout]) -> list[int]:
    """The number of each part's first task."""
    return list(accumulate((each.task_cnt for each in layouts[:-1]), initial=0))


def layout_of(layouts: Sequence[wire.StepLayout]) -> wire.StepLayout:
    """Where all tasks run; a node that has two parts stands twice."""
    if len(layouts) == 1:
        return layouts[0]
    parts = zip(layouts, first_tasks(layouts), strict=True)
    tids = [[first + task for task in tasks] for each, first in parts for tasks in each.tids]
    names = [name for each in layouts for name in expand(each.node_list)]
    return wire.StepLayout(node_list=fold(names), node_cnt=len(names), task_cnt=sum(map(len, tids)), tids=tids)


def tell_places(requests: Sequence[wire.LaunchTasks], layout: wire.StepLayout, leader: int) -> None:
    """Have the launch of each part say where it is in the whole; `leader` is NO_VAL in a plain job."""
    counts = [each.ntasks for each in requests]
    part_of_task = [part for part, count in enumerate(counts) for _ in range(count)]
    for part, request in enumerate(requests):
        request.het_job_id, request.het_job_offset, request.het_job_step_cnt = leader, part, len(requests)
        request.het_job_node_offset = sum(each.nnodes for each in requests[:part])
        request.het_job_task_offset, request.het_job_step_task_cnts = sum(counts[:part]), counts
        request.het_job_node_list, request.het_job_tids = layout.node_list, layout.tids
        request.het_job_tid_offsets = part_of_task


def job_variables(layouts: Sequence[wire.StepLayout], held: Sequence[wire.Allocation]) -> dict[str, str]:
    """To its tasks the nodes of the whole are those of the job; `held` is what the job of each part has."""
    layout, cpus = layout_of(layouts), []
    for each, got in zip(layouts, held, strict=True):
        on = dict(zip(expand(got.node_list), cpus_of(got), strict=False))
        cpus += [on[name] for name in expand(each.node_list)]
    told = {"JOB_CPUS_PER_NODE": compress_counts(cpus), "JOB_NUM_NODES": layout.node_cnt, "NNODES": layout.node_cnt}
    told |= {"JOB_NODELIST": layout.node_list, "NODELIST": layout.node_list}
    return {f"SLURM_{name}": str(value) for name, value in told.items()}
