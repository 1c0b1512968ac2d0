"""What srun tells the nodes of its step: the tasks' program and CPUs."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from pathlib import Path

from flurm.client.job_fields.gpus import gpus_in
from flurm.client.job_fields.layout import binding_of, shape_of
from flurm.client.sbatch.request import Options
from flurm.client.steps.asking import number
from flurm.client.steps.voice import Voice
from flurm.client.text_files import text_of
from flurm.config.cpu_binds import with_usual_binding
from flurm.node.launch_tasks import launch_tasks
from flurm.node.multi_prog import command_of, tasks_named
from protocol import messages as wire
from protocol.constants import NO_VAL16, CpuBindType, JobFlag, LaunchFlag, MemBind
from protocol.versions import Version

__all__ = [
    "CPU_BINDS",
    "cpu_bind_of",
    "implied_unit",
    "is_executable",
    "launch_request",
    "program_of",
    "variables_of",
    "with_tasks_of_programs",
]

CPU_BINDS = {
    "verbose": CpuBindType.VERBOSE, "none": CpuBindType.NONE, "rank": CpuBindType.RANK,
    "threads": CpuBindType.TO_THREADS, "cores": CpuBindType.TO_CORES, "sockets": CpuBindType.TO_SOCKETS,
    "ldoms": CpuBindType.TO_LDOMS, "map_cpu": CpuBindType.MAP, "mask_cpu": CpuBindType.MASK,
    "rank_ldom": CpuBindType.LDRANK, "map_ldom": CpuBindType.LDMAP, "mask_ldom": CpuBindType.LDMASK,
}  # fmt: skip
_SHORT = {"v": CpuBindType.VERBOSE, "no": CpuBindType.NONE}
_BINDS = {word.removesuffix("s"): flag for word, flag in (CPU_BINDS | _SHORT).items()}
_WITH_A_LIST = CpuBindType.MAP | CpuBindType.MASK | CpuBindType.LDMAP | CpuBindType.LDMASK
_KINDS_OF_MEMORY = {
    MemBind.NONE: "none", MemBind.RANK: "rank", MemBind.MAP: "map_mem:", MemBind.MASK: "mask_mem:",
    MemBind.LOCAL: "local",
}  # fmt: skip
_FLAGS = {
    "multi_prog": LaunchFlag.MULTI_PROG,
    "pty": LaunchFlag.PTY,
    "label": LaunchFlag.LABEL_IO,
    "overcommit": LaunchFlag.OVERCOMMIT,
}
_AS_THE_JOBS = (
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


def cpu_bind_of(options: Options, voice: Voice) -> tuple[int, str | None]:
    """`verbose,map_cpu:0*2,1` as it travels: flags, and the list. Raises CommandError."""
    words, listed = binding_of(options.get("cpu_bind") or "")
    flags = 0
    for word in words:
        if word in ("q", "quiet"):
            flags &= ~int(CpuBindType.VERBOSE)
        elif word.removesuffix("s") in _BINDS:
            flags |= _BINDS[word.removesuffix("s")]
        else:
            raise voice.failure(f'unrecognized --cpu-bind argument "{word}"')
    if flags & _WITH_A_LIST and not listed:
        raise voice.failure(f'missing list for "--cpu-bind={options["cpu_bind"]}:<list>"')
    return int(flags), ",".join(listed) or None


def implied_unit(options: Options, variables: Mapping[str, str]) -> int:
    """What tasks are bound to where --cpu-bind names no way, by the options about threads, cores and sockets. Nothing
    where only the job or its cards count a task's CPUs: the task would start so many threads on one."""
    has_more = options.get("cpus_per_gpu") or ("jobid" in options and "SLURM_CPUS_PER_TASK" in variables)
    if has_more and "cpus_per_task" not in options:
        return 0
    if each := options.get("ntasks_per_core"):
        return CpuBindType.TO_CORES if each == "1" else CpuBindType.TO_THREADS
    if options.get("ntasks_per_socket"):
        return CpuBindType.TO_SOCKETS
    if options.get("threads_per_core") or shape_of(options).threads:
        return CpuBindType.TO_THREADS
    if hint := (options.get("hint") or "").lower():
        return CpuBindType.TO_THREADS if hint.endswith("multithread") else CpuBindType.TO_CORES
    return 0


def variables_of(job: wire.JobDescription) -> dict[str, str]:
    """What tasks are told of their memory and cards beyond what a batch script is."""
    told = {} if job.ntasks_per_tres == NO_VAL16 else {"SLURM_NTASKS_PER_TRES": str(job.ntasks_per_tres)}
    if wish := job.mem_bind_type:
        kind = next((word for flag, word in _KINDS_OF_MEMORY.items() if wish & flag), "")
        prefer, listed = "prefer" if wish & MemBind.PREFER else "", job.mem_bind or ""
        words = ("verbose" if wish & MemBind.VERBOSE else "quiet", prefer, kind + listed)
        told |= {"SLURM_MEM_BIND": ",".join(filter(None, words))}
        told |= {"SLURM_MEM_BIND_LIST": listed, "SLURM_MEM_BIND_TYPE": kind}
        told |= {"SLURM_MEM_BIND_PREFER": prefer} if prefer else {}
    return told


def with_tasks_of_programs(command: list[str], options: Options, voice: Voice) -> Options:
    """The options with a task for each that the file of --multi-prog names. Raises CommandError."""
    if "multi_prog" not in options:
        return options
    needed = tasks_named(_programs(command[0], voice))
    if tasks := number(options, "ntasks", voice):
        if tasks < needed:
            raise voice.failure(f"Configuration file {command[0]} invalid, task id {needed - 1} >= ntasks {tasks}")
        return options
    nodes = (options.get("nodes") or "").partition("-")[0]
    usual = (int(nodes) if nodes.isdecimal() else 1) * (number(options, "ntasks_per_node", voice) or 1)
    return {**options, "ntasks": str(needed)} if needed > usual else options


def _programs(path: str, voice: Voice) -> str:
    try:
        return text_of(Path(path).read_bytes())
    except OSError as error:
        raise voice.failure(f"Could not open multi_prog config file {path}: {error.strerror}") from error


def program_of(command: list[str], options: Options, tasks: int, voice: Voice) -> list[str]:
    """What the nodes execute: a program without a folder is also looked for here, as PATH may not go along."""
    if "multi_prog" in options:
        text = _programs(command[0], voice)
        if missing := [task for task in range(tasks) if not command_of(text, task)]:
            raise voice.failure(f"Configuration file {command[0]} invalid, no record for task id {missing[0]}")
        return [command[0], text, *command[1:]]
    if "bcast" in options or ("export" in options and "container" not in options):
        return [shutil.which(command[0]) or command[0], *command[1:]]
    return command


def is_executable(program: str, work_dir: str) -> bool:
    """Whether a task could execute it, were its node like this machine."""
    return bool(shutil.which(Path(work_dir, program)) or ("/" not in program and shutil.which(program)))


def _implied_binding(options: Options) -> str | None:
    if each := gpus_in(options.get("gpus_per_task")):
        return f"gpu:per_task:{each}"
    return f"gpu:single:{options['ntasks_per_gpu']}" if options.get("ntasks_per_gpu") else None


def launch_request(
    step: wire.StepId, made: wire.StepCreateResponse, job: wire.JobDescription, options: Options, version: int
) -> wire.LaunchTasks:
    """The request for nodes of that version, as far as the step and the options decide it."""
    cards = job.tres_bind or _implied_binding(options)
    flags = sum(int(flag) for name, flag in _FLAGS.items() if name in options)
    flags |= int(LaunchFlag.GRES_ALLOW_TASK_SHARING) if job.bitflags & JobFlag.GRES_ALLOW_TASK_SHARING else 0
    return launch_tasks(
        step, made.step_layout, uid=os.getuid(), gid=os.getgid(), cred=made.slurm_cred,
        cpus_per_task=1 if job.cpus_per_task == NO_VAL16 else job.cpus_per_task,
        flags=flags | (0 if "unbuffered" in options or "pty" in options else int(LaunchFlag.BUFFERED_IO)),
        cwd=job.work_dir, task_prolog=options.get("task_prolog"), task_epilog=options.get("task_epilog"),
        tres_bind=f"gres/{cards}" if cards and version >= Version.V23_11 else cards,
        cpu_bind_type=with_usual_binding(0, made.def_cpu_bind_type if job.threads_per_core == NO_VAL16 else 0),
        switch_job=made.switch_step, select_jobinfo=made.select_jobinfo,
        **{name: getattr(job, name) for name in _AS_THE_JOBS},
    )  # fmt: skip
