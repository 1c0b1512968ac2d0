"""The manager of a step that srun has started: many tasks, whose input and output srun has, and whose ends it is told.

All tasks open their files before any begins its program: either all of them are launched or none is. What srun is to be
told of them goes through the daemon, which has the cluster's key, by one event each, numbered from 0:

    {"event": "tasks", "number": 0, "rc": 0, "ids": [0, 1], "pids": [4711, 4712]}    launched; not where rc is an error
    {"event": "tasks", "number": 1, "ids": [0, 1], "wait_status": 256, "is_last": true}    ended alike

and what srun has for them comes back with {"do": "pmi", "data": "..."} (see `pmi`). {"event": "gives up"} wants the
step ended on all of its nodes. {"do": "attach", "host": ..., "port": ..., "opening": ...} has an sattach join.

Standard library only.
"""

from __future__ import annotations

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

from flurm.node import task
from flurm.node.child import Child
from flurm.node.error_numbers import ESLURMD_IO_ERROR
from flurm.node.pmi import PmiServer
from flurm.node.stepd import OUT_OF_MEMORY, StepManager
from flurm.node.streams import Streams
from flurm.node.terminal import Window, open_terminal, resize
from protocol.io_packets import PacketType

if TYPE_CHECKING:
    from flurm.node.pmix.server import PmixServer

__all__ = ["SrunStep"]

TOGETHER_S = 0.1
"""So long tasks that have ended wait for others, for srun to be told of them in one message."""
REST_S = 5.0
"""So long srun has for the rest of the output of a step that was to end, and an sattach for that of any."""
PROBE_S = 1.0
DOUBT_S = 60.0
"""So long after a reset srun is looked for: a firewall that has reset one connection may refuse others for a while."""


class SrunStep(StepManager):
    """One step of srun on this node."""

    outlives_power = False

    def __init__(self, plan: dict[str, Any], directory: Path, channel: socket.socket | None) -> None:
        super().__init__(plan, directory, channel)
        self.srun = plan["srun"]
        self.streams = Streams(self.loop, self._srun_is_lost, plan["uid"], whole_lines=not self.srun["is_unbuffered"])
        self.pmi = PmiServer(self.loop, self.srun["pmi"], self._give_up) if self.srun["pmi"] else None
        self.pmix: PmixServer | None = None
        self.launch_rc = 0
        self.is_launched = False
        self.is_to_be_suspended = False
        """Once it is launched: a task that is stopped before is never ready, and srun gives up waiting for it."""
        self.told: list[dict[str, Any]] = []
        self.untold: list[Child] = []
        self.tell_at_s: float | None = None
        self.look_at_s: float | None = None

    def close(self) -> bool:
        """As of any step."""
        self.streams.close()
        return super().close()

    def _start(self) -> None:
        """Connects to srun, starts the tasks, and lets them go once all of them are ready."""
        self._record_started()
        self._connect()
        self._make_room()
        if self.srun.get("pmix") and not self._is_off():
            self._start_pmix()
        for local, child in enumerate(self.tasks):
            if not self._lacks_srun():
                self._spawn(child, self._streams_of(child, local))
                self._serve(0)
        self.streams.take_input()
        while any(child.is_opening for child in self.tasks):
            self._serve()
        self.ending.uncounted.update(child.labeller for child in self.tasks)
        self.launch_rc = self._launch_error()
        self._tell_launched()

    def _connect(self) -> None:
        link = self.streams.srun
        if self.srun["io_port"]:
            link.connect((self.srun["host"], self.srun["io_port"]), base64.b64decode(self.srun["opening"]))
        else:
            link.lose()
        patient_until_s = time.monotonic() + PROBE_S  # also with a step that is to end: its srun is to hear how
        while not (link.is_connected or link.is_lost):
            if self.ending.has_begun and time.monotonic() >= patient_until_s:
                link.lose()
            else:
                self._serve(100)

    def _start_pmix(self) -> None:
        """Has the server ready that the tasks will look for."""
        from flurm.node.pmix.server import PmixServer  # other steps are forked the faster without it

        def give_up(reason: str) -> None:
            if self.ending.killed_s is None:  # else the server was killed with the step
                self._give_up(reason)

        server = self.pmix = PmixServer(self.loop, self.plan, self.cgroup, give_up)
        self.ending.uncounted.add(server.pid)
        while not (server.is_ready or self._is_off()):
            self._serve()
        for child, variables in zip(self.tasks, server.variables, strict=False):
            child.plan["environment"] |= variables

    def _is_off(self) -> bool:
        """Whether the step is to end before it has begun."""
        return self._lacks_srun() or self.ending.has_begun

    def _lacks_srun(self) -> bool:
        return bool(self.streams.srun.is_lost and self.srun["io_port"])

    def _launch_error(self) -> int:
        """Why no task can begin; 0 where all are ready, or were told to end: srun hears of those as killed."""
        failure = next((child.failure for child in self.tasks if child.failure is not None), None)
        if failure is None:
            return ESLURMD_IO_ERROR if self._lacks_srun() else 0
        print(f"flurm stepd: {self.plan['name']}: {failure['error']}", file=sys.stderr, flush=True)
        return failure.get("slurm_rc") or ESLURMD_IO_ERROR

    def _streams_of(self, child: Child, local: int) -> task.Streams:
        """The ends of pipes that a task has for what is in no file."""
        gtaskid, own = child.plan["id"], child.plan
        if self.pmi is not None:
            rank = int(own["environment"]["SLURM_PROCID"])
            own["pmi"] = self.pmi.admit(rank)
            own["environment"] |= self.pmi.variables(rank, own["pmi"])
        if own["has_terminal"]:
            return self._whole_terminal(gtaskid, local)
        return (
            self.streams.input(gtaskid) if own["stdin"] is None else -1,
            self._stdout(gtaskid, local) if own["stdout"] is None else -1,
            self.streams.output(PacketType.STDERR, gtaskid, local) if own["stderr"] is None else -1,
        )

    def _stdout(self, gtaskid: int, local: int) -> int:
        """Where a task writes: a pipe, or a terminal, for programs to write at once."""
        if not self.srun["is_unbuffered"]:
            return self.streams.output(PacketType.STDOUT, gtaskid, local)
        ours, theirs = open_terminal(self.plan["uid"], plain=True)
        self.streams.add_output(ours, PacketType.STDOUT, gtaskid, local)
        return theirs

    def _whole_terminal(self, gtaskid: int, local: int) -> task.Streams:
        """The terminal that --pty gives a task for everything."""
        window = self.srun["terminal"]
        ours, theirs = open_terminal(self.plan["uid"], plain=False)
        resize(ours, window["columns"], window["rows"])
        self.streams.add_output(ours, PacketType.STDOUT, gtaskid, local)
        self.streams.add_input(os.dup(ours), gtaskid)
        if window["port"]:
            Window(self.loop, ours, (self.srun["host"], window["port"]))
        return theirs, theirs, theirs

    def _tell_launched(self) -> None:
        ids = [child.plan["id"] for child in self.tasks]
        pids = [child.pid for child in self.tasks]
        self._tell_srun({"rc": self.launch_rc, "ids": ids, "pids": [] if self.launch_rc else pids})
        if self.launch_rc:
            self.ending.kill_all()
            return
        with contextlib.suppress(OSError):
            self._record_started()
        self.control.tell_started(self.tasks[0].pid)
        self.is_launched = True
        if self.ending.has_begun:
            self.ending.kill_all()
        for child in self.tasks:
            child.let_go()
            if not child.lives:
                self._has_ended(child)
        if self.is_to_be_suspended and not self.ending.has_begun:
            self.ending.suspend()

    def _tell_srun(self, event: dict[str, Any]) -> None:
        self.told.append({"event": "tasks", "number": len(self.told), **event})
        self.control.tell(self.told[-1])

    def _serve(self, most_ms: int | None = None) -> None:
        for due_s in filter(None, (self.tell_at_s, self.look_at_s)):
            due_ms = max(0, int((due_s - time.monotonic()) * 1000) + 1)
            most_ms = due_ms if most_ms is None else min(due_ms, most_ms)
        super()._serve(most_ms)
        if self.tell_at_s is not None and time.monotonic() >= self.tell_at_s:
            self._tell_ended()
        if self.look_at_s is not None and time.monotonic() >= self.look_at_s:
            self.look_at_s = None
            self._look_for_srun()

    def _has_started(self, child: Child) -> None:
        """Nobody is told of one: all begin at once."""

    def _has_ended(self, child: Child) -> None:
        """srun hears of no end before the launch, and of none where that has failed. The last are told of at the step's
        end (see actors.node_daemon.untold)."""
        if not self.is_launched:
            return
        if child.wait_status and self.srun.get("kills_on_bad_exit") and not self.ending.has_begun:
            self._give_up(f"task {child.plan['id']} failed; terminating the step")
        others = any(other.lives for other in self.tasks)
        is_missed = self.pmix and self.pmix.misses(child.plan["id"]) and not child.is_told_to_end
        if is_missed and (others or len(self.srun["pmix"]["nodes"]) > 1) and not self.ending.has_begun:
            self._give_up(f"mpi/pmix: task {child.plan['id']} exited without MPI_Finalize; terminating the step")
        self.untold.append(child)
        self.tell_at_s = self.tell_at_s or time.monotonic() + TOGETHER_S if others else None

    def _tell_ended(self) -> None:
        for event in self._ended_since():
            self._tell_srun(event)
        self.untold.clear()
        self.tell_at_s = None

    def _ended_since(self) -> list[dict[str, Any]]:
        """What srun is to be told of tasks that have ended: those together that have ended alike."""
        by_status: dict[int, list[int]] = {}
        for child in self.untold:
            by_status.setdefault(self._status_of(child), []).append(child.plan["id"])
        is_last = not any(child.lives for child in self.tasks)
        return [
            {"ids": sorted(ids), "wait_status": wait_status, "is_last": is_last}
            for wait_status, ids in by_status.items()
        ]

    def _clean_up(self) -> None:
        """Has srun read the rest, too, for as long as it takes, unless the step is to end."""
        for child in self.tasks:
            if child.plan["stderr"] is None and child.stderr >= 0:
                os.close(child.stderr)  # or its stream would never end
                child.stderr = -1
        labellers = {child.labeller for child in self.tasks if child.labeller}
        while labellers and labellers.intersection(self.ending.everyone()) and not self.ending.is_defied:
            self._serve(20)  # on a Mac they are no children of this process, and their end wakes nobody
        super()._clean_up()
        give_up_s = None
        while not self.streams.is_done or self.streams.has_stragglers:
            if self.ending.has_begun or self.streams.is_done:
                give_up_s = give_up_s or time.monotonic() + REST_S
                if time.monotonic() >= give_up_s:
                    self.streams.give_up()
            self._serve(20)

    def _outcome(self) -> dict[str, Any]:
        """How the step ended here: by the first signal that ended a task, else with the highest exit status. Where
        tasks have failed by themselves, those that were ended afterwards do not count."""
        failed = [child for child in self.tasks if child.wait_status and not child.is_told_to_end]
        statuses = [self._status_of(child) for child in failed or self.tasks]
        signals = [status for status in statuses if os.WIFSIGNALED(status)]
        last = [{"number": number, **event} for number, event in enumerate(self._ended_since(), len(self.told))]
        return {"wait_status": self.launch_rc or (signals or [max(statuses)])[0], "tasks": self.told + last}

    def _status_of(self, child: Child) -> int:
        if child.wait_status == signal.SIGKILL and self.ending.oom_kills():
            return OUT_OF_MEMORY
        return child.wait_status or 0

    def _tell_end(self, status: dict[str, Any]) -> None:
        self._tell_ended()
        super()._tell_end(status)

    def _give_up(self, reason: str) -> None:
        """Ends the step here, and has the controller end it elsewhere."""
        self._log(reason)
        self.control.tell({"event": "gives up"})
        self._end(0)

    def _obey(self, command: dict[str, Any]) -> None:
        if command["do"] == "attach":
            self.streams.attach((command["host"], command["port"]), base64.b64decode(command["opening"]))
            return
        if command["do"] == "pmi":
            if self.pmi is not None:
                self.pmi.fence_is_over(base64.b64decode(command["data"]))
            return
        if command["do"] in ("suspend", "resume") and not self.is_launched:
            self.is_to_be_suspended = command["do"] == "suspend"
            return
        if command == {"do": "signal", "signum": int(signal.SIGKILL), "target": "all"}:
            command = {"do": "terminate", "grace_s": 0, "reason": ""}
        super()._obey(command)

    def _srun_is_lost(self) -> None:
        if self.streams.srun.was_reset:
            self.look_at_s = time.monotonic() + DOUBT_S
        else:
            self._look_for_srun()

    def _look_for_srun(self) -> None:
        """Ends the step where srun is no more. Where it only cannot be reached, the tasks go on without it."""
        if not self.streams.srun.is_connected or not any(child.lives for child in self.tasks):
            return
        try:
            socket.create_connection((self.srun["host"], self.srun["resp_port"]), PROBE_S).close()
        except ConnectionRefusedError:
            self._end(self.srun["grace_s"])
        except OSError:
            pass

    def _announce_the_end(self, reason: str = "") -> None:
        """The step's first node says so for all."""
        if self.plan["node_id"] == 0:
            super()._announce_the_end(reason)

    def _name(self) -> str:
        return f"STEP {self.plan['job_id']}.{self.plan['step']}{self.plan.get('plus_part', '')}"

    def _log(self, text: str) -> None:
        first = self.tasks[0].plan
        if first["stderr"] is None:
            self.streams.say(f"{task.speaker_of(self.plan)}: error: {text}", first["id"], 0)
        else:
            super()._log(text)

    def _write(self, data: bytes) -> None:
        label = self.tasks[0].plan.get("label", "").encode()
        super()._write(b"".join(label + line for line in data.splitlines(keepends=True)))

    def _make_room(self) -> None:
        """Lets this process have three pipes open for each task; the tasks have the usual limit."""
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        self.plan["limits"].setdefault("NOFILE", soft)
        wanted = 8 * len(self.tasks) + 64
        if soft != resource.RLIM_INFINITY and soft < wanted:
            most = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
