"""The managers of steps with plugins: they have a host (see `host`) fork their tasks, and hear from it how these end.

Hooks take as long as they take, within the job's time. The host gets none of the step's signals, for plugins to clean
up after a step that is cancelled; once that is killed they have half of UnkillableStepTimeout left. Where the host
dies, tasks that run are this process's children from then on, and a step that had not begun fails.
"""

from __future__ import annotations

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
from typing import Any

from flurm.node import beside_tasks, identity, processes, task
from flurm.node.cgroups import StepGroup
from flurm.node.child import Child
from flurm.node.ending import Ending
from flurm.node.error_numbers import ESLURMD_EXECVE_FAILED, ESLURMD_FORK_FAILED
from flurm.node.meter import Reading
from flurm.node.spank.host import Host
from flurm.node.srun_step import SrunStep
from flurm.node.stepd import StepManager
from flurm.node.task_files import open_files
from flurm.portable.sockets import message_pair, receive_message, send_message

__all__ = ["SrunStepWithPlugins", "StepWithPlugins"]

_MOST_UNSAID = 1 << 16
_LAST_WORDS_S = 5.0


class _Sparing(Ending):
    """Leaves the `host` out, while there is one and its time is not up."""

    def __init__(self, plan: dict[str, Any], cgroup: StepGroup | None) -> None:
        super().__init__(plan, cgroup)
        self.host = 0

    def everyone(self) -> list[int]:
        return [pid for pid in super().everyone() if pid != self.host]

    def kill_all(self) -> None:
        self.killed_s = self.killed_s or time.monotonic()
        if self.host and self.may_spare:
            self.kill(self.everyone())
        else:
            super().kill_all()

    def kill(self, pids: list[int]) -> None:
        """These, and all in the step's control group, where the host is not."""
        if self._cgroup:
            self._cgroup.kill()
        processes.signal_all(pids, signal.SIGKILL)


class StepWithPlugins(StepManager):
    """A batch script, and what a step of srun does alike."""

    def __init__(self, plan: dict[str, Any], directory: Path, channel: socket.socket | None) -> None:
        super().__init__(plan, directory, channel)
        self.ending: _Sparing = _Sparing(plan, self.cgroup)
        self._host = Child({})
        self._link: socket.socket | None = None
        self._speech = -1
        self._heard: dict[str, Any] = {}
        """What the host has told, the latest of each kind."""
        self._forking = self.tasks[0]
        self._unsaid = b""

    def _start(self) -> None:
        super()._start()
        if not self._heard.get("forked"):
            self._order({"exit": True})

    def _spawn(self, child: Child, streams: task.Streams = task.NO_STREAMS) -> None:
        open_ones = [number for number, handle in enumerate(streams) if handle >= 0]
        handles = [*(streams[number] for number in open_ones), *([child.plan["pmi"]] if "pmi" in child.plan else [])]
        goes_on = self._start_host() if child is self.tasks[0] else "fails" not in self._heard
        if goes_on := goes_on and not self.ending.has_begun:
            self._forking = child
            own = {name: value for name, value in child.plan.items() if name != "argv"}  # it may be too long for that
            self._order({"task": own, "open": open_ones}, *handles)
        for handle in {*handles}:
            os.close(handle)
        goes_on = goes_on and self._await("pid")
        if goes_on and child is self.tasks[-1]:
            self._heard["forked"] = True
            self._order({"forked": True})
            goes_on = self._await("ready")
        if not goes_on:
            child.failure = self._failure()
            self.ending.kill(self._of_tasks())

    def _start_host(self) -> bool:
        """Whether it has got as far as to fork tasks."""
        self._record_started()
        try:
            self._link, theirs = message_pair()
            self._speech, speaker = os.pipe()
            self._host.pid = identity.fork()
        except OSError:
            self._heard |= {"fails": "fork", "slurm_rc": ESLURMD_FORK_FAILED}
            return False
        if self._host.pid == 0:
            try:
                Host(self.plan, [child.plan for child in self.tasks], self.cgroup, theirs, speaker).run()
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(0)
        theirs.close()
        os.close(speaker)
        self._link.setblocking(False)
        os.set_blocking(self._speech, False)
        self.loop.watch(self._link.fileno(), select.POLLIN, self._hear_host)
        self.loop.watch(self._speech, select.POLLIN, self._hear_speech)
        self.ending.host = self._host.pid
        return self._await("ready")

    def _order(self, order: dict[str, Any], *handles: int) -> None:
        if self._link is not None:
            with contextlib.suppress(OSError):  # its end tells
                send_message(self._link, json.dumps(order).encode(), handles)

    def _await(self, word: str) -> bool:
        """Until the host has told that, and False where it will not."""
        self._wait(lambda: word in self._heard or "fails" in self._heard)
        return self._heard.pop(word, None) is not None

    def _wait(self, is_there: Callable[[], bool] = bool) -> None:
        while self._host.lives and not (is_there() or self.ending.is_defied):
            self._serve()

    def _failure(self) -> dict[str, Any]:
        """Why the step does not begin. Only a hook that says so has found a fault of the node."""
        if self.ending.has_begun:
            error, wait_status = (
                "the step was terminated before its SPANK plugins were initialized",
                int(signal.SIGTERM),
            )
            return {"stage": "spank", "error": error, "wait_status": wait_status, "slurm_rc": 0}
        error = f"SPANK: {self._heard.get('fails') or self._heard.get('calls')} has failed"
        return {"stage": "spank", "error": error, "wait_status": 256, "slurm_rc": self._heard.get("slurm_rc", 0)}

    def _hear_host(self, events: int = 0) -> None:
        while self._link is not None:
            try:
                data, handles = receive_message(self._link, task.MESSAGE_BYTES, 1)
            except BlockingIOError:
                return
            except ConnectionResetError:  # it has left an order unread; what it has told is still there
                continue
            if not data:
                self.loop.leave(self._link.fileno())
                self._link.close()
                self._link = None
                return
            told = json.loads(data)
            self._heard |= told
            if "pid" in told:
                self._forking.follow(told["pid"], channel := socket.socket(fileno=handles[0]))
                self.loop.watch(channel.fileno(), select.POLLIN, partial(self._hear, self._forking))
            elif "ended" in told:
                self._note_end(told["ended"], told["wait_status"], Reading(*told["used"]))

    def _note_end(self, pid: int, wait_status: int, used: Reading) -> None:
        if pid != self._host.pid or not self._host.lives:
            super()._note_end(pid, wait_status, used)
            return
        self._host.wait_status, self.ending.host = wait_status, 0
        self._hear_host()
        self._hear_speech()
        if "over" not in self._heard:
            code = os.waitstatus_to_exitcode(wait_status)
            how = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
            text = f"spank: plugin {self._heard.get('plugin')} {how} in or after {self._heard.get('calls')}()"
            print(f"flurm stepd: {self.plan['name']}: {text}", file=sys.stderr, flush=True)
            self._say(f"{task.speaker_of(self.plan)}: error: {text}\n".encode(errors="replace"))

    def _hear_speech(self, events: int = 0) -> None:
        if self._speech < 0:
            return
        with contextlib.suppress(BlockingIOError):
            if data := os.read(self._speech, _MOST_UNSAID):
                self._say(data)
            else:
                self.loop.leave(self._speech)

    def _say(self, data: bytes = b"") -> None:
        """Passes on to the job's error output what plugins have said, as soon as that is open."""
        self._unsaid = (self._unsaid + data)[-_MOST_UNSAID:]
        if self._unsaid and self.tasks[0].stderr >= 0:
            self._write(self._unsaid)
            self._unsaid = b""

    def _hear(self, child: Child, events: int = 0) -> None:
        super()._hear(child)
        self._say()

    def _of_tasks(self) -> list[int]:
        """The step's processes but for those that plugins have started in the host. A search misses the tasks where
        the host ends meanwhile, as it does after a hook that has failed."""
        own = {child.pid for child in self.tasks if child.lives}
        theirs = set(processes.descendants(self._host.pid)) - own if self._host.lives else set()
        return [*own, *(pid for pid in self.ending.everyone() if pid not in theirs and pid not in own)]

    def _clean_up(self) -> None:
        self._wait(lambda: "idle" in self._heard)
        self._hear_speech()
        super()._clean_up()

    def _kill_the_rest(self) -> None:
        """What tasks have left is killed between their task_exit and the plugins' exit."""
        if self._host.lives:
            self.ending.kill(self._of_tasks())
            self._order({"exit": True})
            self._wait()
        if self._unsaid:
            self._last_words()
        super()._kill_the_rest()

    def _last_words(self) -> None:
        """Of a step that has never opened its files."""
        data, self._unsaid = self._unsaid, b""

        def write() -> None:
            null = os.open(os.devnull, os.O_RDWR)
            own = self.tasks[0].plan
            open_files(self.plan, own, (null, null if own["stderr"] not in (None, own["stdout"]) else -1, -1), "")
            os.write(2, data)

        until_s = time.monotonic() + _LAST_WORDS_S
        with contextlib.suppress(OSError):
            self.ending.epilog = beside_tasks.as_user(self.plan, self.cgroup, write)
        while self.ending.epilog and time.monotonic() < until_s:
            self._serve(200)

    def close(self) -> bool:
        """As of any step."""
        if self._speech >= 0:
            os.close(self._speech)
        if self._link is not None:
            self._link.close()
        return super().close()


class SrunStepWithPlugins(StepWithPlugins, SrunStep):
    """A step of srun."""

    def _failure(self) -> dict[str, Any]:
        """srun is told no other way that its tasks are not launched."""
        failure = super()._failure()
        return failure | {"slurm_rc": failure["slurm_rc"] or ESLURMD_EXECVE_FAILED}

    def _launch_error(self) -> int:
        self._hear_speech()
        return super()._launch_error()

    def _say(self, data: bytes = b"") -> None:
        first = self.tasks[0].plan
        if first["stderr"] is not None:
            super()._say(data)
        elif data:
            self.streams.say(data.decode(errors="replace").removesuffix("\n"), first["id"], 0)
