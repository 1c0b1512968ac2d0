"""The step manager: a small process (`tenure`) that owns one step's processes from the first to the last.

It starts the tasks (`task`), waits, does what the daemon asks of it, kills what the tasks
left behind, writes down how the step ended, and tells the daemon. The user's files and programs are
the tasks' business alone, so nothing that a user does keeps it from answering. It depends on nobody: daemon and zygote
may die at any time, and a daemon that comes back connects to `control` in the step's directory (see `control`).

    from the daemon   {"do": "signal", "signum": 10, "target": "script"|"children"|"all"}
                      {"do": "terminate", "grace_s": 30, "reason": "DUE TO TIME LIMIT"}   CONT, TERM, later KILL
                      {"do": "suspend"}   {"do": "resume"}   {"do": "notify", "text": "said in the job's error output"}
    to the daemon     {"event": "started", "pid": 4711, "manager": 4710}
                      {"event": "ended", "status": {what `status` holds}}

Single-threaded; standard library only.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

from flurm.node import beside_tasks, cgroups, containers, outputs, processes, scratch, shutdown, spool, starter, task
from flurm.node.child import Child
from flurm.node.control import Control
from flurm.node.course import Course
from flurm.node.ending import Ending
from flurm.node.error_numbers import ESLURMD_FORK_FAILED
from flurm.node.loop import Loop, with_input
from flurm.node.meter import Meter, Reading
from flurm.node.step_socket import StepSocket
from flurm.node.successor import questions_of_slurmd
from flurm.portable.processes import orphans_of

WRITE_AGAIN_MS = 1000
START_PATIENCE_S = 0.5
LINGER_S = 0.5
SWEEP_S = 10.0
MUTE_S = 60.0
"""So long nothing is said in an error output that took a message no more."""
OUT_OF_MEMORY = 253
"""Wait status that stands for 'killed for its memory' in Slurm (printed as 0:125)."""
_BOOT = shutdown.boot_record()


class StepManager:
    """One step: its plan, its tasks, and who follows it. A batch step has one task, its script."""

    outlives_power = True
    """Whether somebody will ask for the step's end after a power cut."""

    def __init__(self, plan: dict[str, Any], directory: Path, channel: socket.socket | None) -> None:
        self.plan = plan
        self.spool_dir = directory.parent
        self.loop = Loop()
        self.control = Control(self.loop, self._obey)
        self.wakeup, self.waker = socket.socketpair()
        self.tasks = [Child(own) for own in task.tasks_of(plan, directory / spool.SCRIPT)]
        self._just_ended: list[Child] = []
        """Tasks whose epilogs are still to run."""
        self.mute_until_s = 0.0
        self.cgroup = cgroups.step_group(plan)
        self.ending = Ending(plan, self.cgroup)
        self.step_socket = StepSocket(self.loop, plan, self.tasks, lambda: self.ending.everyone())
        self.step_socket.served |= questions_of_slurmd(self._obey, lambda: self.ending.has_begun)
        self.meter = Meter()
        self._sigterm = shutdown.SigtermWatch()
        self.course = Course(directory.parent, plan["job_id"])
        self.announced = self.unkillable = False
        self.tries_starter = True
        self.started_s = time.time()
        self._channel = channel
        if channel is not None:
            self.control.join(channel)

    def run(self) -> None:
        """The step's whole life."""
        self._listen()
        self._start()
        while (self._just_ended or any(child.lives for child in self.tasks)) and not self.ending.is_defied:
            if self._just_ended:
                self._run_epilog(self._just_ended.pop(0))
            else:
                self._serve()
        for child in self.tasks:
            self._hear(child)
        self._await_shutdown_signal()
        self._linger()
        self._clean_up()
        self._finish()

    def close(self) -> bool:
        """Closes what the step has had open; whether this process and its daemon could go on with another."""
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.set_wakeup_fd(-1)
        self.wakeup.close()
        self.waker.close()
        for child in self.tasks:
            if child.stderr >= 0:
                os.close(child.stderr)
        return self.control.close(self._channel) and not (self.unkillable or self._has_children())

    def _listen(self) -> None:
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
        self.loop.watch(self.wakeup.fileno(), select.POLLIN, self._reap)

    def _record_started(self, **more: object) -> None:
        pid, first = os.getpid(), self.tasks[0].pid if self.tasks else 0
        record = {
            **_BOOT,
            "spool": os.path.dirname(os.getcwd()),  # noqa: PTH109, PTH120 making a Path costs more
            "manager_pid": pid,
            "manager_start": processes.start_time(pid),
            "session": os.getsid(0),
            "script_pid": first,
            "script_start": processes.start_time(first) if first else None,
            "started_s": self.started_s,
            "node_id": self.plan.get("node_id", 0),
            "tasks": [(child.plan.get("id", 0), child.pid) for child in self.tasks],
        }
        spool.write_record(os.curdir, spool.STARTED, record | more)

    def _start(self) -> None:
        """Starts the script, which touches nothing of the user's before that is written down. Orders wait while it is
        set up, for a moment at most, so that they find a program."""
        until_s, child = time.monotonic() + START_PATIENCE_S, self.tasks[0]
        self._spawn(child)
        self._record_started()
        child.let_go()
        while child.channel and with_input([child.channel.fileno()], until_s - time.monotonic()):
            self._hear(child)

    def _start_anew(self, declined: Child) -> None:
        """Has Python start the script that the starter has declined, unless the job was ended meanwhile."""
        if declined.lives and not self.announced:
            if declined.stderr >= 0:
                os.close(declined.stderr)
            self.tasks[0], self.tries_starter = Child(declined.plan), False
            self._start()

    def _spawn(self, child: Child, streams: task.Streams = task.NO_STREAMS) -> None:
        """Starts a task, and listens to it."""
        try:
            started = self.tries_starter and starter.spawn(self.plan, child.plan, self.cgroup)
            child.follow(*(started or task.spawn(self.plan, child.plan, self.cgroup, streams)))
        except OSError as error:
            child.failure = {"stage": "fork", "error": str(error), "wait_status": 256, "slurm_rc": ESLURMD_FORK_FAILED}
        else:
            assert child.channel is not None
            self.loop.watch(child.channel.fileno(), select.POLLIN, partial(self._hear, child))

    def _hear(self, child: Child, events: int = 0) -> None:
        """Takes in what a task tells. Once it tells nothing more it executes its program, or has ended before that."""
        if child.channel is None:
            return
        handle = child.channel.fileno()
        for text in child.hear():
            print(f"flurm stepd: {self.plan['name']}: {text}", file=sys.stderr, flush=True)
        if child.output_files:
            outputs.record_opened(self.spool_dir, self.plan, child.output_files)
            child.output_files = {}
        if child.channel is None:
            self.loop.leave(handle)
            if child.has_begun:
                self._has_started(child)
            elif child.is_declined:
                self._start_anew(child)

    def _has_started(self, child: Child) -> None:
        self.control.tell_started(child.pid)

    def _has_ended(self, child: Child) -> None:
        """Nobody is told of a script: its end is that of the step."""

    def _serve(self, most_ms: int | None = None) -> None:
        """Waits for whatever comes next, and does what is due."""
        self.loop.serve(min(ms for ms in (self.ending.next_ms(), self.meter.next_ms(), most_ms) if ms is not None))
        self.meter.keep_time((child.pid for child in self.tasks if child.lives and child.has_begun), self.course)
        self.ending.keep_time()

    def _reap(self, events: int = 0) -> None:
        with contextlib.suppress(BlockingIOError):
            self.wakeup.recv(4096)
        self._has_children()

    def _has_children(self) -> bool:
        """Takes note of who has ended; whether anybody is left."""
        try:
            while (ended := self.meter.reap()) is not None:
                self._note_end(*ended)
        except ChildProcessError:
            return False
        return True

    def _note_end(self, pid: int, wait_status: int, used: Reading) -> None:
        if pid == self.ending.epilog:
            self.ending.epilog = 0
        for child in self.tasks:
            if child.pid == pid and child.wait_status is None:
                child.wait_status = wait_status
                self.meter.note(pid, used)
                self._just_ended.append(child)
                if all(each.wait_status is not None for each in self.tasks):
                    self._sigterm.on_tasks_exited()
                self._has_ended(child)

    def _obey(self, command: dict[str, Any]) -> None:
        match command:
            case {"do": "signal", "signum": int(signum), "target": str(target)} if 0 <= signum < signal.NSIG:
                if signum in (signal.SIGTERM, signal.SIGKILL):
                    self._note_the_living()
                    self._announce_the_end()
                processes.signal_all(self._targets(target), signum)
            case {"do": "signal", "signum": int(signum)}:
                self._log(f"signal {signum} was not sent: invalid signal number")
            case {"do": "terminate", "grace_s": grace_s, "reason": str(reason)}:
                if not self.ending.has_begun:
                    self._announce_the_end(reason)
                self._end(float(grace_s))
            case {"do": "suspend"}:
                self.ending.suspend()
            case {"do": "resume"}:
                self.ending.resume()
            case {"do": "notify", "text": str(text)}:
                self._log(text)
            case _:
                self._log(f"unknown command {command!r}")

    def _end(self, grace_s: float) -> None:
        self._note_the_living()
        self.ending.begin(grace_s)

    def _note_the_living(self) -> None:
        for child in self.tasks:
            child.is_told_to_end |= child.lives

    def _targets(self, target: str) -> list[int]:
        own = [child.pid for child in self.tasks if child.lives]
        if target == "script":
            return own
        return [pid for pid in self.ending.all_but_epilogs() if target == "all" or pid not in own]

    def _announce_the_end(self, reason: str = "") -> None:
        """Say in the job's output that it is cancelled; once, however many signals follow."""
        if self.announced:
            return
        self.announced = True
        when = time.strftime("%Y-%m-%dT%H:%M:%S")
        self._log(f"*** {self._name()} ON {self.plan['node']} CANCELLED AT {when}{reason and ' '}{reason} ***")

    def _name(self) -> str:
        return f"JOB {self.plan['job_id']}"

    def _run_epilog(self, child: Child) -> None:
        """Runs the site's TaskEpilog, as the job's user, before what the task left behind is killed."""
        self._hear(child)
        if not (child.has_begun and beside_tasks.epilogs_of(self.plan) and self.ending.may_spare):
            return
        own = child.plan.get("environment", {})
        epilogs = partial(beside_tasks.run_epilogs, self.plan, own, child.stderr)
        try:
            self.ending.epilog = beside_tasks.as_user(self.plan, self.cgroup, epilogs, child.stderr)
        except OSError as error:
            self._log(f"TaskEpilog: {error.strerror}")
        while self.ending.epilog and not self.ending.is_defied:
            self._serve()

    def _await_shutdown_signal(self) -> None:
        """Wait briefly for SIGTERM if the node may be shutting down: the daemon is gone, or a task died of it."""
        statuses = (child.wait_status for child in self.tasks if not child.is_told_to_end)
        if not self.control.is_connected or any(status in shutdown.SIGTERM_STATUSES for status in statuses):
            while not self._sigterm.interrupted and (remaining_ms := self._sigterm.remaining_skew_ms()):
                self._serve(remaining_ms)

    def _linger(self) -> None:
        """Gives what the tasks have left a moment: a filter, as of `exec > >(tee log)`, holds their last words."""
        until_s = time.monotonic() + LINGER_S
        while self._has_children() and time.monotonic() < until_s and {*self.ending.everyone()} - self.ending.uncounted:
            self._serve(20)

    def _clean_up(self) -> None:
        """Kills and reaps whatever is left. What cannot be killed within UnkillableStepTimeout is left to the system
        and to the site's UnkillableStepProgram."""
        programs = self.plan.get("programs", {})
        self._kill_the_rest()
        if self.plan.get("scratch") and not self._has_children():
            self._sweep()
        if self.unkillable or self._has_children():
            self.unkillable = True
            if programs.get("unkillable"):
                beside_tasks.spawn_detached(programs["unkillable"], self.plan)
        self.meter.finish([child.pid for child in self.tasks], self.cgroup)
        if kills := self.ending.oom_kills():
            step = f"StepId={self.plan['job_id']}.{self.plan['step']}"
            self._log(f"Detected {kills} oom_kill event{'s' * (kills > 1)} in {step}.")
        if self.cgroup:
            self.cgroup.remove()

    def _kill_the_rest(self) -> None:
        give_up_s = self.ending.give_up_s
        while (self._has_children() or orphans_of(os.getpid())) and time.monotonic() < give_up_s:
            self.ending.kill_all()
            self._serve(200)

    def _sweep(self) -> None:
        """Delete the step's containers and then its scratch directory, even if its cgroup has no memory left."""
        if self.plan.get("container"):
            with contextlib.suppress(OSError):
                beside_tasks.as_user(self.plan, self.cgroup, partial(containers.delete, self.plan))
            self._await_cleanup()
        with contextlib.suppress(OSError):
            beside_tasks.as_user_unconfined(self.plan, partial(scratch.sweep, self.plan))
        self._await_cleanup()

    def _await_cleanup(self) -> None:
        """Give a cleanup process `SWEEP_S` to finish, even in a cancelled step, and then kill what is left."""
        until_s = time.monotonic() + SWEEP_S
        while self._has_children() and time.monotonic() < until_s:
            self.loop.serve(200)
        self._kill_the_rest()

    def _finish(self) -> None:
        self.step_socket.close()
        status = {
            "slurm_rc": 0,
            "stage": None,
            "error": None,
            "user_s": self.meter.user_s,
            "system_s": self.meter.system_s,
            "max_rss_kib": self.meter.peak_bytes >> 10,
            "used": [(child.plan.get("id", 0), self.meter.most.get(child.pid, ())) for child in self.tasks],
            "started_s": self.started_s,
            "ended_s": time.time(),
            "unkillable": self.unkillable,
            "interrupted": self._sigterm.interrupted,
        }
        self._report(status | self._outcome())

    def _outcome(self) -> dict[str, Any]:
        """How the step ended: the wait status of its script, and what kept that from running, if anything did."""
        wait_status = self.tasks[0].wait_status
        if self.ending.oom_kills():
            wait_status = OUT_OF_MEMORY
        elif self.unkillable and wait_status is None:
            wait_status = int(signal.SIGKILL)
        return {"wait_status": wait_status or 0} | (self.tasks[0].failure or {})

    def _report(self, status: dict[str, Any]) -> None:
        """Writes down how the step ended and tells it; with a full disk tells it first and keeps trying to write."""
        while True:
            try:
                spool.write_record(os.curdir, spool.STATUS, status)
            except FileNotFoundError:  # the daemon has forgotten the step, or somebody has cleared the spool
                self._tell_end(status)
                return
            except OSError as error:
                name = self.plan["name"]
                print(f"flurm stepd: {name}: cannot write its status: {error}", file=sys.stderr, flush=True)
                self._tell_end(status)
                self._serve(WRITE_AGAIN_MS)
            else:
                self._tell_end(status)
                return

    def _tell_end(self, status: dict[str, Any]) -> None:
        self.control.tell({"event": "ended", "status": status})

    def _log(self, text: str) -> None:
        """Says something in the job's own error output, unless nobody was reading there a moment ago."""
        self._write(f"{task.speaker_of(self.plan)}: error: {text}\n".encode(errors="surrogateescape"))

    def _write(self, data: bytes) -> None:
        stderr = self.tasks[0].stderr
        if stderr >= 0 and time.monotonic() >= self.mute_until_s:
            with contextlib.suppress(OSError):
                if not beside_tasks.say(self.plan, stderr, data):
                    self.mute_until_s = time.monotonic() + MUTE_S
