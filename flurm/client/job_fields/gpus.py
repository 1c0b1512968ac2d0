"""Parsing and validation of GPU options, and the task counts that they imply."""

import contextlib
import re

from flurm.client.errors import CommandError
from flurm.client.job_fields.environment import add_job_env
from flurm.client.job_fields.parsers import parse_count, parse_size_mib
from flurm.client.job_fields.schema import Options
from flurm.util.lazy_pattern import lazy_pattern
from protocol.constants import NO_VAL, JobFlag
from protocol.messages.job_submit import JobDescription

_BIND = lazy_pattern(r"(verbose,)?(closest|none|(single|per_task):\d+|(map|mask)_gpu:[\dxa-f*,]+)", re.IGNORECASE)
_LEVEL = r"(low|medium|high|highm1|\d+)"
_FREQUENCY = lazy_pattern(rf"({_LEVEL}(,memory={_LEVEL})?|memory={_LEVEL})(,verbose)?", re.IGNORECASE)
_FLAGS = {
    "enforce-binding": JobFlag.GRES_ENFORCE_BIND,
    "disable-binding": JobFlag.GRES_DISABLE_BIND,
    "allow-task-sharing": JobFlag.GRES_ALLOW_TASK_SHARING,
    "one-task-per-sharing": JobFlag.GRES_ONE_TASK_PER_SHARING,
    "multiple-tasks-per-sharing": JobFlag.GRES_MULT_TASKS_PER_SHARING,
}
_CONFLICTING_FLAGS = (
    JobFlag.GRES_ENFORCE_BIND | JobFlag.GRES_DISABLE_BIND,
    JobFlag.GRES_ONE_TASK_PER_SHARING | JobFlag.GRES_MULT_TASKS_PER_SHARING,
)
_GPU = lazy_pattern(r"(gres[:/])?gpu(:|$)")
_DECIMAL_COUNT = lazy_pattern(r"([^:]+:)?([0-9]{0,9})\.([0-9]+)")
_NTASKS_PER_GPU_CONFLICTS = ("gpus_per_task", "gpus_per_socket", "ntasks_per_node")
_EXPORTED_OPTIONS = ("gpus", "gpus_per_node", "gpus_per_socket", "gpus_per_task", "cpus_per_gpu", "ntasks_per_gpu")


def count_gpus(value: str | None) -> int:
    """Return the GPU count in a value such as `4` or `a100:2,v100:1`. A bare type counts as one."""
    counts = [item.rpartition(":")[2] for item in (value or "").split(",") if item]
    return sum(int(item) if item.isdecimal() else 1 for item in counts)


def with_gpu_part(item: str) -> str:
    """Convert an item of `--gpus` such as `0.25` or `a100:0.5` to milligpus. Return a whole count without a point."""
    if not (match := _DECIMAL_COUNT.fullmatch(item)):
        return item
    gpu_type, whole, digits = match[1] or "", int(match[2] or 0), match[3].rstrip("0")
    if not digits:
        return f"{gpu_type}{whole}"
    if whole or not (milligpus := int(f"{digits:0<3}"[:3])):
        raise CommandError(
            f"sbatch: error: invalid GPU count {item}; use a whole number, or a part from 0.001 to 0.999"
        )
    return f"gres:milligpu:{gpu_type}{milligpus}"


def parse_gpu_memory(value: str, now_s: float) -> str:
    """Convert `--gpu-mem` to a request for the part of a GPU that holds that much."""
    with contextlib.suppress(ValueError):
        if mib := parse_size_mib(value, now_s):
            return f"gres:gpumib:{mib}"
    raise CommandError(f"sbatch: error: invalid --gpu-mem {value!r}; expected a size such as 8G or 500M")


def _check_gpu_part(options: Options) -> None:
    """Raise CommandError if a part of a GPU is combined with an option that counts whole ones."""
    counts = [name for name in _EXPORTED_OPTIONS if options.get(name)]
    parts = [name for name in counts if any("milligpu" in with_gpu_part(e) for e in (options[name] or "").split(","))]
    if options.get("gpu_mem"):
        parts = [*parts, "gpu_mem"]
    if not parts:
        return
    if parts[0] not in ("gpus", "gpu_mem"):
        raise CommandError("sbatch: error: only --gpus takes a part of a GPU, which the job gets on each of its nodes")
    others = {*counts, *parts, *(["mem_per_gpu"] if options.get("mem_per_gpu") else [])} - {parts[0]}
    if others := others | ({"gres"} if gres_gpu_entries(options) else set()):
        first, second = (name.replace("_", "-") for name in (parts[0], min(others)))
        raise CommandError(f"sbatch: error: --{first} asks for a part of a GPU, and cannot be combined with --{second}")


def gres_gpu_entries(options: Options) -> str:
    """Return the GPU entries of `--gres`, separated by commas."""
    return ",".join(item for item in (options.get("gres") or "").split(",") if _GPU.match(item))


def tasks_implied_by_gpus(options: Options, min_nodes: int, *, is_fixed: bool) -> int | None:
    """Return the task count implied by --ntasks-per-gpu or --gpus-per-task, or None.

    Without a GPU count, `min_nodes` is used only if the node count `is_fixed`.
    """
    total, per_node = (
        count_gpus(options.get("gpus")),
        count_gpus(options.get("gpus_per_node") or gres_gpu_entries(options)),
    )
    if per_gpu := options.get("ntasks_per_gpu"):
        return (total or min_nodes * (per_node or is_fixed)) * parse_count(per_gpu, 0) or None
    if per_task := count_gpus(options.get("gpus_per_task")):
        if total:
            return max(1, total // per_task)
        return min_nodes * max(1, per_node // per_task) if is_fixed else None
    return None


def apply_gpu_options(job: JobDescription, options: Options) -> None:
    """Reject conflicting GPU options on the client, as sbatch does, and export the options to the job."""
    _check_gpu_part(options)
    if per_gpu := options.get("ntasks_per_gpu"):
        job.ntasks_per_tres = parse_count(per_gpu, 0)
        if other := next((name.replace("_", "-") for name in _NTASKS_PER_GPU_CONFLICTS if options.get(name)), None):
            conflict = f"--{other} is mutually exclusive with --ntasks-per-gpu and SLURM_NTASKS_PER_GPU"
            raise CommandError(f"sbatch: fatal: {conflict}")
    wants_gpus = any(options.get(name) for name in _EXPORTED_OPTIONS[:4]) or "gpu" in (options.get("gres") or "")
    is_step = "jobid" in options
    _check_gpu_counts(job, options, wants_gpus=wants_gpus, is_step=is_step)
    if memory := options.get("mem_per_gpu"):
        mib = parse_size_mib(memory, 0)
        if mib and not (wants_gpus or is_step):
            raise _invalid_gres_error(f"Requested mem_per_tres=gres:gpu:{mib} but did not request any GPU.")
        add_job_env(job, SLURM_MEM_PER_GPU=str(mib))
    if any(item.count(":") > 2 for item in (options.get("gres") or "").removeprefix("gres:").split(",")):
        raise _invalid_gres_error()
    if "milligpu" not in (job.tres_per_job or ""):  # Steps inherit a part anyway, and Slurm's srun would refuse it.
        add_job_env(job, **{f"SLURM_{name.upper()}": text for name in _EXPORTED_OPTIONS if (text := options.get(name))})


def _check_gpu_counts(job: JobDescription, options: Options, *, wants_gpus: bool, is_step: bool) -> None:
    """Raise CommandError if a count per task, socket or GPU lacks or contradicts the total that it refers to."""
    has_task_count = job.num_tasks != NO_VAL
    per_task, total = count_gpus(options.get("gpus_per_task")), count_gpus(options.get("gpus"))
    if per_task and total and not is_step and total != per_task * job.num_tasks:
        raise _invalid_gres_error(
            f"{job.num_tasks} tasks with --gpus-per-task={per_task} do not add up to --gpus={total}"
        )
    if per_task and not has_task_count:
        detail = "--gpus-per-task used without either --gpus or -n/--ntasks is not allowed."
        raise _invalid_gres_error(f"Failed to validate job spec. {detail}")
    if count_gpus(options.get("gpus_per_socket")) and not options.get("sockets_per_node"):
        raise _invalid_gres_error("--gpus-per-socket option requires --sockets-per-node specification")
    if options.get("ntasks_per_gpu") and not (wants_gpus or has_task_count):
        requirement = "--ntasks-per-tres needs either a GRES GPU specification or a node/ntask specification"
        raise _invalid_gres_error(f"gres_job_state_validate: {requirement}")


def _invalid_gres_error(text: str = "") -> CommandError:
    """Build sbatch's invalid GRES specification error, preceded by a line with `text` if given."""
    detail = f"sbatch: error: {text}\n" if text else ""
    return CommandError(f"{detail}sbatch: error: Invalid generic resource (gres) specification")


def parse_gpu_bind(value: str, now_s: float) -> str:
    """Validate `--gpu-bind` and return the `tres_bind` value."""
    if not _BIND.fullmatch(value):
        raise CommandError(f"sbatch: error: Invalid --gpu-bind argument: gpu:{value}", 255)
    return f"gpu:{value}"


def parse_gpu_freq(value: str, now_s: float) -> str:
    """Validate `--gpu-freq` and return the `tres_freq` value."""
    if not _FREQUENCY.fullmatch(value):
        raise CommandError(f"sbatch: error: Invalid --gpu-freq argument: gpu:{value}", 255)
    return f"gpu:{value}"


def parse_gres_flags(value: str, now_s: float) -> JobFlag:
    """Parse the comma-separated value of `--gres-flags`."""
    flags = JobFlag(sum({_FLAGS[name] for name in value.lower().split(",")}))
    if any(pair in flags for pair in _CONFLICTING_FLAGS):
        raise ValueError(value)
    return flags
