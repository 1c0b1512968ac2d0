"""The actor that notifies each srun of the launch and exit of its tasks on this node.

Casts    NotifySrun(event), EndOfSrunEvents(key)
Infos    SendResult(key, outcome), from the sending threads; ("retry", key)
Effects  sends each srun its messages in order, using up to `MAX_THREADS_PER_USER` threads per user so that a slow
         srun delays no other; notifies the steps actor when an srun has received everything

Progress is recorded in the spool, so a restart of flurmd repeats few messages, and srun tolerates duplicates. An srun
that refuses connections is gone. An unresponsive one, which may be stopped, is retried for `TIMEOUT_S`. Each sattach
has its own queue of task exits, which delays neither srun nor the step.
"""

import contextlib
import enum
import time
from collections import Counter, deque
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import structlog

from flurm.net import rpc
from flurm.net.transport import for_command
from flurm.node import spool
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment, NodeSystem
from flurm.node.daemon.sattach import attached_clients
from flurm.node.launch.plan_types import ClientAddress
from flurm.node.step_events import TaskEvent
from flurm.otp import GenServer, NoReply, Ok
from flurm.slurm.launch.spec import StepKey
from flurm.util.threads import background_thread
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.messages.common import StepId
from protocol.messages.launch import LaunchTasksResponse, TaskExit
from protocol.schema import Record

DELIVERED_FILE = "heard"
"""The spool file that holds the number of the next event for a step's srun."""
MAX_THREADS_PER_USER = 8
TIMEOUT_S = 600.0
SATTACH_TIMEOUT_S = 60.0
RETRY_DELAY_S = 5.0

log = structlog.get_logger(__name__)


class SendOutcome(enum.Enum):
    """The outcome of sending a task event to srun or sattach."""

    DELIVERED = "delivered"
    UNRESPONSIVE = "unresponsive"
    GONE = "gone"


class Sattach(NamedTuple):
    """The address of an sattach that is attached to a step."""

    step: StepKey
    host: str
    port: int

    @property
    def name(self) -> str:
        """A human-readable name with the step and the address."""
        return f"{self.step.name} to {self.host}:{self.port}"


Recipient = StepKey | Sattach
"""The srun of a step, or an sattach."""


class SendResult(msgspec.Struct, frozen=True):
    """The result of one attempt to send an srun or sattach its next task launch or exit event."""

    key: Recipient
    outcome: SendOutcome


class EventQueue(msgspec.Struct):
    """The task events still to be sent to one srun or sattach, whose address is in `srun`."""

    srun: ClientAddress | None
    uid: int
    next_number: int
    waiting: deque[TaskEvent] = msgspec.field(default_factory=deque)
    is_sending: bool = False
    is_complete: bool = False
    is_gone: bool = False
    silent_since_s: float | None = None
    is_sattach: bool = False
    next_for_sattach: int = 0
    """The number of the next event to copy to sattach clients."""

    @property
    def quota_key(self) -> tuple[int, bool]:
        """The (uid, is_sattach) pair by which sending threads are limited.

        A user's sruns and sattaches have separate quotas.
        """
        return self.uid, self.is_sattach


class State(msgspec.Struct):
    """The task event queue of each srun and sattach, and the sending threads per (uid, is_sattach)."""

    queues: dict[Recipient, EventQueue] = msgspec.field(default_factory=dict)
    active_threads: Counter[tuple[int, bool]] = msgspec.field(default_factory=Counter)


class SrunNotifier(GenServer[NodeEnvironment]):
    """The actor that sends task launch and exit events to srun and sattach."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start with empty event queues, and queue a request for the task events still owed to sruns."""
        return Ok(State(), continue_="request_events")

    def handle_continue(self, what: Any, state: State) -> NoReply:
        """Ask the steps actor to resend the task events for sruns, which a restart of this actor loses."""
        self.cast(m.STEPS, m.ResendSrunEvents())
        return NoReply(state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Queue a task event for a step's srun and sattaches, or record that the step has no more events."""
        match message:
            case m.NotifySrun(event):
                queue = self._get_queue(event.key, state)
                if not queue.is_gone and event.number == queue.next_number + len(queue.waiting):
                    queue.waiting.append(event)
                self._send_next(event.key, state)
                if event.number >= queue.next_for_sattach:
                    queue.next_for_sattach = event.number + 1
                    self._notify_sattaches(event, state)
            case m.EndOfSrunEvents(key):
                self._get_queue(key, state).is_complete = True
                self._send_next(key, state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Handle the result of sending a task event to srun or sattach, or the timer for a retry."""
        match message:
            case SendResult():
                self._on_send_result(message, state)
            case ("retry", key) if key in state.queues:
                state.queues[key].is_sending = False
                self._send_next(key, state)
        return NoReply(state)

    def format_status(self, state: State) -> Any:
        """Return the number of undelivered task events for each srun and sattach."""
        return {"waiting": {key.name: len(queue.waiting) for key, queue in state.queues.items()}}

    def _get_queue(self, key: StepKey, state: State) -> EventQueue:
        """Return the event queue for a step's srun, creating it from the spool if needed."""
        if key not in state.queues:
            directory = Path(self.system.env.settings.spool_dir) / key.name
            plan = spool.read_plan(directory)
            delivered = spool.read_record(directory, DELIVERED_FILE) or {}
            srun = plan["srun"] if plan and "srun" in plan else None
            state.queues[key] = EventQueue(srun, plan["uid"] if plan else 0, delivered.get("next", 0))
        return state.queues[key]

    def _notify_sattaches(self, event: TaskEvent, state: State) -> None:
        """Queue a task exit event for every sattach that is attached to the step."""
        directory = Path(self.system.env.settings.spool_dir) / event.key.name
        for client in attached_clients(directory) if event.wait_status is not None else ():
            key = Sattach(event.key, client["host"], client["resp_port"])
            state.queues.setdefault(
                key, EventQueue(client, client["uid"], 0, is_complete=True, is_sattach=True)
            ).waiting.append(event)
            self._send_next(key, state)

    def _send_next(self, key: Recipient, state: State) -> None:
        """Start sending the next task event to an srun or sattach, or remove its queue if it is finished.

        Nothing is sent while the user's quota of sending threads is used up.
        """
        queue = state.queues[key]
        if queue.is_sending:
            return
        if not queue.waiting:
            if queue.is_complete:
                del state.queues[key]
                if not isinstance(key, Sattach):
                    self.cast(m.STEPS, m.SrunEventsDelivered(key))
        elif state.active_threads[queue.quota_key] < MAX_THREADS_PER_USER:
            queue.is_sending = True
            state.active_threads[queue.quota_key] += 1
            event, srun, uid, system, pid = queue.waiting[0], queue.srun, queue.uid, self.system, self.pid
            background_thread(
                "sends task status to srun", lambda: system.info(pid, _deliver(key, event, srun, uid, system))
            ).start()

    def _on_send_result(self, result: SendResult, state: State) -> None:
        """Advance the queue after a delivery, retry later if the recipient is unresponsive, or give up."""
        queue = state.queues[result.key]
        state.active_threads[queue.quota_key] -= 1
        now_s, timeout_s = time.monotonic(), SATTACH_TIMEOUT_S if queue.is_sattach else TIMEOUT_S
        queue.silent_since_s = (queue.silent_since_s or now_s) if result.outcome is SendOutcome.UNRESPONSIVE else None
        if queue.silent_since_s is not None and now_s < queue.silent_since_s + timeout_s:
            self.send_after(RETRY_DELAY_S, ("retry", result.key))
        elif result.outcome is SendOutcome.DELIVERED:
            queue.waiting.popleft()
            queue.next_number, queue.is_sending = queue.next_number + 1, False
        else:
            queue.waiting.clear()
            queue.is_gone, queue.is_sending = True, False
        for key in [key for key, other in state.queues.items() if other.quota_key == queue.quota_key]:
            self._send_next(key, state)


def _deliver(key: Recipient, event: TaskEvent, srun: ClientAddress | None, uid: int, system: NodeSystem) -> SendResult:
    """Send one event to srun or sattach and record srun's progress in the spool. Runs in a thread."""
    if isinstance(key, Sattach):  # sattach exits soon after the step ends, so each attempt gets the full timeout.
        return SendResult(key, _send(event, srun, uid, system, None))
    outcome = _send(event, srun, uid, system, system.env.settings.connect_s)
    if outcome is SendOutcome.DELIVERED:
        with contextlib.suppress(OSError):
            spool.write_record(
                Path(system.env.settings.spool_dir) / key.name, DELIVERED_FILE, {"next": event.number + 1}
            )
    return SendResult(key, outcome)


def _send(
    event: TaskEvent, srun: ClientAddress | None, uid: int, system: NodeSystem, connect_s: float | None
) -> SendOutcome:
    """Send one task launch or exit event to the srun or sattach at the address `srun`.

    The message's credential is restricted to `uid`. `connect_s` is the connection timeout, or None for the message
    timeout. A missing address or a refused connection gives GONE.
    """
    if not (srun and srun.get("resp_port")):
        return SendOutcome.GONE
    settings = system.env.settings
    try:
        msg_type, record = _build_message(event, settings.node_name)
        rpc.call(
            (srun["host"], srun["resp_port"]),
            msg_type,
            record,
            version=srun["version"],
            signer=system.env.authority.signer_for(uid),
            restrict_uid=uid,
            timeout_s=settings.message_timeout_s,
            connect_s=connect_s,
            transport=for_command(srun.get("pin", "")),
        )
    except rpc.NoResponseError:
        pass  # The message was received.
    except (rpc.UnreachableError, ProtocolError, KeyError) as error:
        log.info("cannot send task status to srun", step=event.key.name, reason=str(error))
        is_gone = isinstance(error.__cause__, ConnectionRefusedError) or isinstance(error, KeyError)
        return SendOutcome.GONE if is_gone else SendOutcome.UNRESPONSIVE
    except Exception:  # The actor needs a result, or this thread would count against the user's quota for good.
        log.exception("unexpected error while sending task status to srun", step=event.key.name)
        return SendOutcome.GONE
    return SendOutcome.DELIVERED


def _build_message(event: TaskEvent, node_name: str) -> tuple[int, Record]:
    """Return (message type, body) of the task exit or launch response for an event."""
    step = StepId(job_id=event.key.job_id, step_id=event.key.step_id, step_het_comp=event.key.component)
    if event.wait_status is not None:
        ended = TaskExit(
            return_code=event.wait_status, num_tasks=len(event.ids), task_id_list=list(event.ids), step_id=step
        )
        return MessageType.MESSAGE_TASK_EXIT, ended
    launched = LaunchTasksResponse(
        step_id=step,
        return_code=event.rc,
        node_name=node_name,
        count_of_pids=len(event.ids),
        local_pids=list(event.pids) or [0] * len(event.ids),
        task_ids=list(event.ids),
    )
    return MessageType.RESPONSE_LAUNCH_TASKS, launched
