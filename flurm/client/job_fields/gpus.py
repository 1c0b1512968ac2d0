"""GPUs as they are asked for: what goes together, and how many tasks follow from them."""

from __future__ import annotations

import re

from flurm.client.errors import CommandError
from flurm.client.job_fields.reading import count, mebibytes
from flurm.client.job_fields.row import Options
from flurm.client.job_fields.told import tell
from protocol.constants import NO_VAL, JobFlag
from protocol.messages import JobDescription

__all__ = ["gpus_in", "gpus_of_gres", "put_gpus", "read_bind", "read_flags", "read_frequency", "tasks_of_gpus"]

_BIND = re.compile(r"(verbose,)?(closest|none|(single|per_task):\d+|(map|mask)_gpu:[\dxa-f*,]+)", re.IGNORECASE)
_LEVEL = r"(low|medium|high|highm1|\d+)"
_FREQUENCY = re.compile(rf"({_LEVEL}(,memory={_LEVEL})?|memory={_LEVEL})(,verbose)?", re.IGNORECASE)
_FLAGS = {
    "enforce-binding": JobFlag.GRES_ENFORCE_BIND,
    "disable-binding": JobFlag.GRES_DISABLE_BIND,
    "allow-task-sharing": JobFlag.GRES_ALLOW_TASK_SHARING,
    "one-task-per-sharing": JobFlag.GRES_ONE_TASK_PER_SHARING,
    "multiple-tasks-per-sharing": JobFlag.GRES_MULT_TASKS_PER_SHARING,
}
_RIVALS = (
    JobFlag.GRES_ENFORCE_BIND | JobFlag.GRES_DISABLE_BIND,
    JobFlag.GRES_ONE_TASK_PER_SHARING | JobFlag.GRES_MULT_TASKS_PER_SHARING,
)
_GPU = re.compile(r"(gres[:/])?gpu(:|$)")
_NOT_WITH_TASKS_PER_GPU = ("gpus_per_task", "gpus_per_socket", "ntasks_per_node")
_TOLD = ("gpus", "gpus_per_node", "gpus_per_socket", "gpus_per_task", "cpus_per_gpu", "ntasks_per_gpu")


def gpus_in(given: str | None) -> int:
    """How many there are in `4` or `a100:2,v100:1`; a kind alone is one."""
    counts = [each.rpartition(":")[2] for each in (given or "").split(",") if each]
    return sum(int(each) if each.isdecimal() else 1 for each in counts)


def gpus_of_gres(options: Options) -> str:
    """What --gres says of GPUs."""
    return ",".join(each for each in (options.get("gres") or "").split(",") if _GPU.match(each))


def tasks_of_gpus(options: Options, nodes: int, *, is_fixed: bool) -> int | None:
    """The tasks that a number of GPUs stands for, where there are so many to each task or the reverse. `nodes` are the
    fewest; without a number of GPUs they count only where theirs `is_fixed`."""
    in_all, on_a_node = gpus_in(options.get("gpus")), gpus_in(options.get("gpus_per_node") or gpus_of_gres(options))
    if per_gpu := options.get("ntasks_per_gpu"):
        return (in_all or nodes * (on_a_node or is_fixed)) * count(per_gpu, 0) or None
    if per_task := gpus_in(options.get("gpus_per_task")):
        if in_all:
            return max(1, in_all // per_task)
        return nodes * max(1, on_a_node // per_task) if is_fixed else None
    return None


def put_gpus(job: JobDescription, options: Options) -> None:
    """Refuse what does not go together, as sbatch does before anybody is asked, and tell the job the rest."""
    if per_gpu := options.get("ntasks_per_gpu"):
        job.ntasks_per_tres = count(per_gpu, 0)
        if other := next((name.replace("_", "-") for name in _NOT_WITH_TASKS_PER_GPU if options.get(name)), None):
            both = f"--{other} is mutually exclusive with --ntasks-per-gpu and SLURM_NTASKS_PER_GPU"
            raise CommandError(f"sbatch: fatal: {both}")
    wants_gpus = any(options.get(name) for name in _TOLD[:4]) or "gpu" in (options.get("gres") or "")
    counts_tasks, is_step = job.num_tasks != NO_VAL, "jobid" in options
    per_task, in_all = gpus_in(options.get("gpus_per_task")), gpus_in(options.get("gpus"))
    if per_task and in_all and not is_step and in_all != per_task * job.num_tasks:
        raise _wrong(f"{job.num_tasks} tasks with --gpus-per-task={per_task} do not add up to --gpus={in_all}")
    if per_task and not counts_tasks:
        without = "--gpus-per-task used without either --gpus or -n/--ntasks is not allowed."
        raise _wrong(f"Failed to validate job spec. {without}")
    if gpus_in(options.get("gpus_per_socket")) and not options.get("sockets_per_node"):
        raise _wrong("--gpus-per-socket option requires --sockets-per-node specification")
    if options.get("ntasks_per_gpu") and not (wants_gpus or counts_tasks):
        needs = "--ntasks-per-tres needs either a GRES GPU specification or a node/ntask specification"
        raise _wrong(f"gres_job_state_validate: {needs}")
    if memory := options.get("mem_per_gpu"):
        mib = mebibytes(memory, 0)
        if mib and not (wants_gpus or is_step):
            raise _wrong(f"Requested mem_per_tres=gres:gpu:{mib} but did not request any GPU.")
        tell(job, SLURM_MEM_PER_GPU=str(mib))
    if any(each.count(":") > 2 for each in (options.get("gres") or "").removeprefix("gres:").split(",")):
        raise _wrong()
    tell(job, **{f"SLURM_{name.upper()}": text for name in _TOLD if (text := options.get(name))})


def _wrong(text: str = "") -> CommandError:
    why = f"sbatch: error: {text}\n" if text else ""
    return CommandError(f"{why}sbatch: error: Invalid generic resource (gres) specification")


def read_bind(given: str, now_s: float) -> str:
    """--gpu-bind."""
    if not _BIND.fullmatch(given):
        raise CommandError(f"sbatch: error: Invalid --gpu-bind argument: gpu:{given}", 255)
    return f"gpu:{given}"


def read_frequency(given: str, now_s: float) -> str:
    """--gpu-freq."""
    if not _FREQUENCY.fullmatch(given):
        raise CommandError(f"sbatch: error: Invalid --gpu-freq argument: gpu:{given}", 255)
    return f"gpu:{given}"


def read_flags(given: str, now_s: float) -> JobFlag:
    """--gres-flags, with commas between."""
    flags = JobFlag(sum({_FLAGS[word] for word in given.lower().split(",")}))
    if any(both in flags for both in _RIVALS):
        raise ValueError(given)
    return flags
