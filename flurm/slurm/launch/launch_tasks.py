"""The parts of REQUEST_LAUNCH_TASKS that derive from a step's layout, for srun and the controller."""

from typing import Any

import protocol.messages.interactive as wire
from flurm.slurm.launch.environment import compress_counts
from protocol.constants import INFINITE16, NO_VAL, TaskDistribution


def build_launch_tasks(step: wire.StepId, layout: wire.StepLayout, **fields: Any) -> wire.LaunchTasks:
    """Build a REQUEST_LAUNCH_TASKS message from a step's layout and additional fields."""
    return wire.LaunchTasks(
        step_id=step, ntasks=layout.task_cnt, nnodes=layout.node_cnt, task_dist=layout.task_dist,
        node_tasks=[wire.NodeTasks(len(tasks), tasks) for tasks in layout.tids], complete_nodelist=layout.node_list,
        cpt_compact_array=layout.cpt_compact_array, cpt_compact_reps=layout.cpt_compact_reps,
        ntasks_per_core=INFINITE16, ntasks_per_socket=INFINITE16, options=wire.JobOptions("job_options"),
        het_job_id=NO_VAL, het_job_offset=NO_VAL, het_job_task_offset=NO_VAL, **fields,
    )  # fmt: skip


def step_variables(step_id: int, layout: wire.StepLayout, port: int, keep_job_sizes: bool) -> dict[str, str]:
    """Return the SLURM_* variables that describe a step whose srun listens on `port`.

    With `keep_job_sizes`, the job's task and node count variables are not overridden.
    """
    per_node = compress_counts([len(tasks) for tasks in layout.tids])
    values: dict[str, object] = {
        "STEP_ID": step_id, "STEPID": step_id, "STEP_NODELIST": layout.node_list, "STEP_NUM_NODES": layout.node_cnt,
        "STEP_NUM_TASKS": layout.task_cnt, "STEP_TASKS_PER_NODE": per_node, "STEP_LAUNCHER_PORT": port,
        "SRUN_COMM_PORT": port,
    }  # fmt: skip
    if not keep_job_sizes:
        values |= {"NTASKS": layout.task_cnt, "NPROCS": layout.task_cnt}
        values |= {"NNODES": layout.node_cnt, "TASKS_PER_NODE": per_node}
        if layout.task_dist == TaskDistribution.CYCLIC:
            values["DISTRIBUTION"] = "cyclic"
    return {f"SLURM_{name}": str(value) for name, value in values.items()}
