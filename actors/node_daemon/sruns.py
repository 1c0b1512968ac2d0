"""Sruns: tells each srun whose tasks run here that they are launched, and how they have ended.

Casts    TellSrun(told), LastWord(key)
Infos    Told(key, outcome), from the telling threads; ("again", key)
Effects  one message after the other to each srun, in threads: an srun that does not answer holds up nobody else, and of
         a user no more than `OF_ONE_USER` have a thread; tells the steps process when an srun knows all

What an srun has heard is noted in the spool, so that it hears little twice after a restart of the daemon; it takes that
without harm. Who closes its port is gone. Who is only silent, as an srun that was stopped, is told again for
`PATIENCE_S`.
"""

from __future__ import annotations

import contextlib
import enum
import time
from collections import Counter, deque
from pathlib import Path
from typing import Any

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
AGAIN_S = 5.0

log = structlog.get_logger(__name__)


class Outcome(enum.Enum):
    """What came of telling an srun something."""

    HEARD = "heard"
    SILENT = "silent"
    GONE = "gone"


class Told(msgspec.Struct, frozen=True):
    """An attempt to tell an srun the next thing is over."""

    key: StepKey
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


class State(msgspec.Struct):
    """The line to each srun, and how many threads tell those of each user."""

    lines: dict[StepKey, Line] = msgspec.field(default_factory=dict)
    under_way: Counter[int] = msgspec.field(default_factory=Counter)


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

    def _go_on(self, key: StepKey, state: State) -> None:
        """Tell an srun the next thing, where there is one and its user has room."""
        line = state.lines[key]
        if line.is_being_told:
            return
        if not line.waiting:
            if line.is_over:
                del state.lines[key]
                self.cast(m.STEPS, m.SrunKnows(key))
        elif state.under_way[line.uid] < OF_ONE_USER:
            line.is_being_told = True
            state.under_way[line.uid] += 1
            told, srun, uid, system, pid = line.waiting[0], line.srun, line.uid, self.system, self.pid
            helper("tells an srun", lambda: system.info(pid, _tell(told, srun, uid, system))).start()

    def _told(self, told: Told, state: State) -> None:
        """Go on with the next thing, or with the same later where srun is silent."""
        line = state.lines[told.key]
        state.under_way[line.uid] -= 1
        now_s = time.monotonic()
        if told.outcome is Outcome.SILENT:
            line.silent_since_s = line.silent_since_s or now_s
            if now_s < line.silent_since_s + PATIENCE_S:
                self.send_after(AGAIN_S, ("again", told.key))
                return
        if told.outcome is Outcome.HEARD:
            line.waiting.popleft()
            line.next, line.silent_since_s = line.next + 1, None
        else:
            line.is_gone = True
            line.waiting.clear()
        line.is_being_told = False
        for key in [key for key, other in state.lines.items() if other.uid == line.uid]:
            self._go_on(key, state)


def _tell(told: TasksTold, srun: dict[str, Any], uid: int, system: NodeSystem) -> Told:
    """Tell an srun something, once, and then those who have attached to its step; runs in a thread."""
    directory = Path(system.env.settings.spool_dir) / told.key.name
    attached = attached_to(directory)
    outcome = _send(told, srun, uid, system)
    if outcome is Outcome.SILENT or (outcome is Outcome.GONE and not attached):
        return Told(told.key, outcome)
    for other in attached if told.wait_status is not None else ():
        _send(told, other, other["uid"], system)
    with contextlib.suppress(OSError):
        spool.write_record(directory, HEARD, {"next": told.number + 1})
    return Told(told.key, Outcome.HEARD)


def _send(told: TasksTold, srun: dict[str, Any], uid: int, system: NodeSystem) -> Outcome:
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
            connect_s=settings.connect_s,
        )
    except rpc.NoAnswer:
        pass  # it has taken the message
    except (rpc.Unreachable, ProtocolError, KeyError) as error:
        log.info("srun not told", step=told.key.name, reason=str(error))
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
