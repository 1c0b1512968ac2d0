"""Sruns: tells each srun whose tasks run here that they are launched, and how they have ended.

Casts    TellSrun(told), LastWord(key)
Infos    Told(key, outcome), from the telling threads; ("again", key)
Effects  one message after the other to each srun, in threads: an srun that does not answer holds up nobody else, and of
         a user no more than `OF_ONE_USER` have a thread; tells the steps process when an srun knows all

What an srun has heard is noted in the spool, so that it hears little twice after a restart of the daemon; it takes that
without harm. Who closes its port is gone. Who is only silent, as an srun that was stopped, is told again for
`PATIENCE_S`. Each sattach has a line of its own for the ends of tasks, for which neither an srun nor the step waits.
"""

from __future__ import annotations

import contextlib
import enum
import time
from collections import Counter, deque
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import structlog

from actors.node_daemon import messages as m
from actors.node_daemon.attaching import attached_to
from actors.node_daemon.environment import NodeEnvironment, NodeSystem
from flurm.net import rpc
from flurm.node import spool
from flurm.node.spec import StepKey, TasksTold
from flurm.otp import GenServer, NoReply, Ok
from flurm.threads import helper
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.messages.common import StepId
from protocol.messages.launch import LaunchTasksResponse, TaskExit
from protocol.schema import Record

HEARD = "heard"
"""Beside a step in the spool: the number of what its srun is to hear next."""
OF_ONE_USER = 8
PATIENCE_S = 600.0
ATTACHED_PATIENCE_S = 60.0
AGAIN_S = 5.0

log = structlog.get_logger(__name__)


class Outcome(enum.Enum):
    """What came of telling an srun something."""

    HEARD = "heard"
    SILENT = "silent"
    GONE = "gone"


class Sattach(NamedTuple):
    """One that has attached to a step."""

    step: StepKey
    host: str
    port: int

    @property
    def name(self) -> str:
        """For people."""
        return f"{self.step.name} to {self.host}:{self.port}"


Listener = StepKey | Sattach
"""The srun of a step, or an sattach."""


class Told(msgspec.Struct, frozen=True):
    """An attempt to tell an srun the next thing is over."""

    key: Listener
    outcome: Outcome


class Line(msgspec.Struct):
    """What one srun is still to be told; `srun` says where it is (see flurm.node.srun_plan)."""

    srun: dict[str, Any]
    uid: int
    next: int
    waiting: deque[TasksTold] = msgspec.field(default_factory=deque)
    is_being_told: bool = False
    is_over: bool = False
    is_gone: bool = False
    silent_since_s: float | None = None
    is_attached: bool = False
    passed_on: int = 0
    """The number of what those who have attached are to hear next."""

    @property
    def share(self) -> tuple[int, bool]:
        """Whose threads tell it: a user's sattaches take none from his sruns."""
        return self.uid, self.is_attached


class State(msgspec.Struct):
    """The line to each srun, and how many threads tell those of each user."""

    lines: dict[Listener, Line] = msgspec.field(default_factory=dict)
    under_way: Counter[tuple[int, bool]] = msgspec.field(default_factory=Counter)


class Sruns(GenServer[NodeEnvironment]):
    """Tells sruns of their tasks."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        return Ok(State(), continue_="ask")

    def handle_continue(self, what: Any, state: State) -> NoReply:
        self.cast(m.STEPS, m.RetellSruns())
        return NoReply(state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        match message:
            case m.TellSrun(told):
                line = self._line(told.key, state)
                if not line.is_gone and told.number == line.next + len(line.waiting):
                    line.waiting.append(told)
                self._go_on(told.key, state)
                if told.number >= line.passed_on:
                    line.passed_on = told.number + 1
                    self._pass_on(told, state)
            case m.LastWord(key):
                self._line(key, state).is_over = True
                self._go_on(key, state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case Told():
                self._told(message, state)
            case ("again", key) if key in state.lines:
                state.lines[key].is_being_told = False
                self._go_on(key, state)
        return NoReply(state)

    def format_status(self, state: State) -> Any:
        return {"waiting": {key.name: len(line.waiting) for key, line in state.lines.items()}}

    def _line(self, key: StepKey, state: State) -> Line:
        if key not in state.lines:
            directory = Path(self.system.env.settings.spool_dir) / key.name
            plan = spool.read_record(directory, spool.PLAN) or {}
            heard = spool.read_record(directory, HEARD) or {}
            state.lines[key] = Line(plan.get("srun", {}), plan.get("uid", 0), heard.get("next", 0))
        return state.lines[key]

    def _pass_on(self, told: TasksTold, state: State) -> None:
        """Have those who have attached told that tasks have ended."""
        directory = Path(self.system.env.settings.spool_dir) / told.key.name
        for who in attached_to(directory) if told.wait_status is not None else ():
            key = Sattach(told.key, who["host"], who["resp_port"])
            state.lines.setdefault(key, Line(who, who["uid"], 0, is_over=True, is_attached=True)).waiting.append(told)
            self._go_on(key, state)

    def _go_on(self, key: Listener, state: State) -> None:
        """Tell an srun the next thing, where there is one and its user has room."""
        line = state.lines[key]
        if line.is_being_told:
            return
        if not line.waiting:
            if line.is_over:
                del state.lines[key]
                if not isinstance(key, Sattach):
                    self.cast(m.STEPS, m.SrunKnows(key))
        elif state.under_way[line.share] < OF_ONE_USER:
            line.is_being_told = True
            state.under_way[line.share] += 1
            told, srun, uid, system, pid = line.waiting[0], line.srun, line.uid, self.system, self.pid
            helper("sends task status to srun", lambda: system.info(pid, _tell(key, told, srun, uid, system))).start()

    def _told(self, told: Told, state: State) -> None:
        """Go on with the next thing, or with the same later where srun is silent."""
        line = state.lines[told.key]
        state.under_way[line.share] -= 1
        now_s, patience_s = time.monotonic(), ATTACHED_PATIENCE_S if line.is_attached else PATIENCE_S
        line.silent_since_s = (line.silent_since_s or now_s) if told.outcome is Outcome.SILENT else None
        if line.silent_since_s is not None and now_s < line.silent_since_s + patience_s:
            self.send_after(AGAIN_S, ("again", told.key))
        elif told.outcome is Outcome.HEARD:
            line.waiting.popleft()
            line.next, line.is_being_told = line.next + 1, False
        else:
            line.waiting.clear()
            line.is_gone, line.is_being_told = True, False
        for key in [key for key, other in state.lines.items() if other.share == line.share]:
            self._go_on(key, state)


def _tell(key: Listener, told: TasksTold, srun: dict[str, Any], uid: int, system: NodeSystem) -> Told:
    """Tell an srun or an sattach something, once; runs in a thread."""
    if isinstance(key, Sattach):  # it gives up soon after the step's end, so each attempt has all of the time
        return Told(key, _send(told, srun, uid, system, None))
    outcome = _send(told, srun, uid, system, system.env.settings.connect_s)
    if outcome is Outcome.HEARD:
        with contextlib.suppress(OSError):
            spool.write_record(Path(system.env.settings.spool_dir) / key.name, HEARD, {"next": told.number + 1})
    return Told(key, outcome)


def _send(told: TasksTold, srun: dict[str, Any], uid: int, system: NodeSystem, connect_s: float | None) -> Outcome:
    if not srun.get("resp_port"):
        return Outcome.GONE
    settings = system.env.settings
    msg_type, record = _message(told, settings.node_name)
    try:
        rpc.call(
            (srun["host"], srun["resp_port"]),
            msg_type,
            record,
            version=srun["version"],
            signer=system.env.authority.signer,
            restrict_uid=uid,
            timeout_s=settings.message_timeout_s,
            connect_s=connect_s,
        )
    except rpc.NoAnswer:
        pass  # it has taken the message
    except (rpc.Unreachable, ProtocolError, KeyError) as error:
        log.info("cannot send task status to srun", step=told.key.name, reason=str(error))
        is_gone = isinstance(error.__cause__, ConnectionRefusedError) or isinstance(error, KeyError)
        return Outcome.GONE if is_gone else Outcome.SILENT
    return Outcome.HEARD


def _message(told: TasksTold, node_name: str) -> tuple[int, Record]:
    step = StepId(job_id=told.key.job_id, step_id=told.key.step_id, step_het_comp=told.key.part)
    if told.wait_status is not None:
        ended = TaskExit(
            return_code=told.wait_status, num_tasks=len(told.ids), task_id_list=list(told.ids), step_id=step
        )
        return MessageType.MESSAGE_TASK_EXIT, ended
    launched = LaunchTasksResponse(
        step_id=step,
        return_code=told.rc,
        node_name=node_name,
        count_of_pids=len(told.ids),
        local_pids=list(told.pids) or [0] * len(told.ids),
        task_ids=list(told.ids),
    )
    return MessageType.RESPONSE_LAUNCH_TASKS, launched
