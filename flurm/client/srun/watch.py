"""A step from its launch to its end: what srun says of its tasks, and when it ends them.

It is over when each task of each of its parts has ended and all output is written. Once it is aborted, nodes that stay
silent are waited for no longer than KillWait and two seconds.
"""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Sequence
from typing import NamedTuple

from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.jobs import ranges
from flurm.client.steps import ends
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.names import name_of
from flurm.client.steps.streams import Broken, Streams, Unwritable
from flurm.client.steps.terminal import Window
from flurm.client.steps.voice import Voice
from protocol import messages as wire
from protocol.constants import MessageType, Signal
from protocol.errno import Errno, errno_text
from protocol.hostlist import expand

__all__ = ["PASSED_ON", "Manners", "NotLaunched", "Tasks", "Watch"]

PASSED_ON = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM)
TWICE_S = 1.0


class Manners(NamedTuple):
    """What the options and the site want."""

    kills_on_bad_exit: bool
    wait_s: int
    """For the others, after the first task has ended; 0: for ever."""
    outlives_nodes: bool
    at_interrupt: str
    """What a first Ctrl-C does: "tell", "pass" or "quit"."""


class NotLaunched(NamedTuple):
    """For the inbox: a node has refused its tasks."""

    step: wire.StepId
    node: str
    error: Refused


class Tasks:
    """Those of one part of a step, by their numbers within it."""

    def __init__(self, step: wire.StepId, layout: wire.StepLayout, streams: Streams) -> None:
        self.step, self.name = step, f"StepId={name_of(step)}"
        self.on = dict(zip(expand(layout.node_list), layout.tids, strict=True))
        self.node_of = {task: node for node, tasks in self.on.items() for task in tasks}
        self.ended: dict[int, int] = {}
        self.awaited = set(range(len(self.on)))
        """Nodes whose output is waited for, by their place."""
        self.unlaunched = set(self.on)
        """Nodes that have not said yet how their launch went."""
        self.streams = streams

    @property
    def are_running(self) -> bool:
        """Whether any is."""
        return len(self.ended) < len(self.node_of)

    @property
    def are_over(self) -> bool:
        """Whether nothing more comes of them."""
        return not self.are_running and self.awaited <= self.streams.drained

    def is_named_by(self, ended: wire.StepId) -> bool:
        """Whether the controller means them. slurmctld 22.05 names no job, and has its id where the step's would be."""
        return ended == self.step or (ended.job_id, ended.step_id) == (0, self.step.job_id)

    def place_of(self, node: str) -> int:
        """Which of their nodes it is."""
        return list(self.on).index(node)

    def without(self, node: str) -> None:
        """Wait for nothing of a node."""
        self.awaited.discard(self.place_of(node))
        self.unlaunched.discard(node)
        self.ended = dict.fromkeys(self.on[node], int(signal.SIGKILL)) | self.ended


class Watch:
    """The parts of one step: what ends one of them early ends all."""

    def __init__(self, parts: Sequence[Tasks], controller: Controller, voice: Voice, manners: Manners) -> None:
        self.window: Window | None = None
        self.is_called_off = False
        """Whether Ctrl-C has ended tasks that were running."""
        self._parts, self._controller, self._voice, self._manners = parts, controller, voice, manners
        self._failure = 0
        """The wait status of a step that has failed as a whole."""
        self._is_ending = False
        self._kill_at_s: float | None = None
        self._leave_at_s: float | None = None
        self._interrupted_s = -TWICE_S

    def follow(self, inbox: Inbox) -> int:
        """Until the step is over; its wait status."""
        while not all(part.are_over for part in self._parts):
            for part in self._parts:
                if not part.are_running:
                    part.streams.expect_end()
            heard = inbox.next(self._leave_at_s or self._kill_at_s if self._is_running() else None)
            if isinstance(heard, signal.Signals):
                self._signalled(heard)
            elif heard is not None:
                self._hear(heard)
            elif self._leave_at_s is None:
                self._wait_no_longer()
            else:
                self._voice.complain("Timed out waiting for job step to complete")
                return self._failure or int(signal.SIGKILL)
        return self._failure or ends.worst(status for part in self._parts for status in part.ended.values())

    def _is_running(self) -> bool:
        return any(part.are_running for part in self._parts)

    def _hear(self, heard: object) -> None:
        match heard:
            case wire.SrunNodeFail(nodelist=nodes):
                self._lost(expand(nodes))
            case wire.SrunUserMessage(msg=text):
                self._voice.tell(text)
            case Unwritable(reason):
                self._voice.complain(f"cannot write task output: {reason}")
                self._failure = 1 << 8
                self._kill()
            case _:
                for part in self._parts:
                    self._hear_of(part, heard)

    def _hear_of(self, part: Tasks, heard: object) -> None:
        match heard:
            case wire.TaskExit(step_id=part.step):
                self._exited(part, sorted({*heard.task_id_list} - part.ended.keys()), heard.return_code)
            case wire.LaunchTasksResponse(step_id=part.step, node_name=str(node)) if heard.return_code:
                for task in part.on[node]:
                    self._voice.complain(f"task {task} launch failed: {errno_text(heard.return_code)}")
                self._not_launched(part, node, heard.return_code)
            case wire.LaunchTasksResponse(step_id=part.step, node_name=str(node)):
                self._launched(part, node)
            case NotLaunched(part.step, node, error):
                self._voice.complain(error.message)
                self._voice.complain(f"Task launch for {part.name} failed on node {node}: {error}")
                if error.number == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET:
                    self._voice.complain(
                        f"node {node} cannot decode the launch request; its flurmd may need an upgrade"
                    )
                self._not_launched(part, node, error.number)
            case Broken(part.streams, place):
                self._voice.complain(heard.in_words(list(part.on)))
                if not self._manners.outlives_nodes and not part.ended.keys() >= {*list(part.on.values())[place]}:
                    self._kill()
            case wire.StepId() if part.is_named_by(heard):
                if self._leave_at_s is None:  # else this is the echo of what was sent from here
                    self._send(signal.SIGKILL, but=part)
                self._aborted()

    def _exited(self, part: Tasks, tasks: list[int], status: int) -> None:
        if not tasks:
            return
        part.ended |= dict.fromkeys(tasks, status)
        if status:
            self._voice.complain(f"{part.node_of[tasks[0]]}: {_named(tasks)}: {ends.in_words(status)}")
        else:
            self._voice.tell_more(f"{part.node_of[tasks[0]]}: {_named(tasks)}: Completed")
        if status and self._manners.kills_on_bad_exit and not self._is_ending:
            self._is_ending = True
            self._tell_of_end()
            self._send(Signal.TERM_KILL)
        if self._manners.wait_s and self._kill_at_s is None:
            self._kill_at_s = time.monotonic() + self._manners.wait_s

    def _launched(self, part: Tasks, node: str) -> None:
        """A kill that has come to a node before the launch has found nothing there."""
        part.unlaunched.discard(node)
        self._voice.tell_more(f"Node {node}, {len(part.on[node])} tasks started")
        if self._leave_at_s is not None and not any(each.unlaunched for each in self._parts):
            self._kill()

    def _not_launched(self, part: Tasks, node: str, number: int) -> None:
        """The controller hears it from here: the node may not know of the step."""
        part.without(node)
        place, self._failure = part.place_of(node), (number & 0xFF or 1) << 8
        with contextlib.suppress(Refused):
            self._controller.ask(
                MessageType.REQUEST_STEP_COMPLETE, wire.StepComplete(part.step, place, place, self._failure)
            )
        self._kill()

    def _lost(self, nodes: list[str]) -> None:
        hit = [(part, node) for part in self._parts for node in nodes if node in part.on]
        for part, node in hit:
            if part.place_of(node) in part.awaited:
                self._voice.complain(f"Node failure on {node}")
                part.without(node)
        if hit and not self._manners.outlives_nodes:
            self._kill()

    def _signalled(self, number: signal.Signals) -> None:
        is_first = number is signal.SIGINT and time.monotonic() - self._interrupted_s > TWICE_S
        if number is signal.SIGWINCH:
            if self.window is not None:
                self.window.changed()
        elif number in PASSED_ON or (is_first and self._manners.at_interrupt == "pass"):
            self._send(number)
        elif is_first and self._manners.at_interrupt == "tell":
            self._voice.tell("interrupt (one more within 1 sec to abort)")
            self._tell_of_tasks()
        else:
            self._voice.tell(None if number is signal.SIGPIPE else "forcing job termination")
            self.is_called_off |= number is signal.SIGINT and self._is_running()
            if self._leave_at_s is not None or not self._is_running():  # for output that nobody takes
                for part in self._parts:
                    part.awaited.clear()
            self._kill()
        if is_first:
            self._interrupted_s = time.monotonic()

    def _wait_no_longer(self) -> None:
        self._voice.tell(f"First task exited {self._manners.wait_s}s ago")
        self._tell_of_tasks()
        self._tell_of_end()
        self._kill()

    def _tell_of_end(self) -> None:
        self._voice.tell("\n".join(f"Terminating {part.name}" for part in self._parts))

    def _tell_of_tasks(self) -> None:
        for part in self._parts:
            failed = {task for task, status in part.ended.items() if status}
            running, fine = part.node_of.keys() - part.ended.keys(), part.ended.keys() - failed
            for state, tasks in (("running", running), ("exited abnormally", failed), ("exited", fine)):
                self._voice.tell(f"{part.name} {_named(sorted(tasks))}: {state}" if tasks else None)

    def _kill(self) -> None:
        if self._is_running():
            self._send(signal.SIGKILL)
            self._aborted()

    def _aborted(self) -> None:
        if self._leave_at_s is None and self._is_running():
            patience_s = self._controller.config.kill_wait + 2
            self._is_ending, self._leave_at_s = True, time.monotonic() + patience_s
            self._voice.tell(f"Job step aborted: Waiting up to {patience_s} seconds for job step to finish.")

    def _send(self, number: int, but: Tasks | None = None) -> None:
        for part in (each for each in self._parts if each is not but):
            try:
                self._controller.ask(MessageType.REQUEST_CANCEL_JOB_STEP, wire.KillStep(part.step, signal=int(number)))
            except Refused as error:  # any other says that the step is over
                self._voice.complain(f"{part.name} cannot be signalled: {error}" if error.passes else None)


def _named(tasks: list[int]) -> str:
    return f"task{'s' if len(tasks) > 1 else ''} {ranges(tasks)}"
