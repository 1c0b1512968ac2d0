"""The part of a stepd that detects stalls, enforces the job's time limit and samples GPU usage.

It adds these messages to the control connection:

    to flurmd     {"event": "overdue", "run": 0, "query": 1}      ask the controller about the time limit
                  {"event": "opened", "run": 1, "sizes": [80, 80]}    where this run's stdout and stderr start
    from flurmd   {"do": "time limit", "query": 1, "left_s": 60}  the answer; no "left_s" if there was none
                  {"do": "time limit", "run": 0, "left_s": 60}    the limit has changed
"""

import contextlib
import math
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flurm.node import spool
from flurm.node.stepd.control_socket import ControlServer
from flurm.node.stepd.probe import Probe
from flurm.node.stepd.run_clock import RunClock
from flurm.node.stepd.stall import HEARTBEAT_VARIABLE, StallDetector, describe_watched_files
from flurm.node.stepd.task_process import TaskProcess
from flurm.node.stepd.time_limit import TimeLimit
from flurm.node.usage_history import GPU_PREFIX, UsageHistory

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import BatchPlan, StepPlan
    from flurm.node.stepd.gpu_usage import GpuMeter, GpuSample

_MAX_WAIT_S = 3600.0


class RunMonitor:
    """The timers and probes for one step's `RunOptions`. They stand still while the step's clock does."""

    def __init__(
        self,
        plan: StepPlan,
        clock: RunClock,
        control: ControlServer,
        tasks: list[TaskProcess],
        make_probe: Callable[[], Probe],
        spool_dir: Path,
    ) -> None:
        """Set up what the plan's run options ask for. `tasks` is the stepd's own list."""
        self._plan, self._clock, self._control, self._tasks = plan, clock, control, tasks
        self._spool_dir = spool_dir
        self._options = options = plan.get("run", {})
        self._run = options.get("number", 0)
        self._cause: str | None = None
        self._is_active = True
        self._limit = TimeLimit()
        self._limit.set(options.get("time_left_s"), 0)
        self._stall = (
            StallDetector(options["stall_timeout_s"]) if "stall_timeout_s" in options and "tasks" not in plan else None
        )
        self._file_probe, self._gpu_probe = make_probe(), make_probe()
        self._gpus: GpuMeter | None = None
        if "gpu_tres" in options and tasks:
            from flurm.node.stepd import gpu_usage

            self._gpus, self._sample_gpus = gpu_usage.GpuMeter(), gpu_usage.sample_gpu_usage
            self._gpu_history = UsageHistory(spool_dir, plan["job_id"], GPU_PREFIX)

    def on_output_opened(self, files: dict[str, list[int]]) -> None:
        """Report the initial sizes of a batch script's output files if the controller wants them."""
        if self._options.get("reports_output"):
            self._control.publish(
                {"event": "opened", "run": self._run, "sizes": [files["stdout"][0], files["stderr"][0]]}
            )

    def update_time_limit(self, command: dict[str, Any]) -> None:
        """Execute flurmd's "time limit" command."""
        now_s = self._clock.now_s()
        if "query" not in command:
            self._run = command["run"]
            self._limit.set(command["left_s"], now_s)
        elif "left_s" in command:
            self._limit.on_answer(command["query"], command["left_s"], now_s)
        else:
            self._limit.on_unreachable(command["query"], now_s)

    def next_timeout_ms(self) -> int | None:
        """Return the time until `run_timers` has work, or None."""
        due_s = min([timer.due_s for timer in (self._limit, self._stall, self._gpus) if timer])
        if due_s == math.inf or self._clock.is_paused or not self._is_active:
            return None
        return int(min(max(0, due_s - self._clock.now_s()), _MAX_WAIT_S) * 1000) + 1

    def run_timers(self, *, is_ending: bool) -> str | None:
        """Do the work that is due. If the step must be terminated now, return the reason for its output."""
        self._is_active = not is_ending
        if is_ending or self._clock.is_paused:
            return None
        now_s, plan = self._clock.now_s(), self._plan
        if self._limit.is_expired:
            self._cause = "timeout"
            return "DUE TO TIME LIMIT"
        if now_s >= self._limit.due_s:
            self._control.publish({"event": "overdue", "run": self._run, "query": self._limit.start_query()})
        if self._gpus and now_s >= self._gpus.due_s:
            self._start_gpu_sample(self._gpus, now_s)
        if self._stall and "tasks" not in plan and (problem := self._check_progress(self._stall, plan, now_s)):
            self._cause = "stall"
            return f"DUE TO STALL: {problem} for {self._stall.timeout_s} s (--stall-timeout)"
        return None

    def finish(self) -> dict[str, Any]:
        """Release the probes and return the additional fields of the step's final status."""
        self._is_active = False
        self._file_probe.close()
        self._gpu_probe.close()
        status: dict[str, Any] = {}
        if self._gpus:
            status["gpu"] = {"tres": self._options["gpu_tres"], "tasks": self._gpus.totals()}
        # A script that fails while it is overdue has most likely lost a step to the time limit on another node.
        failed_overdue = self._limit.unanswered and any(child.wait_status for child in self._tasks)
        if self._cause or failed_overdue:
            status["cause"] = self._cause or "timeout"
        return status

    def _check_progress(self, stall: StallDetector, plan: BatchPlan, now_s: float) -> str | None:
        """Start a probe of the watched files if one is due. Return a description of the stall, if there is one."""
        heartbeat = "heartbeat_file" in self._options and plan["environment"][HEARTBEAT_VARIABLE]
        if stall.is_stalled:
            return f"{heartbeat} was not touched" if heartbeat else "no output was written"
        if now_s >= stall.due_s:
            stall.due_s = now_s + stall.interval_s
            if spool.read_pulls(self._spool_dir, plan["job_id"]):
                stall.on_progress(now_s)
            elif not self._file_probe.is_running:
                stall.on_probe_started(now_s)
                self._file_probe.start(
                    partial(describe_watched_files, plan, self._tasks[0].pid),
                    lambda files: stall.on_probe_result(files, self._clock.now_s()),
                )
            elif stall.is_hung(now_s):
                return f"{heartbeat or 'the output file'} could not be examined"
        return None

    def _start_gpu_sample(self, gpus: GpuMeter, now_s: float) -> None:
        """Start a probe of the GPUs unless the last one still runs. Its result is also spooled for sstat."""

        def record(sample: GpuSample | None) -> None:
            gpus.record(sample, now_s)
            if sample:
                self._gpu_history.record(gpus.busy_ms, sum(memory for _, memory, _ in sample))
            with contextlib.suppress(OSError):
                spool.write_record(os.curdir, spool.GPU_USAGE, {"tasks": gpus.totals()})

        gpus.schedule_next(now_s)
        if not self._gpu_probe.is_running:
            tasks = {child.pid: child.plan.get("id", 0) for child in self._tasks if child.is_alive}
            self._gpu_probe.start(partial(self._sample_gpus, tasks, now_s - gpus.sampled_s), record)
