"""Construction of the launch request that srun sends to nodes: the tasks' program and bindings."""

import os
import shutil
from collections.abc import Mapping
from pathlib import Path

import protocol.messages.interactive as wire
from flurm.client.job_fields.gpus import count_gpus
from flurm.client.job_fields.task_layout import parse_node_shape, split_bind_spec
from flurm.client.sbatch.options import select_flurm_options
from flurm.client.sbatch.request import Options
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.job_options import int_option
from flurm.client.text_files import read_text_file
from flurm.config.cpu_bind import with_default_binding
from flurm.slurm.launch.launch_tasks import build_launch_tasks
from flurm.slurm.launch.multi_prog import multi_prog_command, multi_prog_task_count
from protocol.constants import NO_VAL16, CpuBindType, JobFlag, LaunchFlag, MemBind
from protocol.versions import Version

CPU_BINDS = {
    "verbose": CpuBindType.VERBOSE, "none": CpuBindType.NONE, "rank": CpuBindType.RANK,
    "threads": CpuBindType.TO_THREADS, "cores": CpuBindType.TO_CORES, "sockets": CpuBindType.TO_SOCKETS,
    "ldoms": CpuBindType.TO_LDOMS, "map_cpu": CpuBindType.MAP, "mask_cpu": CpuBindType.MASK,
    "rank_ldom": CpuBindType.LDRANK, "map_ldom": CpuBindType.LDMAP, "mask_ldom": CpuBindType.LDMASK,
}  # fmt: skip
_BIND_ALIASES = {"v": CpuBindType.VERBOSE, "no": CpuBindType.NONE}
_BINDS = {keyword.removesuffix("s"): flag for keyword, flag in (CPU_BINDS | _BIND_ALIASES).items()}
_LIST_BIND_FLAGS = CpuBindType.MAP | CpuBindType.MASK | CpuBindType.LDMAP | CpuBindType.LDMASK
_MEM_BIND_NAMES = {
    MemBind.NONE: "none", MemBind.RANK: "rank", MemBind.MAP: "map_mem:", MemBind.MASK: "mask_mem:",
    MemBind.LOCAL: "local",
}  # fmt: skip
_FLAGS = {
    "multi_prog": LaunchFlag.MULTI_PROG,
    "external_launcher": LaunchFlag.EXT_LAUNCHER,
    "pty": LaunchFlag.PTY,
    "label": LaunchFlag.LABEL_IO,
    "overcommit": LaunchFlag.OVERCOMMIT,
}
CONTAINER_OPTIONS = ("container", "container_image", "container_name")
"""The options with which the program is not one of this host's."""
FIELDS_FROM_JOB = (
    "container",
    "mem_bind",
    "mem_bind_type",
    "open_mode",
    "acctg_freq",
    "profile",
    "threads_per_core",
    "tres_freq",
    "cpu_freq_min",
    "cpu_freq_max",
    "cpu_freq_gov",
)


def container_of(job: wire.JobDescription, options: Options) -> str | None:
    """Return the container field of a step's launch request."""
    if not select_flurm_options(options):
        return job.container
    from flurm.client.fault_tolerance import step_container

    return step_container(job)


def parse_cpu_bind(options: Options, log: CommandLog) -> tuple[int, str | None]:
    """Parse a --cpu-bind such as `verbose,map_cpu:0*2,1` into (flags, list or None). Raises CommandError."""
    keywords, items = split_bind_spec(options.get("cpu_bind") or "")
    flags = 0
    for keyword in keywords:
        if keyword in ("q", "quiet"):
            flags &= ~int(CpuBindType.VERBOSE)
        elif keyword.removesuffix("s") in _BINDS:
            flags |= _BINDS[keyword.removesuffix("s")]
        else:
            raise log.make_error(f'unrecognized --cpu-bind argument "{keyword}"')
    if flags & _LIST_BIND_FLAGS and not items:
        raise log.make_error(f'missing list for "--cpu-bind={options["cpu_bind"]}:<list>"')
    return int(flags), ",".join(items) or None


def implied_cpu_bind(options: Options, variables: Mapping[str, str]) -> int:
    """Return the default CPU binding that the thread, core and socket options imply, or 0."""
    has_implicit_cpus = options.get("cpus_per_gpu") or ("jobid" in options and "SLURM_CPUS_PER_TASK" in variables)
    # If only the job or its GPUs set the CPUs per task, binding would put all of a task's threads on one CPU.
    if has_implicit_cpus and "cpus_per_task" not in options:
        return 0
    if per_core := options.get("ntasks_per_core"):
        return CpuBindType.TO_CORES if per_core == "1" else CpuBindType.TO_THREADS
    if options.get("ntasks_per_socket"):
        return CpuBindType.TO_SOCKETS
    if options.get("threads_per_core") or parse_node_shape(options).threads:
        return CpuBindType.TO_THREADS
    if hint := (options.get("hint") or "").lower():
        return CpuBindType.TO_THREADS if hint.endswith("multithread") else CpuBindType.TO_CORES
    return 0


def binding_env(job: wire.JobDescription) -> dict[str, str]:
    """Return the memory binding and GPU variables that tasks get in addition to a batch script's."""
    env = {} if job.ntasks_per_tres == NO_VAL16 else {"SLURM_NTASKS_PER_TRES": str(job.ntasks_per_tres)}
    if bind_flags := job.mem_bind_type:
        kind = next((keyword for flag, keyword in _MEM_BIND_NAMES.items() if bind_flags & flag), "")
        prefer, items = "prefer" if bind_flags & MemBind.PREFER else "", job.mem_bind or ""
        keywords = ("verbose" if bind_flags & MemBind.VERBOSE else "quiet", prefer, kind + items)
        env |= {"SLURM_MEM_BIND": ",".join(filter(None, keywords))}
        env |= {"SLURM_MEM_BIND_LIST": items, "SLURM_MEM_BIND_TYPE": kind}
        env |= {"SLURM_MEM_BIND_PREFER": prefer} if prefer else {}
    return env


def with_multi_prog_ntasks(command: list[str], options: Options, log: CommandLog) -> Options:
    """Return the options with enough tasks for the --multi-prog file. Raises CommandError."""
    if "multi_prog" not in options:
        return options
    needed = multi_prog_task_count(_read_multi_prog_file(command[0], log))
    if tasks := int_option(options, "ntasks", log):
        if tasks < needed:
            raise log.make_error(f"Configuration file {command[0]} invalid, task id {needed - 1} >= ntasks {tasks}")
        return options
    nodes = (options.get("nodes") or "").partition("-")[0]
    default_tasks = (int(nodes) if nodes.isdecimal() else 1) * (int_option(options, "ntasks_per_node", log) or 1)
    return {**options, "ntasks": str(needed)} if needed > default_tasks else options


def _read_multi_prog_file(path: str, log: CommandLog) -> str:
    """Return the text of a --multi-prog configuration file. Raises CommandError."""
    try:
        return read_text_file(path)
    except OSError as error:
        raise log.make_error(f"Could not open multi_prog config file {path}: {error.strerror}") from error


def build_task_argv(command: list[str], options: Options, tasks: int, log: CommandLog) -> list[str]:
    """Return the argv that nodes execute.

    With --bcast or --export the program is looked up locally, since PATH may not be propagated.
    """
    if "multi_prog" in options:
        text = _read_multi_prog_file(command[0], log)
        if missing := [task for task in range(tasks) if not multi_prog_command(text, task)]:
            raise log.make_error(f"Configuration file {command[0]} invalid, no record for task id {missing[0]}")
        return [command[0], text, *command[1:]]
    if "bcast" in options or ("export" in options and not options.keys() & CONTAINER_OPTIONS):
        return [shutil.which(command[0]) or command[0], *command[1:]]
    return command


def is_executable(program: str, work_dir: str) -> bool:
    """Return whether the program is executable on this host, relative to `work_dir` or through PATH."""
    return bool(shutil.which(Path(work_dir, program)) or ("/" not in program and shutil.which(program)))


def _implied_gpu_bind(options: Options) -> str | None:
    """Return the `tres_bind` value that --gpus-per-task or --ntasks-per-gpu implies, or None."""
    if per_task := count_gpus(options.get("gpus_per_task")):
        return f"gpu:per_task:{per_task}"
    return f"gpu:single:{options['ntasks_per_gpu']}" if options.get("ntasks_per_gpu") else None


def tres_bind(job: wire.JobDescription, options: Options, version: int) -> str | None:
    """Return the step's explicit and implied GRES bindings, in the spelling of protocol `version`."""
    items = job.tres_bind.split("+") if job.tres_bind else []
    if not any(item.startswith("gpu:") for item in items) and (implied := _implied_gpu_bind(options)):
        items.insert(0, implied)
    letters = options.get("accel_bind") or ""
    for letter, name in (("g", "gpu"), ("n", "nic")):
        if letter in letters and not any(item.startswith(f"{name}:") for item in items):
            verbose = "verbose," if "v" in letters else ""
            items.append(f"{name}:{verbose}closest")
    return "+".join(f"gres/{item}" if version >= Version.V23_11 else item for item in items) or None


def build_launch_request(
    step: wire.StepId, created: wire.StepCreateResponse, job: wire.JobDescription, options: Options, version: int
) -> wire.LaunchTasks:
    """Build the parts of a launch request for protocol `version` that the step and options determine."""
    flags = sum(int(flag) for name, flag in _FLAGS.items() if name in options)
    flags |= int(LaunchFlag.GRES_ALLOW_TASK_SHARING) if job.bitflags & JobFlag.GRES_ALLOW_TASK_SHARING else 0
    return build_launch_tasks(
        step, created.step_layout, uid=os.getuid(), gid=os.getgid(), cred=created.slurm_cred,
        cpus_per_task=1 if job.cpus_per_task == NO_VAL16 else job.cpus_per_task,
        flags=flags | (0 if "unbuffered" in options or "pty" in options else int(LaunchFlag.BUFFERED_IO)),
        cwd=job.work_dir, task_prolog=options.get("task_prolog"), task_epilog=options.get("task_epilog"),
        tres_bind=tres_bind(job, options, version),
        cpu_bind_type=with_default_binding(0, created.def_cpu_bind_type if job.threads_per_core == NO_VAL16 else 0),
        switch_job=created.switch_step, select_jobinfo=created.select_jobinfo,
        **{name: getattr(job, name) for name in FIELDS_FROM_JOB},
    )  # fmt: skip
