"""Stepds for steps with SPANK plugins or a PAM session, whose tasks are forked by a plugin host (see `host`).

Hooks are limited only by the job's time limit. The host receives none of the step's signals, so that plugins can clean
up after a cancelled step; after SIGKILL they have half of UnkillableStepTimeout. If the host dies, running tasks become
children of the stepd, and a step that has not started fails. Calls into the PAM stack have a timeout, after which the
host is killed.
"""

import contextlib
import json
import os
import select
import signal
import socket
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flurm.node import file_limit, pam, process_setup, processes
from flurm.node.cgroups import Cgroup
from flurm.node.error_numbers import ESLURMD_EXECVE_FAILED, ESLURMD_FORK_FAILED
from flurm.node.spank.host import PluginHost
from flurm.node.stepd import helper_processes, task
from flurm.node.stepd.jobacct_gather import UsageSample
from flurm.node.stepd.manager import Stepd
from flurm.node.stepd.srun_step import SrunStepd
from flurm.node.stepd.task_files import open_files
from flurm.node.stepd.task_process import TaskProcess
from flurm.node.stepd.termination import StepTerminator
from flurm.portable.sockets import message_pair, receive_message, send_message

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import SrunPlan, StepPlan


_MAX_PENDING_OUTPUT_BYTES = 1 << 16
_FLUSH_TIMEOUT_S = 5.0
_PAM_POLL_INTERVAL_MS = 200


class _HostSparingTerminator(StepTerminator):
    """A step terminator that gives the process running the SPANK plugins time to finish its hooks."""

    def __init__(self, plan: StepPlan, cgroup: Cgroup | None) -> None:
        """Set up the termination of a step. The caller sets `host_pid` to the SPANK process to spare."""
        super().__init__(plan, cgroup)
        self.host_pid = 0

    def list_parents(self) -> list[int]:
        """Return the stepd, and the process that runs the SPANK plugins and forks the tasks."""
        return [*super().list_parents(), *filter(None, [self.host_pid])]

    def all_pids(self) -> list[int]:
        """Return the step's processes, except the one that runs its SPANK plugins."""
        return [pid for pid in super().all_pids() if pid != self.host_pid]

    def kill_all(self) -> None:
        """Send SIGKILL to the step, sparing the SPANK plugins' process until its grace period expires."""
        self.killed_s = self.killed_s or time.monotonic()
        if self.host_pid and self.can_spare_epilog:
            self.kill(self.all_pids())
        else:
            super().kill_all()

    def kill(self, pids: list[int]) -> None:
        """Kill these processes and the step's cgroup, which does not contain the SPANK plugins' process."""
        if self._cgroup:
            self._cgroup.kill()
        processes.signal_all(pids, signal.SIGKILL)


class SpankStepd(Stepd):
    """The stepd of a batch step with a plugin host, and the base class for such srun steps."""

    def __init__(self, plan: StepPlan, directory: Path, channel: socket.socket | None) -> None:
        """Set up the stepd of a step with SPANK plugins. Their process starts with the first task.

        `directory` is the step's spool directory, and `channel` is the connection to flurmd.
        """
        super().__init__(plan, directory, channel)
        self.terminator: _HostSparingTerminator = _HostSparingTerminator(plan, self.cgroup)
        self._host = TaskProcess({})
        self._host_channel: socket.socket | None = None
        self._output_fd = -1
        self._host_status: dict[str, Any] = {}
        """The latest value of each key in the host's messages."""
        self._forking = self.tasks[0]
        self._pending_output = b""
        self._propagates_file_limit = "NOFILE" in plan["limits"]
        self._pam_deadline_s: float | None = None
        """The time on `clock` by which the host must return from the PAM stack, while it is in there."""
        self._pam_failure = ""

    def _start(self) -> None:
        """Start the step's tasks, and tell the SPANK plugins' process to exit unless it forked them all."""
        super()._start()
        if not self._host_status.get("forked"):
            self._send_to_host({"exit": True})

    def _spawn(self, child: TaskProcess, streams: task.StdioFds = task.NO_STREAMS) -> None:
        """Have the SPANK plugins' process fork a task, starting that process for the first task."""
        streams = self._with_tunnel_socket(streams)
        open_streams = [number for number, fd in enumerate(streams) if fd >= 0]
        fds = [*(streams[number] for number in open_streams), *([child.plan["pmi"]] if "pmi" in child.plan else [])]
        ok = self._start_host() if child is self.tasks[0] else "fails" not in self._host_status
        if ok := ok and not self.terminator.is_terminating:
            self._forking = child
            # argv may not fit in a message.
            task_plan = {name: value for name, value in child.plan.items() if name != "argv"}
            self._send_to_host({"task": task_plan, "open": open_streams}, *fds)
        for fd in {*fds}:
            os.close(fd)
        ok = ok and self._wait_for_message("pid")
        if ok and child is self.tasks[-1]:
            self._host_status["forked"] = True
            self._send_to_host({"forked": True})
            ok = self._wait_for_message("ready")
        if not ok:
            child.failure = self._launch_failure()
            self.terminator.kill(self._task_pids())

    def _start_host(self) -> bool:
        """Fork the process that runs the SPANK plugins, and return whether it became ready to fork tasks."""
        self._record_started()
        try:
            self._host_channel, host_end = message_pair()
            self._output_fd, output_writer = os.pipe()
            self._host.pid = process_setup.fork_with_signals_blocked()
        except OSError:
            self._host_status |= {"fails": "fork", "slurm_rc": ESLURMD_FORK_FAILED}
            return False
        if self._host.pid == 0:
            try:
                self._restore_file_limit()
                PluginHost(self.plan, [child.plan for child in self.tasks], self.cgroup, host_end, output_writer).run()
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(0)
        host_end.close()
        os.close(output_writer)
        self._host_channel.setblocking(False)
        os.set_blocking(self._output_fd, False)
        self.loop.watch(self._host_channel.fileno(), select.POLLIN, self._read_host_messages)
        self.loop.watch(self._output_fd, select.POLLIN, self._read_plugin_output)
        self.terminator.host_pid = self._host.pid
        return self._wait_for_message("ready")

    def _restore_file_limit(self) -> None:
        """In the host, undo the stepd's raise of the open file limit, and let tasks inherit what a module sets."""
        if not self._propagates_file_limit and "NOFILE" in self.plan["limits"]:
            file_limit.set_soft_limit(self.plan["limits"].pop("NOFILE"))

    def _send_to_host(self, command: dict[str, Any], *fds: int) -> None:
        """Send a JSON command and descriptors to the SPANK plugins' process, ignoring errors."""
        if self._host_channel is not None:
            with contextlib.suppress(OSError):  # A dead host is detected when it is reaped.
                send_message(self._host_channel, json.dumps(command).encode(), fds)

    def _wait_for_message(self, key: str) -> bool:
        """Wait for a message with this key from the SPANK plugins' process.

        Return False if that process fails or exits first.
        """
        self._wait_for_host(lambda: key in self._host_status or "fails" in self._host_status)
        return self._host_status.pop(key, None) is not None

    def _wait_for_host(self, is_done: Callable[[], bool] = bool) -> None:
        """Run the event loop until `is_done()` is true or the SPANK plugins' process exits.

        The wait also ends if the step becomes unkillable.
        """
        while self._host.is_alive and not (is_done() or self.terminator.is_unkillable):
            self._run_once(None if self._pam_deadline_s is None else _PAM_POLL_INTERVAL_MS)
            if self._pam_deadline_s is not None and self.clock.now_s() >= self._pam_deadline_s:
                self._on_pam_error(f"no answer within {self.plan['programs']['pam_timeout_s']:g} s")
                self._host_status |= {"fails": "pam", "over": True}
                self._pam_deadline_s, self.terminator.host_pid = None, 0
                self.terminator.kill_all()

    def _on_pam_error(self, reason: str) -> None:
        """Log that the current PAM call has failed, and tell the user if the step cannot start because of it."""
        call = self._host_status["pam"]
        text = f"UsePAM: cannot {call} a session of the PAM service {pam.SERVICE} for {self.plan['user']}: {reason}"
        if call == "open":
            self._pam_failure = text
            self._forward_plugin_output(f"{task.message_prefix(self.plan)}: error: {text}\n".encode(errors="replace"))
        else:
            print(f"flurm stepd: {self.plan['name']}: {text}", file=sys.stderr, flush=True)

    def _launch_failure(self) -> dict[str, Any]:
        """Return the failure record of a step that cannot start. Only a hook's own error code blames the node."""
        if self.terminator.is_terminating:
            error, wait_status = (
                "the step was terminated before its SPANK plugins or PAM session were ready",
                int(signal.SIGTERM),
            )
            return {"stage": "spank", "error": error, "wait_status": wait_status, "slurm_rc": 0}
        if self._pam_failure:
            return {"stage": "pam", "error": self._pam_failure, "wait_status": 256, "slurm_rc": 0}
        error = f"SPANK: {self._host_status.get('fails') or self._host_status.get('calls')} has failed"
        return {"stage": "spank", "error": error, "wait_status": 256, "slurm_rc": self._host_status.get("slurm_rc", 0)}

    def _read_host_messages(self, events: int = 0) -> None:
        """Handle pending messages from the SPANK plugins' process: hook progress, task forks and exits."""
        while self._host_channel is not None:
            try:
                data, fds = receive_message(self._host_channel, task.MESSAGE_BYTES, 1)
            except BlockingIOError:
                return
            except ConnectionResetError:  # The host left a command unread; its messages are still queued.
                continue
            if not data:
                self.loop.unwatch(self._host_channel.fileno())
                self._host_channel.close()
                self._host_channel = None
                return
            message = json.loads(data)
            self._host_status |= message
            if "pid" in message:
                self._forking.attach(message["pid"], channel := socket.socket(fileno=fds[0]))
                self.loop.watch(channel.fileno(), select.POLLIN, partial(self._read_task_messages, self._forking))
            elif "pam" in message:
                timeout_s = self.plan["programs"]["pam_timeout_s"]
                self._pam_deadline_s = self.clock.now_s() + timeout_s if message["pam"] else None
            elif "pam_error" in message:
                self._on_pam_error(message["pam_error"])
            elif "ended" in message:
                self._record_exit(message["ended"], message["wait_status"], UsageSample(*message["used"]))

    def _record_exit(self, pid: int, wait_status: int, usage: UsageSample) -> None:
        """Record the exit of a task or of the SPANK plugins' process, reporting the latter if premature."""
        if pid != self._host.pid or not self._host.is_alive:
            super()._record_exit(pid, wait_status, usage)
            return
        self._host.wait_status, self.terminator.host_pid = wait_status, 0
        self._read_host_messages()
        self._read_plugin_output()
        if "over" in self._host_status:
            return
        code = os.waitstatus_to_exitcode(wait_status)
        outcome = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
        if self._host_status.get("pam"):
            self._pam_deadline_s = None
            self._on_pam_error(f"the process that called the PAM modules {outcome}")
            return
        if "calls" in self._host_status:
            text = f"spank: plugin {self._host_status['plugin']} {outcome} in or after {self._host_status['calls']}()"
        else:
            text = f"the process that forks the step's tasks {outcome}"
        print(f"flurm stepd: {self.plan['name']}: {text}", file=sys.stderr, flush=True)
        self._forward_plugin_output(f"{task.message_prefix(self.plan)}: error: {text}\n".encode(errors="replace"))

    def _read_plugin_output(self, events: int = 0) -> None:
        """Read the SPANK plugins' messages for the user without blocking, and forward them to stderr."""
        if self._output_fd < 0:
            return
        with contextlib.suppress(BlockingIOError):
            if data := os.read(self._output_fd, _MAX_PENDING_OUTPUT_BYTES):
                self._forward_plugin_output(data)
            else:
                self.loop.unwatch(self._output_fd)

    def _forward_plugin_output(self, data: bytes = b"") -> None:
        """Write plugin output to the job's stderr, buffering it until that is open."""
        self._pending_output = (self._pending_output + data)[-_MAX_PENDING_OUTPUT_BYTES:]
        if self._pending_output and self.tasks[0].stderr >= 0:
            self._write_stderr(self._pending_output)
            self._pending_output = b""

    def _read_task_messages(self, child: TaskProcess, events: int = 0) -> None:
        """Read a task's setup messages, then write buffered SPANK output if the job's stderr is now open."""
        super()._read_task_messages(child)
        self._forward_plugin_output()

    def _task_pids(self) -> list[int]:
        """Return the step's processes, except the SPANK plugins' process and those that plugins started.

        Tasks are listed explicitly because a scan misses them if the plugins' process exits meanwhile, as after a
        failed hook.
        """
        task_pids = {child.pid for child in self.tasks if child.is_alive}
        plugin_pids = set(processes.descendants(self._host.pid)) - task_pids if self._host.is_alive else set()
        return [
            *task_pids,
            *(pid for pid in self.terminator.all_pids() if pid not in plugin_pids and pid not in task_pids),
        ]

    def _clean_up(self) -> None:
        """Wait for the SPANK task_exit hooks and forward their output, then clean up the step."""
        self._wait_for_host(lambda: "idle" in self._host_status)
        self._read_plugin_output()
        super()._clean_up()

    def _kill_remaining(self) -> None:
        """Kill the tasks' leftover processes between the task_exit and exit hooks, then everything else."""
        if self._host.is_alive:
            self.terminator.kill(self._task_pids())
            self._send_to_host({"exit": True})
            self._wait_for_host()
        if self._pending_output:
            self._flush_pending_output()
        super()._kill_remaining()

    def _flush_pending_output(self) -> None:
        """Write buffered plugin output, as the user, for a step that never opened its output files."""
        data, self._pending_output = self._pending_output, b""

        def write() -> None:
            """Open the task's error file and write the buffered output to it."""
            null = os.open(os.devnull, os.O_RDWR)
            task_plan = self.tasks[0].plan
            open_files(
                self.plan,
                task_plan,
                (null, null if task_plan["stderr"] not in (None, task_plan["stdout"]) else -1, -1),
                "",
            )
            os.write(2, data)

        deadline_s = time.monotonic() + _FLUSH_TIMEOUT_S
        with contextlib.suppress(OSError):
            self.terminator.epilog_pid = helper_processes.fork_as_user(self.plan, self.cgroup, write)
        while self.terminator.epilog_pid and time.monotonic() < deadline_s:
            self._run_once(200)

    def close(self) -> bool:
        """Close the step and the channels to the SPANK plugins' process.

        Return whether this stepd can be reused.
        """
        if self._output_fd >= 0:
            os.close(self._output_fd)
        if self._host_channel is not None:
            self._host_channel.close()
        return super().close()


class SpankSrunStepd(SpankStepd, SrunStepd):
    """The stepd of an srun step with a plugin host."""

    plan: SrunPlan

    def _launch_failure(self) -> dict[str, Any]:
        """Return the failure record with a nonzero `slurm_rc`, the only way srun learns of a failed launch."""
        failure = super()._launch_failure()
        return failure | {"slurm_rc": failure["slurm_rc"] or ESLURMD_EXECVE_FAILED}

    def _launch_error(self) -> int:
        """Forward pending SPANK plugin output, then return the launch error code for srun, or 0."""
        self._read_plugin_output()
        return super()._launch_error()

    def _forward_plugin_output(self, data: bytes = b"") -> None:
        """Send SPANK plugin output to the first task's stderr, which is either a file or srun."""
        first = self.tasks[0].plan
        if first["stderr"] is not None:
            super()._forward_plugin_output(data)
        elif data:
            self.streams.send_stderr_line(data.decode(errors="replace").removesuffix("\n"), first["id"], 0)
