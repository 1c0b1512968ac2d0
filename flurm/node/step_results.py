"""Results of steps whose stepd has finished or died, and cleanup of orphaned processes."""

import signal
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.node import processes, spool
from flurm.node.daemon_startup import SpoolLock
from flurm.node.error_numbers import ESLURMD_FORK_FAILED
from flurm.node.launch.plan_types import StepPlan
from flurm.node.step_events import DiskShortage, MeasuredUsage, StepEnded, StepFailedToStart, TaskEvent
from flurm.node.stepd.extern_step import kill_logins
from flurm.node.stepd.freezer import kill_unguarded
from flurm.node.stepd.jobacct_gather import UsageSample
from flurm.node.stepd.step_socket import remove_stale_socket
from flurm.portable.machine import boot_id
from flurm.slurm.launch.spec import StepKey

log = structlog.get_logger(__name__)


def resolve_step_result(directory: Path, key: StepKey, status: dict[str, Any] | None) -> StepEnded | StepFailedToStart:
    """Convert a step's status record into its final event.

    A `status` of None means that the stepd died: kill the orphaned processes and report the step as lost.
    """
    if status is None:
        plan = spool.read_plan(directory)
        started = spool.read_record(directory, spool.STARTED) or {}
        if not _is_copy_of_live_spool(directory, started):
            _kill_orphans(plan, started, key.job_id)
        if plan and "socket" in plan:
            remove_stale_socket(directory.with_name(plan["socket"]))
        log.error("step daemon exited without recording the step's result", step=key.name)
        return StepEnded(key, int(signal.SIGKILL), MeasuredUsage(), lost=True)
    disk = DiskShortage(**status["full_disk"]) if status.get("full_disk") else None
    if status["error"] is not None:
        return StepFailedToStart(key, status["stage"], status["error"], status["wait_status"], status["slurm_rc"], disk)
    usage = MeasuredUsage(
        user_s=status["user_s"],
        system_s=status["system_s"],
        max_rss_kib=status["max_rss_kib"],
        tasks=tuple((task, UsageSample(*used)) for task, used in status.get("used", ())),
        started_s=status["started_s"],
        ended_s=status["ended_s"],
    )
    if gpu := status.get("gpu"):
        usage = msgspec.structs.replace(usage, gpu_tres=tuple(gpu["tres"]), gpu_tasks=tuple(map(tuple, gpu["tasks"])))
    unkillable, interrupted = status.get("unkillable", False), status.get("interrupted", False)
    return StepEnded(
        key,
        status["wait_status"],
        usage,
        status["slurm_rc"],
        unkillable=unkillable,
        interrupted=interrupted,
        cause=status.get("cause"),
        full_disk=disk,
    )


def task_events_from_status(key: StepKey, status: dict[str, Any] | None) -> tuple[TaskEvent, ...]:
    """Return the task events for srun that are stored in a finished step's status record."""
    return tuple(parse_task_event(key, event) for event in (status or {}).get("tasks", ()))


def parse_task_event(key: StepKey, event: dict[str, Any]) -> TaskEvent:
    """Convert a stepd's JSON task event into a record for srun."""
    return msgspec.convert({name: value for name, value in event.items() if name != "event"} | {"key": key}, TaskEvent)


def record_stepd_failure(directory: Path) -> dict[str, Any]:
    """Record that the stepd could not be started, so that the step never runs, and return the status."""
    status = {
        "stage": "manager",
        "error": "the step daemon could not be started",
        "wait_status": 256,
        "slurm_rc": ESLURMD_FORK_FAILED,
    }
    record_unstarted_step(directory, status)
    return status


def record_unstarted_step(directory: Path, status: dict[str, Any]) -> None:
    """Write the final status of a step that never started to the spool, logging any error."""
    try:
        spool.write_record(directory, spool.STARTED, {})
        spool.write_record(directory, spool.STATUS, status)
        spool.make_durable(directory, spool.STATUS)
    except OSError as error:
        log.error("cannot record the step's failure in the spool directory", directory=str(directory), error=str(error))


def _is_copy_of_live_spool(directory: Path, started: dict[str, Any]) -> bool:
    """Return whether the step was copied from the spool of a running flurmd, which owns its processes."""
    original = started.get("spool")
    return bool(original and SpoolLock(original).is_held() and not directory.parent.samefile(original))


def _kill_orphans(plan: StepPlan | None, started: dict[str, Any], job_id: int) -> None:
    """Kill a dead stepd's session and its script's descendants, unless the node has rebooted since."""
    if started.get("boot") != boot_id() or not started.get("session"):
        return
    killed = processes.signal_all(processes.find_orphans(started, job_id), signal.SIGKILL)
    if plan and started.get("adopted"):
        killed += kill_logins(plan, started)
    if plan and "lease" in plan.get("run", ()):
        killed += kill_unguarded(plan)
    log.warning("killed the orphaned processes of a step whose step daemon exited", processes=killed)
