"""Connection handler: one connection at a time, from its complete frame to its close.

Infos    SERVE from the listener: take the next connection and serve it; Response, ResponseDown: a manager's answer
Effects  reads are answered from the published state; writes are requests to the manager that owns them
Errors   what the peer does wrong is answered or closed, counted and logged; a bug costs this one connection, and the
         first time this handler (`Failures`)

Handlers are a bounded pool: there are more of them while all wait for commits, and these go again when they are idle.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import msgspec
import structlog

from actors.accounting.session import admit
from actors.environment import ControllerEnvironment
from actors.federation.door import is_of_a_sibling, welcome
from actors.names import CONSENSUS
from actors.net.asking_managers import Ask, Asking
from actors.net.exchange import Exchange, Refusal, Reply
from actors.net.forwarding import ForwardedConnection
from actors.net.listener import Arrival
from actors.net.reception import SERVE, Reception
from actors.net.serving import CALL_TIMEOUT_S, RATE_LIMITED, NotInCharge, Service
from actors.net.sockets import send_all
from actors.tracer import TRACER, Span, Spans
from flurm.otp import (
    CallTimeout,
    Crash,
    GenServer,
    NoProcess,
    NoReply,
    Ok,
    OtpError,
    Overloaded,
    ProcessDown,
    Response,
    ResponseDown,
    Stop,
    Timeout,
)
from flurm.portable.sockets import has_hung_up
from flurm.raft.events import TransferLeadership
from flurm.storage.errors import StorageError
from flurm.threads import step_aside, when_waiting
from protocol.errors import DecodeError
from protocol.persist import Form, form_of

SPANS_AT_ONCE = 64
TELL_S = 0.5
"""Fewer spans go to the tracer when nothing has come for so long."""
IN_A_ROW = 4
"""Connections served before a look at the mailbox."""
SPARE_IDLE_S = 10.0

log = structlog.get_logger(__name__)


class Desk(msgspec.Struct):
    """What a handler works with, and what it has done."""

    listener: Reception
    service: Service
    served: int = 0
    spans: list[Span] = msgspec.field(default_factory=list)
    """Requests served that the tracer has not been told of."""


class State(msgspec.Struct):
    """Whether this handler is one of the spare ones, and the request that waits for a manager."""

    desk: Desk
    spare: bool
    work: Asking[None] | None = None
    """It knows the desk and not this state: so it ends with a handler that is killed, and closes its connection."""
    ask: Ask | None = None
    """What that work waits for; the tag of its call."""
    until_s: float = 0.0


class ConnectionHandler(GenServer[ControllerEnvironment]):
    """Serves connections until it is told to stop."""

    vsn = 2
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        state = State(Desk(self.system.env.listener, self.system.env.service), spare=bool(args.get("spare")))
        if state.spare:
            state.desk.service.pool.spare_began(self.pid)
        self.info(self.pid, SERVE)
        return Ok(state)

    def handle_info(self, message: Any, state: State) -> NoReply | Stop:
        if state.work is not None:
            self._hear(message, state.work, state)
        elif isinstance(message, Timeout) and state.desk.spans:
            self._tell_tracer(state.desk)
        elif isinstance(message, Timeout) and state.spare:
            return Stop("normal", state)
        for _ in range(IN_A_ROW):
            if state.work is not None:
                return NoReply(state, timeout_s=state.until_s - self.monotonic_s())
            if (arrival := self._next(state)) is None:
                return NoReply(state, timeout_s=TELL_S if state.desk.spans else SPARE_IDLE_S if state.spare else None)
            state.work = work = self._work(arrival, state.desk)
            self._go_on(work.send, None, state)
        self.info(self.pid, SERVE)
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        state.desk.listener.goes(self._process)
        if state.work is not None:
            state.work.close()
            if isinstance(reason, Crash):
                self._answer_is_lost(state.desk.service)

    def _answer_is_lost(self, service: Service) -> None:
        """Too few handlers may die of it for their supervisor to give up, while no write is ever acknowledged."""
        published = self.system.env.published
        may_go = published.in_charge and len(published.members.voters) > 1
        if service.answering.is_reason_to_go(self.monotonic_s()) and may_go:
            log.error("write requests keep timing out on this controller; transferring leadership")
            self.send_request(CONSENSUS, TransferLeadership(), "hand over")

    def _next(self, state: State) -> Arrival | None:
        return None if self.told_to_exit() else state.desk.listener.take(self._process)

    def _hear(self, message: Any, work: Asking[None], state: State) -> None:
        """Have the work go on where this is what it waits for."""
        assert state.ask is not None
        if isinstance(message, Timeout):
            self._go_on(work.throw, CallTimeout(state.ask.manager, CALL_TIMEOUT_S), state)
        elif isinstance(message, Response) and message.tag is state.ask:
            self._go_on(work.send, message.value, state)
            state.desk.service.answering.succeeded()
        elif isinstance(message, ResponseDown) and message.tag is state.ask:
            self._go_on(work.throw, self._why_down(state.ask.manager, message.reason), state)

    def _why_down(self, manager: str, reason: Any) -> OtpError:
        if reason == "overloaded":
            return Overloaded(manager, getattr(self.system.find(manager), "mailbox", 0))
        return NoProcess(manager) if reason == "noproc" else ProcessDown(manager, reason)

    def _go_on(self, step: Callable[[Any], Ask], given: Any, state: State) -> None:
        """Work up to the next question, or to the end."""
        when_waiting(lambda: state.desk.service.pool.waiting(self.system))
        try:
            state.ask = ask = step(given)
        except StopIteration:
            state.work = state.ask = None
        else:
            state.until_s = self.monotonic_s() + CALL_TIMEOUT_S
            self.send_request(ask.manager, ask.request, ask)
        finally:
            when_waiting(None)

    def _work(self, arrival: Arrival, desk: Desk) -> Asking[None]:
        with self.system.env.failures.of("handling client requests"):
            yield from self._serve(arrival, desk)

    def _serve(self, arrival: Arrival, desk: Desk) -> Asking[None]:
        began_s = time.monotonic()
        connection, exchange, is_queued = arrival.connection, arrival.exchange, False
        try:
            if is_of_a_sibling(arrival.data):
                step_aside()
                welcome(arrival, self.system)
                return
            if (form := self._opens(arrival)) is not None:
                step_aside()
                admit(arrival, form, self.system)
                return
            if exchange is None:
                exchange = desk.service.open(arrival.data, arrival.peer, arrival.forwarded)
                if is_queued := not desk.service.admit(arrival, exchange):
                    desk.listener.set_queued(desk.service.shares.queued.total)
                    return
            has_waited = arrival.exchange is not None or desk.service.may_be_outdated(exchange)
            if arrival.forwarded is None and has_waited and has_hung_up(connection):
                raise Refusal("given_up", f"the client disconnected while its {exchange.name} request was queued")
            reply = yield from self._answer(exchange, desk)
            self.ensure_alive()
            if reply is not None:
                self._send(connection, reply)
            self._count(exchange, time.monotonic() - began_s, desk)
        except DecodeError as error:
            desk.service.count_refusal("undecodable")
            log.warning("controller cannot decode request from a client", peer=arrival.peer[0], reason=str(error))
        except Refusal as refusal:
            self._refuse(arrival, refusal, desk)
        except NotInCharge as not_here:
            if isinstance(connection, ForwardedConnection):
                connection.refuse(not_here.begun)
        except OSError as error:
            log.debug("client disconnected", peer=arrival.peer[0], reason=str(error))
        finally:
            if not is_queued:
                self._finish(arrival, exchange, desk)

    def _refuse(self, arrival: Arrival, refusal: Refusal, desk: Desk) -> None:
        desk.service.count_refusal(refusal.kind)
        if refusal.kind != RATE_LIMITED:  # The rate limiter logs as often as rl_log_freq allows.
            log.warning(
                "client request refused by the controller",
                peer=arrival.peer[0],
                kind=refusal.kind,
                reason=refusal.detail,
            )
        if refusal.reply is not None:
            self._send_quietly(arrival.connection, refusal.reply)

    def _finish(self, arrival: Arrival, exchange: Exchange | None, desk: Desk) -> None:
        if exchange is not None and exchange.holds_share and (granted := desk.service.shares.leave(exchange)):
            desk.listener.give(granted)
            desk.listener.set_queued(desk.service.shares.queued.total)
        desk.served += 1
        desk.listener.served(arrival)
        arrival.connection.close()

    def _opens(self, arrival: Arrival) -> Form | None:
        """The persistent connection that a frame asks for, where that is accounting's to answer."""
        form, keeper = form_of(arrival.data), self.system.env.accounts
        return form if form is Form.ACCOUNTING or (keeper is not None and form is keeper.form) else None

    def _count(self, exchange: Exchange, duration_s: float, desk: Desk) -> None:
        desk.service.count(exchange, duration_s)
        attributes: dict[str, str | int] = {"uid": exchange.identity.uid, "peer": exchange.peer[0]}
        if exchange.job_id:
            attributes["job"] = exchange.job_id
        desk.spans.append(Span(exchange.name, time.time() - duration_s, int(duration_s * 1e6), attributes))
        if len(desk.spans) >= SPANS_AT_ONCE:
            self._tell_tracer(desk)

    def _tell_tracer(self, desk: Desk) -> None:
        if desk.spans:
            self.cast(TRACER, Spans(tuple(desk.spans)))
            desk.spans.clear()

    def _answer(self, exchange: Exchange, desk: Desk) -> Asking[Reply | None]:
        """The reply's bytes; a manager that died or a full disk is an error to the client, not to this handler."""
        try:
            return (yield from desk.service.answer(exchange, self.system))
        except Overloaded as error:
            desk.service.count_refusal("overloaded")
            log.warning(
                "client request refused by the controller", peer=exchange.peer[0], kind="overloaded", reason=str(error)
            )
            return desk.service.failure(exchange, error)
        except (OtpError, StorageError) as error:
            log.error("client request failed in the controller", message=exchange.name, reason=str(error))
            return desk.service.failure(exchange, error)

    def _send(self, connection: Any, reply: Reply) -> None:
        """To the client, or to the controller that has forwarded its request. Raises OSError."""
        if isinstance(connection, ForwardedConnection):
            connection.send(reply)
        else:
            send_all(connection, reply, self._patience_s())

    def _send_quietly(self, connection: Any, data: Reply) -> None:
        try:
            self._send(connection, data)
        except OSError as error:
            log.debug("client disconnected", reason=str(error))

    def _patience_s(self) -> float:
        """How long a client may take to read its reply (MessageTimeout)."""
        return float(self.system.env.config.message_timeout)

    def format_status(self, state: State) -> Any:
        return {"served": state.desk.served, "spare": state.spare}
