"""How steps ended that have no manager any more: by what it wrote down or said, or by what is left of them."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.node import processes, spool
from flurm.node.daemon import SpoolLock
from flurm.node.error_numbers import ESLURMD_FORK_FAILED
from flurm.node.extern_step import kill_logins
from flurm.node.meter import Reading
from flurm.node.spec import StepEnded, StepFailedToStart, StepKey, TasksTold, Usage
from flurm.node.step_socket import remove_if_dead
from flurm.portable.machine import boot_id

__all__ = ["give_up", "story", "tasks_told", "told", "write_down"]

log = structlog.get_logger(__name__)


def story(directory: Path, key: StepKey, status: dict[str, Any] | None) -> StepEnded | StepFailedToStart:
    """How a step ended, by its `status`. Where there is none its manager died, and what that left behind is killed."""
    if status is None:
        plan = spool.read_record(directory, spool.PLAN) or {}
        started = spool.read_record(directory, spool.STARTED) or {}
        if not _is_a_copy(directory, started):
            _kill_orphans(plan, started, key.job_id)
        if "socket" in plan:
            remove_if_dead(directory.with_name(plan["socket"]))
        log.error("step daemon exited without recording the step's result", step=key.name)
        return StepEnded(key, int(signal.SIGKILL), Usage(), lost=True)
    if status["error"] is not None:
        return StepFailedToStart(key, status["stage"], status["error"], status["wait_status"], status["slurm_rc"])
    usage = Usage(
        user_s=status["user_s"],
        system_s=status["system_s"],
        max_rss_kib=status["max_rss_kib"],
        tasks=tuple((task, Reading(*used)) for task, used in status.get("used", ())),
        started_s=status["started_s"],
        ended_s=status["ended_s"],
    )
    unkillable, interrupted = status.get("unkillable", False), status.get("interrupted", False)
    return StepEnded(
        key, status["wait_status"], usage, status["slurm_rc"], unkillable=unkillable, interrupted=interrupted
    )


def told(key: StepKey, status: dict[str, Any] | None) -> tuple[TasksTold, ...]:
    """What the srun of an ended step is to know."""
    return tuple(tasks_told(key, event) for event in (status or {}).get("tasks", ()))


def tasks_told(key: StepKey, event: dict[str, Any]) -> TasksTold:
    """What a manager has for srun, as a record."""
    return msgspec.convert({name: value for name, value in event.items() if name != "event"} | {"key": key}, TasksTold)


def give_up(directory: Path) -> dict[str, Any]:
    """Writes down, where that is possible, that no manager could be had for a step, so that none begins it later."""
    status = {
        "stage": "manager",
        "error": "the step daemon could not be started",
        "wait_status": 256,
        "slurm_rc": ESLURMD_FORK_FAILED,
    }
    write_down(directory, status)
    return status


def write_down(directory: Path, status: dict[str, Any]) -> None:
    """Writes down how a step ended that was never begun."""
    try:
        spool.write_record(directory, spool.STARTED, {})
        spool.write_record(directory, spool.STATUS, status)
        spool.make_durable(directory, spool.STATUS)
    except OSError as error:
        log.error("cannot record the step's failure in the spool directory", directory=str(directory), error=str(error))


def _is_a_copy(directory: Path, started: dict[str, Any]) -> bool:
    """Whether the step was copied from a spool that is still served: its processes are that daemon's."""
    original = started.get("spool")
    return bool(original and SpoolLock(original).is_held() and not directory.parent.samefile(original))


def _kill_orphans(plan: dict[str, Any], started: dict[str, Any], job_id: int) -> None:
    """Kills what a dead manager left behind: its session and what is below its script, if they are of this boot."""
    if started.get("boot") != boot_id() or not started.get("session"):
        return
    reached = processes.signal_all(processes.left_behind(started, job_id), signal.SIGKILL)
    if plan and started.get("adopted"):
        reached += kill_logins(plan, started)
    log.warning("killed the orphaned processes of a step whose step daemon exited", processes=reached)
