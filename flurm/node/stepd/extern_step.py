"""The stepd of a job's extern step (PrologFlags=Contain), which has no task and lasts as long as the job.

pam_slurm_adopt uses the step's socket to find a user's job, to hand over a login (see `adopted_logins`), and to get the
job's X11 display and private directories. Logins are suspended, memory-limited and terminated like tasks, but the step
outlives them.
"""

import contextlib
import os
import signal
import socket
import sys
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flurm.node import cgroups, private_dirs, processes, scratch
from flurm.node.cgroups import Cgroup
from flurm.node.stepd import helper_processes
from flurm.node.stepd.adopted_logins import AdoptedLogins
from flurm.node.stepd.jobacct_gather import UsageSample
from flurm.node.stepd.manager import Stepd
from flurm.node.stepd.step_socket import AccessLevel, SocketHandler
from flurm.node.stepd.termination import StepTerminator
from protocol import step_socket as wire
from protocol.step_socket import StepSocketRequest

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import ExternPlan, StepPlan


POLL_INTERVAL_MS, TERMINATION_POLL_INTERVAL_MS = 1000, 50
_PLACEHOLDER_PID = -1
"""The PID of the single task that Slurm lists for an extern step."""


class ExternStepd(Stepd):
    """The stepd of one job's extern step on this node."""

    plan: ExternPlan
    needs_durable_status = False

    def __init__(self, plan: ExternPlan, directory: Path, channel: socket.socket | None) -> None:
        """Set up an extern step's stepd, which tracks and terminates adopted SSH logins instead of tasks.

        `directory` is the step's spool directory, and `channel` is the connection to flurmd.
        """
        super().__init__(plan, directory, channel)
        self.sessions = AdoptedLogins(plan, self.cgroup)
        self.terminator = _LoginTerminator(plan, self.cgroup, self.sessions)
        self.can_adopt = True
        """False if the job's private directories could not be set up for logins."""
        self._next_sample_s = 0.0

    def run(self) -> None:
        """Serve requests until the step is terminated, then wait for the logins to exit and clean up."""
        self._listen()
        self._start()
        while not self.terminator.is_terminating:
            self._run_once(POLL_INTERVAL_MS if self.sessions.has_processes else None)
        self.step_socket.close()
        while self.sessions.scan() and not self.terminator.is_unkillable:
            self._run_once(TERMINATION_POLL_INTERVAL_MS)
        self.unkillable = bool(self.sessions.scan())
        self._clean_up()
        self._finish()

    def close(self) -> bool:
        """Close the step and return False: this process may be in the job's namespace and cannot be reused."""
        super().close()
        return False

    def _start(self) -> None:
        """Record the start and register the step socket handlers for pam_slurm_adopt."""
        self._record_started()
        placeholder_task = wire.TaskInfo(0, self.plan["node_id"], _PLACEHOLDER_PID)
        self.step_socket.handlers |= {
            StepSocketRequest.TASKS: SocketHandler(AccessLevel.ANYBODY, partial(wire.pack_tasks, [placeholder_task])),
            StepSocketRequest.ADOPT: SocketHandler(
                AccessLevel.ROOT, self._adopt, wire.pack_uint32s(wire.FAILED), takes_number=True
            ),
            StepSocketRequest.USAGE: SocketHandler(
                AccessLevel.OWNER, lambda: wire.pack_uint32s(1) + wire.USAGE_STRUCT.pack(*self._sample_usage())
            ),
            **self._set_up_namespace(),
            StepSocketRequest.DISPLAY: self._set_up_display(),
        }
        self.control.publish_started(0)

    def _set_up_namespace(self) -> dict[int, SocketHandler]:
        """Enter the job's mount namespace and return the request handlers that pass it to logins."""
        fd = None
        if directories := self.plan.pop("private", None):
            try:
                private_dirs.enter_namespace(directories)
                fd = os.open("/proc/self/ns/mnt", os.O_RDONLY)
            except OSError as error:
                self.can_adopt = False
                self._log_error(str(error.strerror))
        single_reply, list_reply = ((0,), (0,)) if fd is None else ((1,), (1, private_dirs.NEW_NAMESPACE))
        return {
            StepSocketRequest.NAMESPACE: SocketHandler(
                AccessLevel.ROOT, partial(wire.pack_uint32s, *single_reply), fd=fd
            ),
            StepSocketRequest.NAMESPACES: SocketHandler(
                AccessLevel.ROOT, partial(wire.pack_uint32s, *list_reply), fd=fd
            ),
        }

    def _set_up_display(self) -> SocketHandler:
        """Write the X authority file as the user and return the handler for display requests."""
        number, authority = 0, ""
        if display := self.plan["display"]:
            number, authority = display["number"], str(scratch.xauthority_path(self.plan, 0))
            with contextlib.suppress(OSError):
                helper_processes.fork_as_user_unconfined(
                    self.plan, partial(scratch.write_xauthority, self.plan, display, 0)
                )
        return SocketHandler(AccessLevel.OWNER, lambda: wire.pack_uint32s(number) + wire.pack_string(authority))

    def _adopt(self, pid: int) -> bytes:
        """Adopt a login process into the job and return the encoded reply."""
        try:
            if not self.can_adopt:
                raise PermissionError(0, "the job's private directories could not be set up")
            self.sessions.adopt(pid)
        except OSError as error:
            self._log_error(f"cannot adopt process {pid} into the job: {error.strerror}")
            return wire.pack_uint32s(wire.FAILED)
        with contextlib.suppress(OSError):
            self._record_started(adopted=[(process, process.start) for process in self.sessions.adopted])
        return wire.pack_uint32s(0)

    def _run_once(self, max_wait_ms: int | None = None) -> None:
        """Run one event loop iteration, then any usage sample and timers that are due."""
        self.loop.run_once(
            min(
                (
                    ms
                    for ms in (self.terminator.next_timeout_ms(), self.monitor.next_timeout_ms(), max_wait_ms)
                    if ms is not None
                ),
                default=None,
            )
        )
        if self.sessions.has_processes and time.monotonic() >= self._next_sample_s:
            self._sample_usage()
        self._monitor_run()
        self.terminator.run_timers()

    def _sample_usage(self) -> UsageSample:
        """Sample the logins' resource usage and return the peak so far."""
        sample = self.sessions.sample_usage()
        self.meter.record(_PLACEHOLDER_PID, sample)
        if self.sessions.has_processes:
            self.usage_history.record(self.meter.peaks[_PLACEHOLDER_PID].cpu_ms, sample.memory)
        self._next_sample_s = time.monotonic() + POLL_INTERVAL_MS / 1000
        return self.meter.peaks[_PLACEHOLDER_PID]

    def _handle_command(self, command: dict[str, Any]) -> None:
        """Execute a command from flurmd, sampling usage before a termination and ignoring "notify"."""
        if command.get("do") == "terminate":
            self._sample_usage()
        if command.get("do") != "notify":
            super()._handle_command(command)

    def _write_cancel_notice(self, reason: str = "", verb: str = "CANCELLED") -> None:
        """Do nothing: an extern step has no output for a termination message."""

    def _outcome(self) -> dict[str, Any]:
        """Return the extern step's final status fields: success, with the adopted logins' resource usage."""
        used = self._sample_usage()
        return {"wait_status": 0, "user_s": used.cpu_ms / 1000, "system_s": 0.0, "used": [(self.plan["node_id"], used)]}

    def _log_error(self, text: str) -> None:
        """Write an error, prefixed with the step's name, to the stderr that the stepd shares with flurmd."""
        print(f"flurm stepd: {self.plan['name']}: {text}", file=sys.stderr, flush=True)


class _LoginTerminator(StepTerminator):
    """A step terminator that acts on adopted logins instead of the stepd's descendants."""

    def __init__(self, plan: StepPlan, cgroup: Cgroup | None, sessions: AdoptedLogins) -> None:
        """Set up the signalling and termination of the SSH logins that an extern step has adopted."""
        super().__init__(plan, cgroup)
        self._sessions = sessions

    def all_pids(self) -> list[int]:
        """Scan for and return all processes of the job's adopted SSH logins."""
        return list(self._sessions.scan())

    def kill_all(self) -> None:
        """Kill all logins. An OOM kill does not start UnkillableStepTimeout, since new logins may follow."""
        processes.signal_all(self.all_pids(), signal.SIGKILL)
        if self.is_terminating:
            super().kill_all()

    def next_timeout_ms(self) -> int | None:
        """Return the time until the next signal or memory check, or None if none is due or no login runs."""
        return super().next_timeout_ms() if self._sessions.has_processes else None


def kill_logins(plan: StepPlan, started: dict[str, Any]) -> int:
    """Kill the recorded logins of an extern step whose stepd died; return the number of processes."""
    group = cgroups.find_step_cgroup(plan)
    killed = processes.signal_all(AdoptedLogins(plan, group, started.get("adopted", ())).scan(), signal.SIGKILL)
    if group:
        group.kill()
    return killed
