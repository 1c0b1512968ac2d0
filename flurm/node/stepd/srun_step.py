"""The stepd of an srun step, which runs several tasks and forwards their I/O and exits to srun.

All tasks open their files before any executes its program, so either all are launched or none is. Events for srun are
numbered from 0 and go through flurmd, which holds the cluster's key:

    {"event": "tasks", "number": 0, "rc": 0, "ids": [0, 1], "pids": [4711, 4712]}    launched, unless rc is an error
    {"event": "tasks", "number": 1, "ids": [0, 1], "wait_status": 256, "is_last": true}    exited with this status

{"event": "gives up"} requests termination of the step on all its nodes. The command {"do": "pmi", "data": "..."}
delivers PMI data from srun, and {"do": "attach", "host": ..., "port": ..., "opening": ...} connects an sattach.
"""

import base64
import contextlib
import os
import resource
import signal
import socket
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flurm.node.error_numbers import ESLURMD_IO_ERROR
from flurm.node.stepd import task
from flurm.node.stepd.manager import OUT_OF_MEMORY, Stepd
from flurm.node.stepd.pmi import PmiServer
from flurm.node.stepd.streams import IoForwarder
from flurm.node.stepd.task_process import TaskProcess
from flurm.node.stepd.terminal import WindowResizer, open_terminal, resize
from protocol.io_packets import PacketType

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import SrunPlan
    from flurm.node.pmix.server import PmixServer


EXIT_BATCH_DELAY_S = 0.1
"""How long task exits are collected so that srun gets them in one message."""
OUTPUT_DRAIN_TIMEOUT_S = 5.0
"""How long srun has to read the remaining output of a terminated step, and sattach that of any step."""
PROBE_TIMEOUT_S = 1.0
PROBE_DELAY_AFTER_RESET_S = 60.0
"""The delay before probing srun after a reset. A firewall that reset one connection may refuse others for a while."""


class SrunStepd(Stepd):
    """The stepd of one srun step on this node."""

    plan: SrunPlan
    needs_durable_status = False

    def __init__(self, plan: SrunPlan, directory: Path, channel: socket.socket | None) -> None:
        """Set up an srun step's I/O forwarding and PMI server, without contacting srun or starting tasks.

        `directory` is the step's spool directory, and `channel` is the connection to flurmd.
        """
        super().__init__(plan, directory, channel)
        self.srun = plan["srun"]
        self.streams = IoForwarder(
            self.loop, self._on_srun_disconnect, plan["uid"], whole_lines=not self.srun["is_unbuffered"]
        )
        self.pmi = PmiServer(self.loop, self.srun["pmi"], self._abort) if self.srun["pmi"] else None
        self.pmix: PmixServer | None = None
        self.launch_rc = 0
        self.is_launched = False
        self.suspend_after_launch = False
        """Suspension waits for the launch, because a task stopped earlier never becomes ready and srun would time
        out.
        """
        self.sent_events: list[dict[str, Any]] = []
        self.unreported_exits: list[TaskProcess] = []
        self.report_at_s: float | None = None
        self.probe_at_s: float | None = None

    def close(self) -> bool:
        """Close the I/O streams and the step, and return whether this process can be reused."""
        self.streams.close()
        return super().close()

    def _start(self) -> None:
        """Connect to srun, start the tasks, and release them once all are ready."""
        self._record_started()
        self._connect_to_srun()
        self._raise_file_limit()
        if self.srun.get("pmix") and not self._is_launch_cancelled():
            self._start_pmix()
        for local_id, child in enumerate(self.tasks):
            if not self._has_lost_srun():
                self._spawn(child, self._open_task_streams(child, local_id))
                self._run_once(0)
        self.streams.enable_input()
        while any(child.is_opening_files for child in self.tasks):
            self._run_once()
        self.terminator.helper_pids.update(child.labeller_pid for child in self.tasks)
        self.launch_rc = self._launch_error()
        self._complete_launch()

    def _connect_to_srun(self) -> None:
        """Open the I/O connection to srun and wait until it succeeds or fails."""
        connection = self.streams.srun
        if self.srun["io_port"]:
            address = self.srun["host"], self.srun["io_port"]
            connection.connect(address, base64.b64decode(self.srun["opening"]), self.srun.get("pin", ""))
        else:
            connection.close()
        # Wait even if the step is terminating, so that srun learns the result.
        deadline_s = time.monotonic() + PROBE_TIMEOUT_S
        while not (connection.is_connected or connection.is_closed):
            if self.terminator.is_terminating and time.monotonic() >= deadline_s:
                connection.close()
            else:
                self._run_once(100)

    def _start_pmix(self) -> None:
        """Start the PMIx server, wait until it is ready, and add its variables to the tasks."""
        from flurm.node.pmix.server import PmixServer  # Imported late to keep other steps' forks fast.

        def on_server_failure(reason: str) -> None:
            """Abort the step after a PMIx failure, unless the step has already been killed."""
            if self.terminator.killed_s is None:  # Otherwise the server was killed with the step.
                self._abort(reason)

        server = self.pmix = PmixServer(self.loop, self.plan, self.cgroup, on_server_failure)
        self.terminator.helper_pids.add(server.pid)
        while not (server.is_ready or self._is_launch_cancelled()):
            self._run_once()
        for child, variables in zip(self.tasks, server.variables, strict=False):
            child.plan["environment"] |= variables

    def _is_launch_cancelled(self) -> bool:
        """Return whether the step lost its srun or is being terminated before launch."""
        return self._has_lost_srun() or self.terminator.is_terminating

    def _has_lost_srun(self) -> bool:
        """Return whether the I/O connection to srun has closed. False for a step launched without one."""
        return bool(self.streams.srun.is_closed and self.srun["io_port"])

    def _launch_error(self) -> int:
        """Return the error code that prevents the launch, or 0.

        Terminated tasks are not a launch error; they are reported to srun as killed.
        """
        failure = next((child.failure for child in self.tasks if child.failure is not None), None)
        if failure is None:
            return ESLURMD_IO_ERROR if self._has_lost_srun() else 0
        print(f"flurm stepd: {self.plan['name']}: {failure['error']}", file=sys.stderr, flush=True)
        return failure.get("slurm_rc") or ESLURMD_IO_ERROR

    def _open_task_streams(self, child: TaskProcess, local_id: int) -> task.StdioFds:
        """Create a task's PMI socket and its pipes or terminal, and return its standard descriptors."""
        gtaskid, task_plan = child.plan["id"], child.plan
        if self.pmi is not None:
            rank = int(task_plan["environment"]["SLURM_PROCID"])
            task_plan["pmi"] = self.pmi.add_task(rank)
            task_plan["environment"] |= self.pmi.variables(rank, task_plan["pmi"])
        if task_plan["has_terminal"]:
            return self._open_pty(gtaskid, local_id)
        return (
            self.streams.open_input_pipe(gtaskid) if task_plan["stdin"] is None else -1,
            self._open_stdout(gtaskid, local_id) if task_plan["stdout"] is None else -1,
            self.streams.open_output_pipe(PacketType.STDERR, gtaskid, local_id) if task_plan["stderr"] is None else -1,
        )

    def _open_stdout(self, gtaskid: int, local_id: int) -> int:
        """Return a new stdout descriptor for a task: a pipe, or a pseudo-terminal for unbuffered output."""
        if not self.srun["is_unbuffered"]:
            return self.streams.open_output_pipe(PacketType.STDOUT, gtaskid, local_id)
        master_fd, slave_fd = open_terminal(self.plan["uid"], raw_output=True)
        self.streams.add_output(master_fd, PacketType.STDOUT, gtaskid, local_id)
        return slave_fd

    def _open_pty(self, gtaskid: int, local_id: int) -> task.StdioFds:
        """Create the terminal for --pty and return it as the task's stdin, stdout and stderr."""
        window = self.srun["terminal"]
        assert window is not None
        master_fd, slave_fd = open_terminal(self.plan["uid"], raw_output=False)
        resize(master_fd, window["columns"], window["rows"])
        self.streams.add_output(master_fd, PacketType.STDOUT, gtaskid, local_id)
        self.streams.add_input(os.dup(master_fd), gtaskid)
        if window["port"]:
            WindowResizer(self.loop, master_fd, (self.srun["host"], window["port"]), self.srun.get("pin", ""))
        return slave_fd, slave_fd, slave_fd

    def _complete_launch(self) -> None:
        """Report the launch result to srun, then release the tasks, or kill them if the launch failed."""
        ids = [child.plan["id"] for child in self.tasks]
        pids = [child.pid for child in self.tasks]
        self._send_task_event({"rc": self.launch_rc, "ids": ids, "pids": [] if self.launch_rc else pids})
        if self.launch_rc:
            self.terminator.kill_all()
            return
        with contextlib.suppress(OSError):
            self._record_started()
        self.control.publish_started(self.tasks[0].pid)
        self.is_launched = True
        if self.terminator.is_terminating:
            self.terminator.kill_all()
        for child in self.tasks:
            child.release()
            if not child.is_alive:
                self._on_task_exited(child)
        if self.suspend_after_launch and not self.terminator.is_terminating:
            self._handle_command({"do": "suspend"})

    def _send_task_event(self, event: dict[str, Any]) -> None:
        """Number a task event and publish it for flurmd to forward to srun."""
        self.sent_events.append({"event": "tasks", "number": len(self.sent_events), **event})
        self.control.publish(self.sent_events[-1])

    def _run_once(self, max_wait_ms: int | None = None) -> None:
        """Run one event loop iteration, then report task exits and probe srun if either is due."""
        for due_s in filter(None, (self.report_at_s, self.probe_at_s)):
            due_ms = max(0, int((due_s - time.monotonic()) * 1000) + 1)
            max_wait_ms = due_ms if max_wait_ms is None else min(due_ms, max_wait_ms)
        super()._run_once(max_wait_ms)
        if self.report_at_s is not None and time.monotonic() >= self.report_at_s:
            self._report_task_exits()
        if self.probe_at_s is not None and time.monotonic() >= self.probe_at_s:
            self.probe_at_s = None
            self._probe_srun()

    def _on_task_started(self, child: TaskProcess) -> None:
        """Do nothing: the start of all tasks is reported together."""

    def _on_task_exited(self, child: TaskProcess) -> None:
        """Queue a task's exit for srun, and abort the step on a bad exit or a missing MPI_Finalize.

        No exit is reported before the launch or after a failed launch. The last exits are reported when the step ends
        (see `flurm.node.daemon.pending_srun_events`).
        """
        if not self.is_launched:
            return
        is_stopping = self.stop.facts is not None  # The other tasks may still be saving.
        ends_step = (self.srun.get("kills_on_bad_exit") or child.ends_step) and not is_stopping
        if child.wait_status and ends_step and not self.terminator.is_terminating:
            self._abort(f"task {child.plan['id']} failed; terminating the step")
        others_alive = any(other.is_alive for other in self.tasks)
        skipped_finalize = self.pmix and self.pmix.is_unfinalized(child.plan["id"]) and not child.termination_requested
        layout = self.srun.get("pmix")
        has_other_nodes = layout is not None and len(layout["nodes"]) > 1
        if skipped_finalize and (others_alive or has_other_nodes) and not self.terminator.is_terminating:
            self._abort(f"mpi/pmix: task {child.plan['id']} exited without MPI_Finalize; terminating the step")
        self.unreported_exits.append(child)
        if others_alive and not is_stopping:  # srun may answer an exit by killing the step.
            self.report_at_s = self.report_at_s or time.monotonic() + EXIT_BATCH_DELAY_S
        else:
            self.report_at_s = None

    def _report_task_exits(self) -> None:
        """Send the task exits collected so far to flurmd, which forwards them to srun."""
        for event in self._pending_exit_events():
            self._send_task_event(event)
        self.unreported_exits.clear()
        self.report_at_s = None

    def _pending_exit_events(self) -> list[dict[str, Any]]:
        """Return the unreported task exits as events for srun, one per wait status."""
        by_status: dict[int, list[int]] = {}
        for child in self.unreported_exits:
            by_status.setdefault(self._task_wait_status(child), []).append(child.plan["id"])
        is_last = not any(child.is_alive for child in self.tasks)
        return [
            {"ids": sorted(ids), "wait_status": wait_status, "is_last": is_last}
            for wait_status, ids in by_status.items()
        ]

    def _clean_up(self) -> None:
        """Clean up and wait for srun to read the remaining output, with a timeout only if terminating."""
        for child in self.tasks:
            if child.plan["stderr"] is None and child.stderr >= 0:
                os.close(child.stderr)  # Otherwise the stream never reaches EOF.
                child.stderr = -1
        labellers = {child.labeller_pid for child in self.tasks if child.labeller_pid}
        while labellers and labellers.intersection(self.terminator.all_pids()) and not self.terminator.is_unkillable:
            self._run_once(20)  # On macOS they are not children of this process, so their exit must be polled.
        super()._clean_up()
        deadline_s = None
        while not self.streams.is_done or self.streams.has_sattach_backlog:
            if self.terminator.is_terminating or self.streams.is_done:
                deadline_s = deadline_s or time.monotonic() + OUTPUT_DRAIN_TIMEOUT_S
                if time.monotonic() >= deadline_s or self._is_revoked:
                    self.streams.abort()
            self._run_once(20)

    def _outcome(self) -> dict[str, Any]:
        """Return the step's wait status and task events on this node.

        The status is that of the first task killed by a signal, or else the highest. If any task failed by itself,
        tasks that were terminated afterwards are ignored.
        """
        failed = [child for child in self.tasks if child.wait_status and not child.termination_requested]
        statuses = [self._task_wait_status(child) for child in failed or self.tasks]
        signals = [status for status in statuses if os.WIFSIGNALED(status)]
        last = [
            {"number": number, **event}
            for number, event in enumerate(self._pending_exit_events(), len(self.sent_events))
        ]
        return {"wait_status": self.launch_rc or (signals or [max(statuses)])[0], "tasks": self.sent_events + last}

    def _task_wait_status(self, child: TaskProcess) -> int:
        """Return a task's wait status, or OUT_OF_MEMORY if it was killed during an OOM event."""
        if child.wait_status == signal.SIGKILL and self.terminator.oom_kills():
            return OUT_OF_MEMORY
        return child.wait_status or 0

    def _publish_ended(self, status: dict[str, Any]) -> None:
        """Send flurmd the remaining task exits for srun, and then the step's "ended" event."""
        self._report_task_exits()
        super()._publish_ended(status)

    def _abort(self, reason: str) -> None:
        """Kill the step on this node and ask the controller to terminate it on the others."""
        self._log_error(reason)
        self.control.publish({"event": "gives up"})
        self._terminate(0)

    def _handle_command(self, command: dict[str, Any]) -> None:
        """Execute a command from flurmd, including sattach connections and PMI data from srun.

        Suspension is deferred until the tasks are launched, and SIGKILL for all processes becomes an immediate
        termination.
        """
        if command["do"] == "attach":
            address = command["host"], command["port"]
            self.streams.attach(address, base64.b64decode(command["opening"]), command.get("pin", ""))
            return
        if command["do"] == "pmi":
            if self.pmi is not None:
                self.pmi.complete_fence(base64.b64decode(command["data"]))
            return
        if command["do"] in ("suspend", "resume") and not self.is_launched:
            self.suspend_after_launch = command["do"] == "suspend"
            return
        is_kill = command.items() >= {"do": "signal", "signum": int(signal.SIGKILL), "target": "all"}.items()
        if is_kill or (command["do"] == "stop" and not self.is_launched):  # No program has begun that could save.
            command = {"do": "terminate", "grace_s": 0, "reason": ""}
        super()._handle_command(command)

    def _on_srun_disconnect(self) -> None:
        """Check whether srun has exited after its I/O connection closed; after a reset, check later."""
        if self.streams.srun.was_reset:
            self.probe_at_s = time.monotonic() + PROBE_DELAY_AFTER_RESET_S
        else:
            self._probe_srun()

    def _probe_srun(self) -> None:
        """Terminate the step if srun refuses connections. If srun is merely unreachable, the tasks continue."""
        if not self.streams.srun.is_connected or not any(child.is_alive for child in self.tasks):
            return
        try:
            socket.create_connection((self.srun["host"], self.srun["resp_port"]), PROBE_TIMEOUT_S).close()
        except ConnectionRefusedError:
            self._terminate(self.srun["grace_s"])
        except OSError:
            pass

    def _end_run(self, grace_s: float) -> None:
        """Stop the step. Tasks that have not been released have nothing to save."""
        if self.is_launched:
            super()._end_run(grace_s)
        else:
            self._terminate(grace_s)

    def _write_cancel_notice(self, reason: str = "", verb: str = "CANCELLED") -> None:
        """Write the cancellation notice, but only on the step's first node."""
        if self.plan["node_id"] == 0:
            super()._write_cancel_notice(reason, verb)

    def _display_name(self) -> str:
        """Return "STEP <job>.<step>", with any heterogeneous suffix, for Slurm's CANCELLED notice."""
        return f"STEP {self.plan['job_id']}.{self.plan['step']}{self.plan.get('plus_part', '')}"

    def _log(self, line: str) -> None:
        """Write a line to the first task's stderr, which is srun or a file."""
        first = self.tasks[0].plan
        if first["stderr"] is None:
            self.streams.send_stderr_line(line, first["id"], 0)
        else:
            super()._log(line)

    def _write_stderr(self, data: bytes) -> None:
        """Write to the first task's stderr file, prefixing each line with its `--label` if it has one."""
        label = self.tasks[0].plan.get("label", "").encode()
        super()._write_stderr(b"".join(label + line for line in data.splitlines(keepends=True)))

    def _raise_file_limit(self) -> None:
        """Raise this process's open file limit to fit three pipes per task. The tasks keep the old limit."""
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        self.plan["limits"].setdefault("NOFILE", soft)
        needed = 8 * len(self.tasks) + 64
        if soft != resource.RLIM_INFINITY and soft < needed:
            limit = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
