"""The stepd: a small process that supervises all processes of one step, like slurmstepd.

It starts the tasks (see `task`), executes flurmd's commands, kills leftover processes, and records and reports the
result. Only its children touch the user's files and programs, so a user cannot block it. It survives the death of
flurmd and the zygote, and a restarted flurmd reconnects (see `control_socket`).

    from flurmd   {"do": "signal", "signum": 10, "target": "script"|"children"|"all"}
                  {"do": "terminate", "grace_s": 30, "reason": "DUE TO TIME LIMIT"}   CONT, TERM, later KILL
                  {"do": "stop", "reason": "DUE TO PREEMPTION", "is_warned": false}   begins an `orderly_stop`
                  {"do": "abort", "text": "the reason"}   kills the step if its program has started
                  {"do": "suspend"}   {"do": "resume"}   {"do": "notify", "text": "written to the job's stderr"}
                  {"do": "freeze"}   on a connection of its own (`instant_freeze`)
    to flurmd     {"event": "started", "pid": 4711, "manager": 4710}
                  {"event": "ended", "status": {the spool's status record}}

A stepd has only one thread.
"""

import contextlib
import math
import os
import select
import signal
import socket
import sys
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from flurm.node import cgroups, containers, output_records, processes, scratch, shutdown, spool, starter
from flurm.node.error_numbers import ESLURMD_FORK_FAILED
from flurm.node.event_loop import EventLoop, wait_readable
from flurm.node.login_env import NOT_FOUND, NOT_FOUND_ADVICE
from flurm.node.stepd import helper_processes, instant_freeze, settling, task
from flurm.node.stepd.control_socket import ControlServer
from flurm.node.stepd.full_disk import find_full_disk
from flurm.node.stepd.jobacct_gather import UsageMeter, UsageSample
from flurm.node.stepd.lease_guard import GUARD_TIMEOUT_MS, REVOKED_FAILURE, LeaseGate
from flurm.node.stepd.orderly_stop import EXIT_TRAP_S, OrderlyStop
from flurm.node.stepd.probe import Probe
from flurm.node.stepd.run_clock import RunClock
from flurm.node.stepd.run_monitor import RunMonitor
from flurm.node.stepd.slurmd_takeover import slurmd_request_handlers
from flurm.node.stepd.step_socket import StepSocket
from flurm.node.stepd.task_process import TaskProcess
from flurm.node.stepd.termination import StepTerminator
from flurm.node.tunnels import launch as tunnel_launch
from flurm.node.usage_history import UsageHistory
from flurm.portable import IS_LINUX
from flurm.portable.processes import orphans_of
from flurm.trees.instants.verdict import RunEnd
from flurm.util.terminal_text import sanitize_text

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import BatchPlan, StepPlan

WRITE_RETRY_DELAY_MS = 1000
START_TIMEOUT_S = 0.5
LINGER_S = 0.5
CLEANUP_TIMEOUT_S = 10.0
MUTE_S = 60.0
"""How long messages to the job's stderr are suppressed after a write has blocked."""
OUT_OF_MEMORY = 253
"""Slurm's wait status for an out-of-memory kill, shown as 0:125."""
_BOOT = shutdown.boot_record()


class Stepd:
    """The supervisor of one step's tasks, from launch to the final status.

    This class runs a batch step, whose only task is its script. Subclasses run srun and extern steps.
    """

    needs_durable_status = True
    """Whether the step's result must survive a power failure."""

    def __init__(self, plan: StepPlan, directory: Path, channel: socket.socket | None) -> None:
        """Create a step's cgroup, event loop and usage meters, without starting its tasks.

        `directory` is the step's spool directory, and `channel` is the connection to the flurmd that launched it.
        """
        self.plan = plan
        self.spool_dir = directory.parent
        self.loop = EventLoop()
        self.clock = RunClock()
        self.control = ControlServer(self.loop, self._handle_command)
        self.wakeup, self.waker = socket.socketpair()
        self.tasks = [TaskProcess(task_plan) for task_plan in task.task_plans(plan, directory / spool.SCRIPT)]
        self._awaiting_epilog: list[TaskProcess] = []
        """Exited tasks whose epilogs have not run yet."""
        self.mute_until_s = 0.0
        self.cgroup = cgroups.create_step_cgroup(plan)
        self.terminator = StepTerminator(plan, self.cgroup)
        self.stop = OrderlyStop(plan, self.loop, lambda: self.terminator)
        self.step_socket = StepSocket(self.loop, plan, self.tasks, lambda: self.terminator.all_pids())
        self.step_socket.handlers |= slurmd_request_handlers(
            self._handle_command, lambda: self.terminator.is_terminating
        )
        self.has_lab_defaults = plan.get("programs", {}).get("requires_work_dir", False)
        self.meter = UsageMeter()
        make_probe = partial(Probe, plan, self.loop, self.terminator.helper_pids)
        self.monitor = RunMonitor(plan, self.clock, self.control, self.tasks, make_probe, directory.parent)
        self._sigterm = shutdown.SigtermWatch()
        self.usage_history = UsageHistory(directory.parent, plan["job_id"])
        self.cancel_notice_written = self.unkillable = False
        self.use_starter = True
        self._gate: LeaseGate | None = None
        self._is_revoked = False
        self._grace_end_s = 0.0
        self._deaths_s: list[float] = []
        """When processes died of a signal other than those of an orderly stop."""
        self._has_sync_failed = False
        self.started_s = time.time()
        self._channel = channel
        if channel is not None:
            self.control.add_client(channel)

    def run(self) -> None:
        """Start the tasks, wait for them and their epilogs, clean up and report the result."""
        self._listen()
        if "runtime" in self.plan.get("image", ()):
            self._start_keeper()
        self._start()
        while (
            self._awaiting_epilog or any(child.is_alive for child in self.tasks)
        ) and not self.terminator.is_unkillable:
            if self._awaiting_epilog and not self.stop.is_running:
                self._run_epilog(self._awaiting_epilog.pop(0))
            else:
                self._run_once()
        for child in self.tasks:
            self._read_task_messages(child)
        self._await_shutdown_signal()
        self._finish_stop()
        self._linger()
        self._explain_failure()
        self._clean_up()
        self._settle()
        self._finish()

    def close(self) -> bool:
        """Close the step's resources and return whether this process and its connection can be reused."""
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.set_wakeup_fd(-1)
        self.wakeup.close()
        self.waker.close()
        for child in self.tasks:
            if child.stderr >= 0:
                os.close(child.stderr)
        return self.control.close(self._channel) and not (self.unkillable or self._reap_children())

    def obey_lease(self, gate: LeaseGate) -> None:
        """Make the stepd of a fenced step stand still while its guard has frozen the step."""
        self._gate, self.loop.after_poll, self.loop.max_wait_ms = gate, self._await_lease, GUARD_TIMEOUT_MS
        self.loop.watch(gate.channel.fileno(), select.POLLIN, lambda events: None)

    def _await_lease(self) -> None:
        """Block while a fenced step is frozen, and end the step if its lease is revoked."""
        if self._gate is not None and not self._is_revoked and not self._gate.wait(self.clock):
            self.loop.unwatch(self._gate.channel.fileno())
            self._is_revoked = self.cancel_notice_written = True
            self.mute_until_s = math.inf  # The output may belong to the next run by now.
            self._terminate(0)

    def _listen(self) -> None:
        """Open the stepd's sockets for flurmd and for Slurm's programs, and install its signal handlers."""
        self.control.listen()
        try:
            self.step_socket.open()
        except OSError as error:
            print(
                f"flurm stepd: {self.plan['name']}: cannot create the step's socket: {error}",
                file=sys.stderr,
                flush=True,
            )
        for end in (self.wakeup, self.waker):
            end.setblocking(False)
        signal.set_wakeup_fd(self.waker.fileno(), warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda signum, frame: None)
        signal.signal(signal.SIGTERM, self._sigterm.on_signal)
        self.loop.watch(self.wakeup.fileno(), select.POLLIN, self._on_signal_wakeup)

    def _start_keeper(self) -> None:
        """Fork the process that sets up the step's container. If that fails, so do the tasks."""
        from flurm.node.images.keeper import start_keeper  # Imported late to keep other steps' forks fast.

        self._await_lease()
        self.plan["image"]["step_directory"] = str(Path.cwd())
        try:
            self.terminator.keeper_pid = start_keeper(self.plan, self.cgroup, self.loop)
        except OSError as error:
            self.plan["image"] = {"fault": str(error)}
        else:
            self.terminator.helper_pids.add(self.terminator.keeper_pid)

    def _record_started(self, **extra: object) -> None:
        """Write the spool's `started` record, which identifies this stepd and its tasks."""
        pid, script_pid = os.getpid(), self.tasks[0].pid if self.tasks else 0
        record = {
            **_BOOT,
            "spool": os.path.dirname(os.getcwd()),  # noqa: PTH109, PTH120  # Faster than creating a Path.
            "manager_pid": pid,
            "manager_start": processes.start_time(pid),
            "session": os.getsid(0),
            "script_pid": script_pid,
            "script_start": processes.start_time(script_pid) if script_pid else None,
            "started_s": self.started_s,
            "can_freeze": True,
            "can_stop": self._can_stop_orderly(),
            "node_id": self.plan.get("node_id", 0),
            "tasks": [(child.plan.get("id", 0), child.pid) for child in self.tasks],
        }
        spool.write_record(os.curdir, spool.STARTED, record | extra)

    def _start(self) -> None:
        """Start the batch script, releasing it only after its PID is recorded in the spool.

        Commands are delayed briefly during setup so that they reach a running program.
        """
        deadline_s, child = time.monotonic() + START_TIMEOUT_S, self.tasks[0]
        self._spawn(child)
        self._record_started()
        child.release()
        while child.channel and wait_readable([child.channel.fileno()], deadline_s - time.monotonic()):
            self._read_task_messages(child)

    def _restart_without_starter(self, declined: TaskProcess) -> None:
        """Start a batch script with a Python fork after the C helper (`starter.c`) refused to run it.

        Nothing is started if the job was cancelled.
        """
        if declined.is_alive and not self.cancel_notice_written:
            if declined.stderr >= 0:
                os.close(declined.stderr)
            self.tasks[0], self.use_starter = TaskProcess(declined.plan), False
            self._start()

    def _spawn(self, child: TaskProcess, streams: task.StdioFds = task.NO_STREAMS) -> None:
        """Start a task's process and watch its setup socket, or record the failure."""
        self._await_lease()
        if self._is_revoked:
            child.failure = dict(REVOKED_FAILURE)
            for fd in {*streams} - {-1}:
                os.close(fd)
            return
        try:
            streams = self._with_tunnel_socket(streams)
            started = self.use_starter and starter.spawn(self.plan, child.plan, self.cgroup)
            child.attach(*(started or task.spawn(self.plan, child.plan, self.cgroup, streams)))
        except OSError as error:
            child.failure = {"stage": "fork", "error": str(error), "wait_status": 256, "slurm_rc": ESLURMD_FORK_FAILED}
        else:
            assert child.channel is not None
            self.loop.watch(child.channel.fileno(), select.POLLIN, partial(self._read_task_messages, child))

    def _with_tunnel_socket(self, streams: task.StdioFds) -> task.StdioFds:
        """Return a task's descriptors, in which a tunnel server has its socket as stdin. Raises OSError."""
        if "tunnel_server" not in self.plan:
            return streams
        if streams[0] >= 0:
            os.close(streams[0])
        return tunnel_launch.listen(), streams[1], streams[2]

    def _read_task_messages(self, child: TaskProcess, events: int = 0) -> None:
        """Process a task's setup messages. EOF means that it has executed its program or exited."""
        if child.channel is None:
            return
        fd = child.channel.fileno()
        for text in child.read_messages():
            print(f"flurm stepd: {self.plan['name']}: {text}", file=sys.stderr, flush=True)
        if child.output_files:
            if child.moved_output:
                output_records.record_paths(self.spool_dir, cast("BatchPlan", self.plan | child.moved_output))
            output_records.record_opened(self.spool_dir, self.plan, child.output_files)
            self.monitor.on_output_opened(child.output_files)
            child.output_files = {}
        if child.channel is None:
            self.loop.unwatch(fd)
            if child.has_started:
                self._on_task_started(child)
            elif child.starter_declined:
                self._restart_without_starter(child)

    def _on_task_started(self, child: TaskProcess) -> None:
        """Tell flurmd that the step has started, now that its batch script has completed its setup."""
        self.control.publish_started(child.pid)

    def _on_task_exited(self, child: TaskProcess) -> None:
        """Handle a task's exit. A batch script needs nothing here, because its exit ends the step."""

    def _run_once(self, max_wait_ms: int | None = None) -> None:
        """Run one event loop iteration, then any usage sample and termination timers that are due."""
        self.loop.run_once(
            min(
                ms
                for ms in (
                    self.terminator.next_timeout_ms(),
                    self.meter.next_timeout_ms(),
                    self.monitor.next_timeout_ms(),
                    max_wait_ms,
                )
                if ms is not None
            )
        )
        self.meter.sample_if_due(
            (child.pid for child in self.tasks if child.is_alive and child.has_started), self.usage_history
        )
        self._monitor_run()
        self.terminator.run_timers()

    def _monitor_run(self) -> None:
        """Terminate the step if it has stalled or exceeded its job's time limit."""
        has_exited = bool(self.tasks) and not any(child.is_alive for child in self.tasks)
        is_ending = has_exited or self.terminator.is_terminating or self.terminator.killed_s is not None
        if reason := self.monitor.run_timers(is_ending=is_ending):
            self.cancel_notice_written = False  # The step may have survived an earlier SIGTERM.
            self._handle_command(
                {"do": "terminate", "grace_s": self.plan["programs"].get("kill_wait_s", 0), "reason": reason}
            )

    def _on_signal_wakeup(self, events: int = 0) -> None:
        """Drain the signal wakeup socket and reap any children that have exited."""
        with contextlib.suppress(BlockingIOError):
            self.wakeup.recv(4096)
        self._reap_children()

    def _reap_children(self) -> bool:
        """Reap all exited children and return whether any child remains."""
        try:
            while (ended := self.meter.reap()) is not None:
                self._record_exit(*ended)
        except ChildProcessError:
            return False
        return True

    def _record_exit(self, pid: int, wait_status: int, usage: UsageSample) -> None:
        """Record a reaped child's exit. For a task, store its status and usage and queue its epilogs."""
        if pid == self.terminator.epilog_pid:
            self.terminator.epilog_pid = 0
        if pid == self.terminator.keeper_pid:
            self.terminator.keeper_pid = 0
        for child in self.tasks:
            if child.pid == pid and child.wait_status is None:
                child.wait_status = wait_status
                if self._shows_death(wait_status):
                    self._deaths_s.append(time.time())
                self.meter.record(pid, usage)
                self._awaiting_epilog.append(child)
                if all(other.wait_status is not None for other in self.tasks):
                    self._sigterm.on_tasks_exited()
                self._on_task_exited(child)

    def _shows_death(self, wait_status: int) -> bool:
        """Return whether a task, or a program behind its shell, has died of a signal that no orderly stop has sent."""
        code = os.waitstatus_to_exitcode(wait_status)
        signum = -code if code < 0 else code - 128  # A shell exits with 128 plus the signal of its program.
        # After a stop, many programs save and then exit as if SIGTERM had killed them.
        return 0 < signum < signal.NSIG and not (signum == signal.SIGTERM and self.stop.facts)

    def _handle_command(self, command: dict[str, Any]) -> None:
        """Execute a signal, terminate, suspend, resume or notify command from flurmd."""
        match command:
            case {"do": "signal", "signum": int(signum), "target": str(target)} if 0 <= signum < signal.NSIG:
                self._signal(signum, target, is_pause="is_pause" in command)
            case {"do": "signal", "signum": int(signum)}:
                self._log_error(f"signal {signum} was not sent: invalid signal number")
            case {"do": "terminate", "grace_s": grace_s, "reason": str(reason)}:
                if not self.terminator.is_terminating:
                    self._write_cancel_notice(reason)
                self._end_run(float(grace_s))
            case {"do": "stop", "reason": str(reason), "is_warned": bool(is_warned)}:
                self._write_cancel_notice(reason, "PAUSED" if command.get("is_pause") else "CANCELLED")
                self._mark_termination_requested()
                if is_warned:
                    self.stop.expect()
                else:
                    self.stop.begin()
            case {"do": "abort", "text": str(text)}:
                if any(child.has_started for child in self.tasks):  # Otherwise it is still waiting for its inputs.
                    self._notify(sanitize_text(text))
                    self.terminator.terminate(0)
            case {"do": "suspend"}:
                self.clock.pause("suspended")
                self.terminator.suspend()
            case {"do": "resume"}:
                self.clock.resume("suspended")
                self.terminator.resume()
            case {"do": "freeze", "connection": connection}:
                instant_freeze.serve(self.plan, connection, self._await_lease)
            case {"do": "time limit"}:
                self.monitor.update_time_limit(command)
            case {"do": "notify", "text": str(text)}:
                self._log_error(text)
            case _:
                self._log_error(f"unknown command {command!r}")

    def _signal(self, signum: int, target: str, *, is_pause: bool) -> None:
        """Send a signal to the processes that a target selects."""
        if signum == signal.SIGCONT and self.stop.is_running:  # The SIGCONT before a stop may arrive after it.
            return
        if signum in (signal.SIGTERM, signal.SIGKILL):
            self._mark_termination_requested()
            self._write_cancel_notice(verb="PAUSED" if is_pause and signum == signal.SIGTERM else "CANCELLED")
        if signum == signal.SIGTERM and target == "all":
            self._grace_end_s = time.monotonic() + self.plan.get("run", {}).get("grace_s", 0)
        processes.signal_all(self._signal_targets(target), signum)

    def _can_stop_orderly(self) -> bool:
        """Return whether the step has tasks that a `stop_sequence` could stop."""
        return IS_LINUX and bool(self.tasks)

    def _end_run(self, grace_s: float) -> None:
        """Stop the step within `grace_s`. Under a slurm.conf, the signals are Slurm's unless it has been paused."""
        is_orderly = self.stop.facts is not None or (self.has_lab_defaults and self._can_stop_orderly())
        if not (is_orderly and grace_s) or self.terminator.is_suspended:
            self._terminate(grace_s)
            return
        self._mark_termination_requested()
        self.stop.begin()
        self.stop.limit(grace_s)
        self.terminator.kill_after(grace_s + EXIT_TRAP_S)

    def _finish_stop(self) -> None:
        """Wait for the programs of a step that is being stopped, which may outlive its tasks, and say what they did."""
        if self.stop.facts is None:
            return
        self.stop.begin()
        while self.stop.is_running and not self.terminator.is_unkillable:
            self._run_once()
        # A directory shows better what has been saved.
        if self.plan.get("node_id", 0) == 0 and (self.stop.facts.is_overdue or not settling.find_directory(self.plan)):
            self._notify(self.stop.facts.describe())

    def _terminate(self, grace_s: float) -> None:
        """Send the step SIGCONT and SIGTERM, and SIGKILL after `grace_s`.

        The running tasks are marked as terminated by request.
        """
        self._mark_termination_requested()
        self.terminator.terminate(grace_s)

    def _mark_termination_requested(self) -> None:
        """Mark the running tasks as terminated by request, so that their exit does not count as a failure."""
        for child in self.tasks:
            child.termination_requested |= child.is_alive

    def _signal_targets(self, target: str) -> list[int]:
        """Return the PIDs that the signal target "script", "children" or "all" selects."""
        task_pids = [child.pid for child in self.tasks if child.is_alive]
        if target == "script":
            return task_pids
        return [pid for pid in self.terminator.pids_except_epilogs() if target == "all" or pid not in task_pids]

    def _write_cancel_notice(self, reason: str = "", verb: str = "CANCELLED") -> None:
        """Write Slurm's CANCELLED notice to the job's stderr, at most once."""
        if self.cancel_notice_written:
            return
        self.cancel_notice_written = True
        timestamp = time.strftime("%Y-%m-%dT%H:%M:%S")
        text = f"*** {self._display_name()} ON {self.plan['node']} {verb} AT {timestamp}{reason and ' '}{reason} ***"
        if self.has_lab_defaults or verb == "PAUSED":
            self._notify(text)
        else:
            self._log_error(text)

    def _display_name(self) -> str:
        """Return "JOB <id>", the name of a batch step in Slurm's CANCELLED notice."""
        return f"JOB {self.plan['job_id']}"

    def _run_epilog(self, child: TaskProcess) -> None:
        """Run a task's epilogs as the user and wait for them, before its leftover processes are killed."""
        self._read_task_messages(child)
        self._await_lease()
        if self._is_revoked or not (
            child.has_started and helper_processes.task_epilog_paths(self.plan) and self.terminator.can_spare_epilog
        ):
            return
        task_env = child.plan.get("environment", {})
        epilogs = partial(helper_processes.run_epilogs, self.plan, task_env, child.stderr)
        try:
            self.terminator.epilog_pid = helper_processes.fork_as_user(self.plan, self.cgroup, epilogs, child.stderr)
        except OSError as error:
            self._log_error(f"TaskEpilog: {error.strerror}")
        while self.terminator.epilog_pid and not self.terminator.is_unkillable:
            self._run_once()

    def _await_shutdown_signal(self) -> None:
        """Wait briefly for SIGTERM if the node may be shutting down: the daemon is gone, or a task died of it."""
        statuses = (child.wait_status for child in self.tasks if not child.termination_requested)
        if not self.control.is_connected or any(status in shutdown.SIGTERM_STATUSES for status in statuses):
            while not self._sigterm.interrupted and (remaining_ms := self._sigterm.remaining_skew_ms()):
                self._run_once(remaining_ms)

    def _linger(self) -> None:
        """Wait briefly for leftover processes, so that filters such as `exec > >(tee log)` can flush output.

        The signal that preempts a job usually kills its shell. The programs keep their grace time nevertheless.
        """
        deadline_s = max(time.monotonic() + LINGER_S, self._grace_end_s)
        while (
            self._reap_children()
            and time.monotonic() < deadline_s
            and {*self.terminator.pids_except_epilogs()} - self.terminator.helper_pids
        ):
            self._run_once(20)

    def _explain_failure(self) -> None:
        """Note whether a batch script has failed on a full disk or for lack of a program, without a slurm.conf."""
        if "tasks" not in self.plan and self.has_lab_defaults:
            script = self.tasks[0]
            if script.wait_status and not (script.full_disk or script.termination_requested):
                script.full_disk = find_full_disk(self.plan, script.plan.get("stdout"))
            if script.wait_status == NOT_FOUND << 8 and self.plan["login"]:
                self._notify(NOT_FOUND_ADVICE)

    def _clean_up(self) -> None:
        """Kill and reap the remaining processes, then remove the scratch directory and the cgroup.

        Processes that survive UnkillableStepTimeout are left to the system and to UnkillableStepProgram.
        """
        programs = self.plan.get("programs", {})
        self._kill_remaining()
        if self.terminator.killed_s is not None:
            self._deaths_s.append(time.time() - (time.monotonic() - self.terminator.killed_s))
        if self.plan.get("scratch") and not self._reap_children():
            self._remove_scratch()
        if self.unkillable or self._reap_children():
            self.unkillable = True
            if programs.get("unkillable"):
                helper_processes.spawn_unkillable_step_program(programs["unkillable"], self.plan)
        self.meter.finish([child.pid for child in self.tasks], self.cgroup)
        if kills := self.terminator.oom_kills():
            step = f"StepId={self.plan['job_id']}.{self.plan['step']}"
            noun = "events" if kills > 1 else "event"
            self._log_error(f"Detected {kills} oom_kill {noun} in {step}.")
        if self.cgroup:
            self.cgroup.remove()

    def _kill_remaining(self) -> None:
        """Kill the step's processes repeatedly until none is left or UnkillableStepTimeout expires."""
        deadline_s = self.terminator.unkillable_deadline_s
        while (self._reap_children() or orphans_of(os.getpid())) and time.monotonic() < deadline_s:
            self.terminator.kill_all()
            self._run_once(200)

    def _remove_scratch(self) -> None:
        """Delete the step's containers and then its scratch directory, even if its cgroup has no memory left."""
        if self.plan.get("container"):
            with contextlib.suppress(OSError):
                helper_processes.fork_as_user(self.plan, self.cgroup, partial(containers.delete_containers, self.plan))
            self._await_cleanup()
        if "runtime" in self.plan.get("image", ()):
            from flurm.node.images.keeper import remove_container

            with contextlib.suppress(OSError):
                helper_processes.fork_as_user(self.plan, self.cgroup, partial(remove_container, self.plan))
            self._await_cleanup()
        with contextlib.suppress(OSError):
            helper_processes.fork_as_user_unconfined(self.plan, partial(scratch.remove, self.plan))
        self._await_cleanup()

    def _await_cleanup(self) -> None:
        """Give a cleanup process `CLEANUP_TIMEOUT_S` to finish, even in a cancelled step, then kill the rest."""
        deadline_s = time.monotonic() + CLEANUP_TIMEOUT_S
        while self._reap_children() and time.monotonic() < deadline_s:
            self.loop.run_once(200)
        self._kill_remaining()

    def _describe_end(self) -> RunEnd | None:
        """Return how the step's processes have ended, or None if it has succeeded without being stopped."""
        facts, was_stopped = self.stop.facts, any(child.termination_requested for child in self.tasks)
        if not (facts or was_stopped or self._outcome()["wait_status"]):
            return None
        if facts is None:
            return RunEnd(self.started_s, self._deaths_s)
        return RunEnd(self.started_s, [*self._deaths_s, *facts.crashes_s], facts.kills_s, facts.interrupted)

    def _settle(self) -> None:
        """Wait until the job's directory is on disk and has its verdict (`settling`)."""
        if settling.find_directory(self.plan) is None:
            return
        end = self._describe_end()
        is_covered_by_script = end is None and self.plan.get("is_first_node")
        # The directory of a revoked run may belong to the next one by now.
        if is_covered_by_script or self._is_revoked or self.tasks[0].failure:
            return
        self.control.is_deaf = True  # No timer runs either, so nothing interrupts the sync.
        probe = Probe(self.plan, self.loop, self.terminator.helper_pids)
        stopped_s = self.stop.facts.asked_s if self.stop.facts else None
        result = settling.await_settled(self.plan, self.spool_dir, end, stopped_s, probe, self.loop, self.control)
        if error := result.get("error"):
            self._has_sync_failed = True
            self._log_error(f"cannot write the job's files to the disk of {self.plan['node']}: {error}")
        if "tasks" not in self.plan:
            self._notify(result.get("notice", ""))

    def _finish(self) -> None:
        """Close the step socket and report the step's final status and usage."""
        self.step_socket.close()
        status = {
            "slurm_rc": 0,
            "stage": None,
            "error": None,
            "user_s": self.meter.user_s,
            "system_s": self.meter.system_s,
            "max_rss_kib": self.meter.peak_bytes >> 10,
            "used": [(child.plan.get("id", 0), self.meter.peaks.get(child.pid, ())) for child in self.tasks],
            "started_s": self.started_s,
            "ended_s": time.time(),
            "unkillable": self.unkillable,
            "interrupted": self._sigterm.interrupted,
            "full_disk": next(filter(None, (child.full_disk for child in self.tasks)), None),
        }
        status |= self.monitor.finish() | self._outcome()
        if self._has_sync_failed and not status["wait_status"]:
            status["wait_status"] = settling.SYNC_FAILED << 8
        self._report(status)

    def _outcome(self) -> dict[str, Any]:
        """Return the status fields for the script's wait status and any setup failure."""
        wait_status = self.tasks[0].wait_status
        if self.terminator.oom_kills():
            wait_status = OUT_OF_MEMORY
        elif self.unkillable and wait_status is None:
            wait_status = int(signal.SIGKILL)
        return {"wait_status": wait_status or 0} | (self.tasks[0].failure or {})

    def _report(self, status: dict[str, Any]) -> None:
        """Write the final status to the spool and publish it. If writing fails, publish it and keep retrying."""
        while True:
            try:
                spool.write_record(os.curdir, spool.STATUS, status)
            except FileNotFoundError:  # flurmd purged the step, or the spool was cleared.
                self._publish_ended(status)
                return
            except OSError as error:
                name = self.plan["name"]
                print(f"flurm stepd: {name}: cannot write its status: {error}", file=sys.stderr, flush=True)
                self._publish_ended(status)
                self._run_once(WRITE_RETRY_DELAY_MS)
            else:
                self._publish_ended(status)
                return

    def _publish_ended(self, status: dict[str, Any]) -> None:
        """Send flurmd the step's "ended" event with its final status record."""
        self.control.publish({"event": "ended", "status": status})

    def _log_error(self, text: str) -> None:
        """Write an error message to the job's stderr, unless a recent write there blocked."""
        self._log(f"{task.message_prefix(self.plan)}: error: {text}")

    def _notify(self, text: str) -> None:
        """Write a notice of FLURM's own to the job's stderr, unless it is empty."""
        if text:
            self._log(f"flurm: {text}")

    def _log(self, line: str) -> None:
        """Write a line to the job's stderr, unless a recent write there blocked."""
        self._write_stderr(f"{line}\n".encode(errors="surrogateescape"))

    def _write_stderr(self, data: bytes) -> None:
        """Write to the first task's stderr as the user, if it is open, ignoring errors.

        After a write has blocked, further data is dropped for `MUTE_S` seconds.
        """
        stderr = self.tasks[0].stderr
        if stderr >= 0 and time.monotonic() >= self.mute_until_s:
            with contextlib.suppress(OSError):
                if not helper_processes.write_as_user(self.plan, stderr, data):
                    self.mute_until_s = time.monotonic() + MUTE_S
