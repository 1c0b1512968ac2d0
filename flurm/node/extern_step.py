"""The manager of a job's extern step (PrologFlags=Contain): it has no task, and is there for as long as the job.

By its socket pam_slurm_adopt learns that a user has a job here, hands it his login (`sessions`), and gets the job's
display and private folders. Logins are suspended, held to the job's memory and ended as the tasks of any step are, but
the step outlasts them. Standard library only.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

from flurm.node import beside_tasks, cgroups, private_dirs, processes, scratch
from flurm.node.cgroups import StepGroup
from flurm.node.ending import Ending
from flurm.node.meter import Reading
from flurm.node.sessions import Sessions
from flurm.node.step_socket import Served, Who
from flurm.node.stepd import StepManager
from protocol import step_socket as wire
from protocol.step_socket import Ask

__all__ = ["ExternStep", "kill_logins"]

LOOK_MS, ENDING_LOOK_MS = 1000, 50
_NO_PROCESS = -1
"""That of the one task that Slurm shows of such a step."""


class ExternStep(StepManager):
    """One job's on this node."""

    outlives_power = False

    def __init__(self, plan: dict[str, Any], directory: Path, channel: socket.socket | None) -> None:
        super().__init__(plan, directory, channel)
        self.sessions = Sessions(plan, self.cgroup)
        self.ending = _EndingOfLogins(plan, self.cgroup, self.sessions)
        self.has_place = True
        """Whether logins can be given all that the job's tasks have."""
        self._look_at_s = 0.0

    def run(self) -> None:
        """The step's whole life."""
        self._listen()
        self._start()
        while not self.ending.has_begun:
            self._serve(LOOK_MS if self.sessions.are_there else None)
        self.step_socket.close()
        while self.sessions.find() and not self.ending.is_defied:
            self._serve(ENDING_LOOK_MS)
        self.unkillable = bool(self.sessions.find())
        self._clean_up()
        self._finish()

    def close(self) -> bool:
        """No step follows: this process may see the job's folders."""
        super().close()
        return False

    def _start(self) -> None:
        self._record_started()
        task_shown = wire.Task(0, self.plan["node_id"], _NO_PROCESS)
        self.step_socket.served |= {
            Ask.TASKS: Served(Who.ANYBODY, partial(wire.tasks, [task_shown])),
            Ask.ADOPT: Served(Who.ROOT, self._adopt, wire.numbers(wire.FAILED), takes_number=True),
            Ask.READING: Served(Who.OWNER, lambda: wire.numbers(1) + wire.READING.pack(*self._look())),
            **self._folders(),
            Ask.DISPLAY: self._display(),
        }
        self.control.tell_started(0)

    def _folders(self) -> dict[int, Served]:
        """Enters the job's private folders, so that there is a namespace for logins to join."""
        handle = None
        if places := self.plan.pop("private", None):
            try:
                private_dirs.enter(places)
                handle = os.open("/proc/self/ns/mnt", os.O_RDONLY)
            except OSError as error:
                self.has_place = False
                self._log(str(error.strerror))
        one, several = ((0,), (0,)) if handle is None else ((1,), (1, private_dirs.NEW_NAMESPACE))
        return {
            Ask.NAMESPACE: Served(Who.ROOT, partial(wire.numbers, *one), handle=handle),
            Ask.NAMESPACES: Served(Who.ROOT, partial(wire.numbers, *several), handle=handle),
        }

    def _display(self) -> Served:
        """Has the user write the file that lets his logins into the job's display."""
        number, authority = 0, ""
        if self.plan["display"]:
            number, authority = self.plan["display"]["number"], str(scratch.authority_of(self.plan, 0))
            with contextlib.suppress(OSError):
                beside_tasks.as_user_unconfined(self.plan, partial(scratch.variables_for_display, self.plan, 0))
        return Served(Who.OWNER, lambda: wire.numbers(number) + wire.text(authority))

    def _adopt(self, pid: int) -> bytes:
        try:
            if not self.has_place:
                raise PermissionError(0, "the job's private directories could not be set up")
            self.sessions.adopt(pid)
        except OSError as error:
            self._log(f"cannot adopt process {pid} into the job: {error.strerror}")
            return wire.numbers(wire.FAILED)
        with contextlib.suppress(OSError):
            self._record_started(adopted=[(each, each.start) for each in self.sessions.adopted])
        return wire.numbers(0)

    def _serve(self, most_ms: int | None = None) -> None:
        self.loop.serve(min((ms for ms in (self.ending.next_ms(), most_ms) if ms is not None), default=None))
        if self.sessions.are_there and time.monotonic() >= self._look_at_s:
            self._look()
        self.ending.keep_time()

    def _look(self) -> Reading:
        """Takes note of what the logins use; the most that they have."""
        now = self.sessions.reading()
        self.meter.note(_NO_PROCESS, now)
        if self.sessions.are_there:
            self.course.note(self.meter.most[_NO_PROCESS].cpu_ms, now.memory)
        self._look_at_s = time.monotonic() + LOOK_MS / 1000
        return self.meter.most[_NO_PROCESS]

    def _obey(self, command: dict[str, Any]) -> None:
        if command.get("do") == "terminate":
            self._look()
        if command.get("do") != "notify":
            super()._obey(command)

    def _announce_the_end(self, reason: str = "") -> None:
        """It has no output."""

    def _outcome(self) -> dict[str, Any]:
        used = self._look()
        return {"wait_status": 0, "user_s": used.cpu_ms / 1000, "system_s": 0.0, "used": [(self.plan["node_id"], used)]}

    def _log(self, text: str) -> None:
        print(f"flurm stepd: {self.plan['name']}: {text}", file=sys.stderr, flush=True)


class _EndingOfLogins(Ending):
    def __init__(self, plan: dict[str, Any], cgroup: StepGroup | None, sessions: Sessions) -> None:
        super().__init__(plan, cgroup)
        self._sessions = sessions

    def everyone(self) -> list[int]:
        return list(self._sessions.find())

    def kill_all(self) -> None:
        """Logins that were killed for their memory begin no UnkillableStepTimeout: others may follow."""
        processes.signal_all(self.everyone(), signal.SIGKILL)
        if self.has_begun:
            super().kill_all()

    def next_ms(self) -> int | None:
        return super().next_ms() if self._sessions.are_there else None


def kill_logins(plan: dict[str, Any], started: dict[str, Any]) -> int:
    """Kills those of an extern step whose manager has died, by what that wrote down; how many processes it reached."""
    group = cgroups.existing_group(plan)
    reached = processes.signal_all(Sessions(plan, group, started.get("adopted", ())).find(), signal.SIGKILL)
    if group:
        group.kill()
    return reached
