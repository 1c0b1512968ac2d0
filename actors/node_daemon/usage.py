"""What a step uses, as Slurm gathers it. For sstat it is looked up in the spool and the process table when asked;
of logins only the manager of the extern step knows."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

from flurm.accounting.measured import to_wire
from flurm.core.records.registry import CPU, DISK, ENERGY, MEMORY, PAGES, VIRTUAL_MEMORY
from flurm.core.records.used import Gauge, Used
from flurm.net import step_socket
from flurm.node import processes, spool
from flurm.node.meter import Reading, reading_of
from flurm.node.spec import EXTERN_STEP, StepKey, Usage
from protocol.messages import JobAccounting

__all__ = ["gathered", "so_far", "step_pids"]

_GAUGES = (
    (CPU, "in"),
    (MEMORY, "in"),
    (VIRTUAL_MEMORY, "in"),
    (PAGES, "in"),
    (DISK, "in"),
    (DISK, "out"),
    (ENERGY, "in"),
)
"""For the fields of a Reading."""


def _started(spool_dir: str, key: StepKey) -> dict[str, Any]:
    return spool.read_record(Path(spool_dir) / key.name, spool.STARTED) or {}


def _socket(spool_dir: str, key: StepKey) -> Path:
    plan = spool.read_record(Path(spool_dir) / key.name, spool.PLAN) or {}
    return Path(spool_dir, plan.get("socket", key.name))


def step_pids(spool_dir: str, key: StepKey) -> list[int]:
    """The processes of a step; empty where it does not run."""
    if key.step_id == EXTERN_STEP:
        try:
            return step_socket.pids_of(_socket(spool_dir, key))
        except OSError:
            return []
    record = _started(spool_dir, key)
    manager = record.get("manager_pid", 0)
    if not manager or processes.start_time(manager) != record.get("manager_start"):
        return []
    found = processes.descendants(manager)
    has_gone_on = (Path(spool_dir) / key.name / spool.STATUS).exists() or not _started(spool_dir, key)
    return [] if has_gone_on else found


def so_far(spool_dir: str, key: StepKey, pids: list[int]) -> tuple[Usage, int]:
    """Of those of a step's processes that are its tasks; and this node's place in the step."""
    record = _started(spool_dir, key)
    tasks = tuple((task, reading_of(pid)) for task, pid in record.get("tasks", enumerate(pids[:1])) if pid in pids)
    if key.step_id == EXTERN_STEP:
        with contextlib.suppress(OSError):
            tasks = ((record.get("node_id", 0), Reading(*step_socket.reading_of(_socket(spool_dir, key)))),)
    return Usage(user_s=sum(each.cpu_ms for _, each in tasks) / 1000, tasks=tasks), record.get("node_id", 0)


def gathered(usage: Usage, node_id: int = 0) -> JobAccounting:
    """For each thing the sum over the tasks, and which of them had most and least."""
    gauges = []
    for field, (tres, way) in enumerate(_GAUGES) if usage.tasks else ():
        found = [(reading[field], node_id, task) for task, reading in usage.tasks]
        gauges.append(Gauge(tres, way, sum(each[0] for each in found), max(found), min(found)))
    return to_wire(Used(int(usage.user_s * 1e6), int(usage.system_s * 1e6), tuple(gauges)))
