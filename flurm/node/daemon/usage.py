"""A step's resource usage in Slurm's jobacct format.

For sstat, usage is read on demand from the spool and the process table. Only the extern step's stepd knows the usage of
adopted logins.
"""

import contextlib
from pathlib import Path
from typing import Any

from flurm.core.records.registry import CPU, DISK, ENERGY, MEMORY, PAGES, VIRTUAL_MEMORY
from flurm.core.records.step_usage import StepUsage, TresUsage
from flurm.net import step_socket
from flurm.node import processes, spool
from flurm.node.step_events import MeasuredUsage
from flurm.node.stepd.jobacct_gather import UsageSample, sample_task_usage
from flurm.slurm.launch.spec import EXTERN_STEP, StepKey
from flurm.slurm.step_usage import pad_tres_arrays, to_wire
from protocol.messages import JobAccounting

_GAUGES = (
    (CPU, "in"),
    (MEMORY, "in"),
    (VIRTUAL_MEMORY, "in"),
    (PAGES, "in"),
    (DISK, "in"),
    (DISK, "out"),
    (ENERGY, "in"),
)
"""The TRES and direction of each `UsageSample` field, in order."""


def _read_start_record(spool_dir: str, key: StepKey) -> dict[str, Any]:
    """Return the spool record with the PIDs of a step's stepd and tasks, or {} if there is none."""
    return spool.read_record(Path(spool_dir) / key.name, spool.STARTED) or {}


def _step_socket_path(spool_dir: str, key: StepKey) -> Path:
    """Return the path of the slurmstepd-compatible Unix socket on which a step's stepd listens."""
    plan = spool.read_plan(Path(spool_dir) / key.name)
    return Path(spool_dir, plan.get("socket", key.name) if plan else key.name)


def step_pids(spool_dir: str, key: StepKey) -> list[int]:
    """Return the PIDs of a step's processes, or an empty list if it is not running."""
    if key.step_id == EXTERN_STEP:
        try:
            return step_socket.list_step_pids(_step_socket_path(spool_dir, key))
        except OSError:
            return []
    record = _read_start_record(spool_dir, key)
    stepd_pid = record.get("manager_pid", 0)
    if not stepd_pid or processes.start_time(stepd_pid) != record.get("manager_start"):
        return []
    pids = processes.descendants(stepd_pid)
    has_ended = (Path(spool_dir) / key.name / spool.STATUS).exists() or not _read_start_record(spool_dir, key)
    return [] if has_ended else pids


def current_usage(spool_dir: str, key: StepKey, pids: list[int]) -> tuple[MeasuredUsage, int]:
    """Return (usage so far of the step's tasks among `pids`, this node's index in the step)."""
    record = _read_start_record(spool_dir, key)
    tasks = tuple(
        (task, sample_task_usage(pid)) for task, pid in record.get("tasks", enumerate(pids[:1])) if pid in pids
    )
    if key.step_id == EXTERN_STEP:
        with contextlib.suppress(OSError):
            tasks = (
                (
                    record.get("node_id", 0),
                    UsageSample(*step_socket.read_step_usage(_step_socket_path(spool_dir, key))),
                ),
            )
    plan = spool.read_plan(Path(spool_dir) / key.name)
    gpus = spool.read_record(Path(spool_dir) / key.name, spool.GPU_USAGE) or {}
    usage = MeasuredUsage(
        user_s=sum(sample.cpu_ms for _, sample in tasks) / 1000,
        tasks=tasks,
        gpu_tres=tuple(plan.get("run", {}).get("gpu_tres", ())) if plan else (),
        gpu_tasks=tuple(map(tuple, gpus.get("tasks", ()))),
    )
    return usage, record.get("node_id", 0)


def to_jobacct(usage: MeasuredUsage, node_id: int = 0) -> JobAccounting:
    """Convert a step's usage to a jobacct record, with the total, maximum and minimum task for each TRES."""
    gauges = []
    for field, (tres, direction) in enumerate(_GAUGES) if usage.tasks else ():
        values = [(sample[field], node_id, task) for task, sample in usage.tasks]
        gauges.append(TresUsage(tres, direction, sum(value[0] for value in values), max(values), min(values)))
    for field, tres in enumerate(usage.gpu_tres, 1) if usage.gpu_tasks else ():
        values = [(row[field], node_id, row[0]) for row in usage.gpu_tasks]
        gauges.append(TresUsage(tres, "in", sum(value[0] for value in values), max(values), min(values)))
    jobacct = to_wire(StepUsage(int(usage.user_s * 1e6), int(usage.system_s * 1e6), tuple(gauges)))
    return pad_tres_arrays(jobacct, usage.gpu_tres)
