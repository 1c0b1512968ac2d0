"""The "spank" section of a step's plan.

It holds the site's plugin stack, the options sent by srun, and the spank_get_item values that the rest of the plan
lacks (see `callbacks`).
"""

from itertools import groupby

from flurm.node.launch.from_wire import allocated_cores
from flurm.node.launch.srun_spec import SrunSpec
from flurm.slurm.launch.environment import expand_counts, parse_submitted_environment
from flurm.slurm.launch.sections import SpankSection, SpankStackSettings
from flurm.slurm.launch.spec import NO_VAL, LaunchSpec
from protocol.hostlist import expand
from protocol.messages.credentials import CredentialBody
from protocol.messages.launch import LaunchTasks
from protocol.spank import OPTION_TYPE, option_env_name


def batch_spank_section(stack: SpankStackSettings, spec: LaunchSpec, credential: CredentialBody) -> SpankSection:
    """Return the SPANK plugin stack and spank_get_item values for a batch step's launch plan.

    Its options travel in its environment, and its node count is 0, as in Slurm.
    """
    cores, cpus = (
        _format_ranges(allocated_cores(credential, spec.node_id)[0]),
        (spec.cpus_per_node, spec.cpu_count_reps),
    )
    items: dict[str, int | str] = {
        "step_id": spec.step_id, "nodes": 0, "node_id": 0, "tasks": spec.ntasks, "restarts": spec.restart_count,
        "cpus": [*expand_counts(*cpus)[spec.node_id :], 1][0], "cpus_per_task": spec.cpus_per_task or 1,
        "job_cores": cores, "step_cores": cores, "job_memory_mib": spec.memory_mib, "step_memory_mib": spec.memory_mib,
        "array_job_id": spec.array_job_id, "array_task_id": spec.array_task_id,
    }  # fmt: skip
    return {**stack, "items": items, "options": {}}


def srun_spank_section(
    stack: SpankStackSettings, spec: SrunSpec, launch: LaunchTasks, credential: CredentialBody, node: str
) -> SpankSection:
    """Return the SPANK plugin stack, options and spank_get_item values for an srun step's launch plan."""
    hosts, variables = expand(credential.job_hostlist or node), parse_submitted_environment(spec.environment).variables
    index = hosts.index(node) if node in hosts else 0
    job_cores, step_cores = (
        _format_ranges(allocated_cores(credential, index, for_step=entry)[0]) for entry in (False, True)
    )
    items: dict[str, int | str] = {
        "step_id": spec.step_id, "nodes": len(launch.node_tasks), "node_id": spec.node_id, "tasks": launch.ntasks,
        "restarts": spec.restart_count, "cpus": spec.cpus_on_node, "cpus_per_task": launch.cpus_per_task or 1,
        "job_cores": job_cores, "step_cores": step_cores, "job_memory_mib": spec.job_memory_mib,
        "step_memory_mib": spec.memory_mib,
        "array_job_id": _parse_int(variables.get("SLURM_ARRAY_JOB_ID"), spec.job_id),
        "array_task_id": _parse_int(variables.get("SLURM_ARRAY_TASK_ID"), NO_VAL),
    }  # fmt: skip
    sent = (
        (*(entry.option or "").rpartition(":"), entry) for entry in launch.options.items if entry.type == OPTION_TYPE
    )
    options = {option_env_name(plugin, name): entry.optarg for name, _, plugin, entry in sent}
    return {**stack, "items": items, "options": options}


def _parse_int(text: str | None, default: int) -> int:
    """Return the value of up to ten ASCII digits, or `default` for any other text."""
    return int(text) if text and text.isascii() and text.isdecimal() and len(text) < 11 else default


def _format_ranges(mask: int) -> str:
    """Format the set bits of a mask as ranges, such as '0-3,8'."""
    bits = [bit for bit in range(mask.bit_length()) if mask >> bit & 1]
    runs = ([bit for _, bit in run] for _, run in groupby(enumerate(bits), lambda pair: pair[1] - pair[0]))
    return ",".join(f"{run[0]}-{run[-1]}" if run[1:] else str(run[0]) for run in runs)
