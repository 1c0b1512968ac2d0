"""The combined layout of a heterogeneous step.

The controller and node messages number each component's tasks and nodes from 0. The tasks themselves see IDs that run
consecutively through all components.
"""

from collections.abc import Sequence
from itertools import accumulate

import protocol.messages.interactive as wire
from flurm.client.steps.allocation import cpus_per_node
from flurm.slurm.launch.environment import compress_counts
from protocol.hostlist import expand, fold


def task_offsets(layouts: Sequence[wire.StepLayout]) -> list[int]:
    """Return the global ID of the first task of each component of a heterogeneous step."""
    return list(accumulate((component.task_cnt for component in layouts[:-1]), initial=0))


def merge_layouts(layouts: Sequence[wire.StepLayout]) -> wire.StepLayout:
    """Merge the layouts of a heterogeneous step into one. A node with two components appears twice."""
    if len(layouts) == 1:
        return layouts[0]
    with_offsets = zip(layouts, task_offsets(layouts), strict=True)
    tids = [[offset + task for task in tasks] for component, offset in with_offsets for tasks in component.tids]
    names = [name for component in layouts for name in expand(component.node_list)]
    return wire.StepLayout(node_list=fold(names), node_cnt=len(names), task_cnt=sum(map(len, tids)), tids=tids)


def set_het_offsets(requests: Sequence[wire.LaunchTasks], layout: wire.StepLayout, leader_id: int) -> None:
    """Record each step component's node and task offsets in its launch request.

    `layout` covers the whole heterogeneous step. `leader_id` is the hetjob's ID, or NO_VAL in an ordinary job.
    """
    counts = [component.ntasks for component in requests]
    component_by_task = [index for index, count in enumerate(counts) for _ in range(count)]
    for index, request in enumerate(requests):
        request.het_job_id, request.het_job_offset, request.het_job_step_cnt = leader_id, index, len(requests)
        request.het_job_node_offset = sum(component.nnodes for component in requests[:index])
        request.het_job_task_offset, request.het_job_step_task_cnts = sum(counts[:index]), counts
        request.het_job_node_list, request.het_job_tids = layout.node_list, layout.tids
        request.het_job_tid_offsets = component_by_task


def combined_job_env(layouts: Sequence[wire.StepLayout], allocs: Sequence[wire.Allocation]) -> dict[str, str]:
    """Return variables that present the whole step's nodes to its tasks as the job's nodes.

    `allocs` holds the allocation in which each component runs.
    """
    layout, cpus = merge_layouts(layouts), []
    for component, alloc in zip(layouts, allocs, strict=True):
        cpus_by_node = dict(zip(expand(alloc.node_list), cpus_per_node(alloc), strict=False))
        cpus += [cpus_by_node[name] for name in expand(component.node_list)]
    values = {"JOB_CPUS_PER_NODE": compress_counts(cpus), "JOB_NUM_NODES": layout.node_cnt, "NNODES": layout.node_cnt}
    values |= {"JOB_NODELIST": layout.node_list, "NODELIST": layout.node_list}
    return {f"SLURM_{name}": str(value) for name, value in values.items()}
