"""What a launch has for plugins, as the part "spank" of its step's plan: the site's stack, the options that srun has
sent, and the items that are nowhere else in the plan (see `answers`)."""

from __future__ import annotations

from itertools import groupby
from typing import Any

from flurm.node.environment import expand_counts, read_submitted
from flurm.node.from_wire import allocated_cores
from flurm.node.spec import NO_VAL, LaunchSpec
from flurm.node.srun_spec import SrunSpec
from protocol.hostlist import expand
from protocol.messages.credentials import CredentialBody
from protocol.messages.launch import LaunchTasks
from protocol.spank import OPTION_TYPE, option_variable

__all__ = ["of_batch", "of_srun"]


def of_batch(stack: dict[str, Any], spec: LaunchSpec, credential: CredentialBody) -> dict[str, Any]:
    """Of a batch script, whose options are in its environment. It has no nodes, as in Slurm."""
    cores, cpus = _ranges(allocated_cores(credential, spec.node_id)[0]), (spec.cpus_per_node, spec.cpu_count_reps)
    items = {
        "step_id": spec.step_id, "nodes": 0, "node_id": 0, "tasks": spec.ntasks, "restarts": spec.restart_count,
        "cpus": [*expand_counts(*cpus)[spec.node_id :], 1][0], "cpus_per_task": spec.cpus_per_task or 1,
        "job_cores": cores, "step_cores": cores, "job_memory_mib": spec.memory_mib, "step_memory_mib": spec.memory_mib,
        "array_job_id": spec.array_job_id, "array_task_id": spec.array_task_id,
    }  # fmt: skip
    return stack | {"items": items, "options": {}}


def of_srun(
    stack: dict[str, Any], spec: SrunSpec, launch: LaunchTasks, credential: CredentialBody, node: str
) -> dict[str, Any]:
    """Of a step of srun."""
    hosts, told = expand(credential.job_hostlist or node), read_submitted(spec.environment).variables
    index = hosts.index(node) if node in hosts else 0
    job_cores, step_cores = (_ranges(allocated_cores(credential, index, of_step=each)[0]) for each in (False, True))
    items = {
        "step_id": spec.step_id, "nodes": len(launch.node_tasks), "node_id": spec.node_id, "tasks": launch.ntasks,
        "restarts": spec.restart_count, "cpus": spec.cpus_on_node, "cpus_per_task": launch.cpus_per_task or 1,
        "job_cores": job_cores, "step_cores": step_cores, "job_memory_mib": spec.job_memory_mib,
        "step_memory_mib": spec.memory_mib, "array_job_id": _number(told.get("SLURM_ARRAY_JOB_ID"), spec.job_id),
        "array_task_id": _number(told.get("SLURM_ARRAY_TASK_ID"), NO_VAL),
    }  # fmt: skip
    sent = ((*(each.option or "").rpartition(":"), each) for each in launch.options.items if each.type == OPTION_TYPE)
    options = {option_variable(plugin, name): each.optarg for name, _, plugin, each in sent}
    return stack | {"items": items, "options": options}


def _number(text: str | None, otherwise: int) -> int:
    return int(text) if text and text.isascii() and text.isdecimal() and len(text) < 11 else otherwise


def _ranges(mask: int) -> str:
    """'0-3,8'."""
    bits = [bit for bit in range(mask.bit_length()) if mask >> bit & 1]
    runs = ([bit for _, bit in run] for _, run in groupby(enumerate(bits), lambda each: each[1] - each[0]))
    return ",".join(f"{run[0]}-{run[-1]}" if run[1:] else str(run[0]) for run in runs)
