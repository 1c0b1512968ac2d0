"""The connection handler actor, which serves one connection at a time once its request has arrived.

Infos: SERVE from the listener (take the next connection); Response or ResponseDown from a manager.
Effects: answers reads from the published state, and sends writes to the manager that owns them.
Errors: a client's error is counted and logged, and gets an error reply or a closed connection. A bug drops this
connection, and crashes the handler the first time (`FailureTracker`).

Handlers form a bounded pool. Spare handlers start while all others wait for commits, and exit when idle.
"""

import time
from collections.abc import Callable
from itertools import chain
from typing import Any

import msgspec
import structlog

from actors.accounting.session import accept_connection
from actors.tracer import TRACER, SpanBatch
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.names import CONSENSUS
from flurm.controller.rpc.acceptor import SERVE, Acceptor
from flurm.controller.rpc.dispatch import CALL_TIMEOUT_S, OLD_VERSION, RATE_LIMITED, NotLeaderError, RpcService
from flurm.controller.rpc.exchange import SENT, ReplyFrame, RequestRefusedError, RpcRequest
from flurm.controller.rpc.forwarding import ForwardedConnection
from flurm.controller.rpc.manager_calls import ManagerCall, ManagerCoroutine
from flurm.controller.rpc.sibling_auth import accept_sibling, is_sibling_handshake
from flurm.controller.tracing.spans import Span
from flurm.net.server.listener import IncomingRequest
from flurm.net.server.sockets import send_all, send_blocks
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
from flurm.util.threads import hand_off_dispatcher, set_blocking_hook
from protocol.chunked_body import ChunkedBody
from protocol.errors import DecodeError, UnknownVersionError
from protocol.persist import PersistTarget, detect_persist_target
from protocol.versions import unsupported_release

SPAN_BATCH_SIZE = 64
SPAN_FLUSH_DELAY_S = 0.5
"""A partial batch of spans is sent to the tracer after this much idle time."""
CONNECTIONS_PER_TURN = 4
"""The number of connections served before the mailbox is checked."""
SPARE_IDLE_TIMEOUT_S = 10.0

log = structlog.get_logger(__name__)


class HandlerContext(msgspec.Struct):
    """A connection handler's listener and request service, its request count and its buffered spans."""

    listener: Acceptor
    service: RpcService
    served: int = 0
    spans: list[Span] = msgspec.field(default_factory=list)
    """Spans of served requests that have not been sent to the tracer yet."""


class State(msgspec.Struct):
    """A connection handler's context and the client request that is waiting for a manager actor.

    `spare` marks an extra handler, which was started under load and exits when idle.
    """

    context: HandlerContext
    spare: bool
    work: ManagerCoroutine[None] | None = None
    """The suspended request generator.

    It refers to the context but not to this state, so it is freed, and closes its connection, when the handler is
    killed.
    """
    pending_call: ManagerCall | None = None
    """The manager call that `work` is waiting for. It is also the tag of that call."""
    deadline_s: float = 0.0


class ConnectionHandler(GenServer[ControllerEnvironment]):
    """An actor that takes client connections from the listener and serves their requests."""

    vsn = 2
    dispatched = True

    def init(self, args: dict[str, Any]) -> Ok:
        """Start taking client connections. With `args["spare"]`, this handler exits when it is idle."""
        state = State(HandlerContext(self.system.env.listener, self.system.env.service), spare=bool(args.get("spare")))
        if state.spare:
            state.context.service.pool.register_spare(self.pid)
        self.info(self.pid, SERVE)
        return Ok(state)

    def handle_info(self, message: Any, state: State) -> NoReply | Stop:
        """Resume the request that waits for a manager actor, then serve a few more ready connections.

        An idle timeout sends the buffered trace spans or, if there are none, stops a spare handler.
        """
        if state.work is not None:
            self._handle_manager_response(message, state.work, state)
        elif isinstance(message, Timeout) and state.context.spans:
            self._flush_spans(state.context)
        elif isinstance(message, Timeout) and state.spare:
            return Stop("normal", state)
        for _ in range(CONNECTIONS_PER_TURN):
            if state.work is not None:
                return NoReply(state, timeout_s=state.deadline_s - self.monotonic_s())
            if (arrival := self._next_connection(state)) is None:
                return NoReply(
                    state,
                    timeout_s=SPAN_FLUSH_DELAY_S
                    if state.context.spans
                    else SPARE_IDLE_TIMEOUT_S
                    if state.spare
                    else None,
                )
            state.work = work = self._serve_guarded(arrival, state.context)
            self._advance_request(work.send, None, state)
        self.info(self.pid, SERVE)
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """Unregister from the listener and abort the client request in progress, if any."""
        state.context.listener.remove_handler(self._process)
        if state.work is not None:
            state.work.close()
            if isinstance(reason, Crash):
                self._record_lost_reply(state.context.service)

    def _record_lost_reply(self, service: RpcService) -> None:
        """Record a crash during a pending write, and transfer leadership if such crashes persist.

        The crashes may be too infrequent for the supervisor to give up, even though no write is ever acknowledged.
        """
        published = self.system.env.published
        can_transfer = published.is_active_leader and len(published.members.voters) > 1
        if service.reply_health.record_failure(self.monotonic_s()) and can_transfer:
            log.error("write requests keep timing out on this controller; transferring leadership")
            self.send_request(CONSENSUS, TransferLeadership(), "transfer leadership")

    def _next_connection(self, state: State) -> IncomingRequest | None:
        """Take the next ready connection. Return None if there is none or the handler must exit."""
        return None if self.told_to_exit() else state.context.listener.take(self._process)

    def _handle_manager_response(self, message: Any, work: ManagerCoroutine[None], state: State) -> None:
        """Resume the client request `work` if `message` ends its call to a manager actor.

        The message is then the call's reply, failure or timeout. Other messages are ignored.
        """
        assert state.pending_call is not None
        if isinstance(message, Timeout):
            self._advance_request(work.throw, CallTimeout(state.pending_call.manager, CALL_TIMEOUT_S), state)
        elif isinstance(message, Response) and message.tag is state.pending_call:
            self._advance_request(work.send, message.value, state)
            state.context.service.reply_health.record_success()
        elif isinstance(message, ResponseDown) and message.tag is state.pending_call:
            self._advance_request(work.throw, self._call_error(state.pending_call.manager, message.reason), state)

    def _call_error(self, manager: str, reason: Any) -> OtpError:
        """Return the exception that a synchronous call to the actor `manager` would raise for `reason`.

        `reason` comes from the ResponseDown message of a failed asynchronous call.
        """
        if reason == "overloaded":
            return Overloaded(manager, getattr(self.system.find(manager), "mailbox", 0))
        return NoProcess(manager) if reason == "noproc" else ProcessDown(manager, reason)

    def _advance_request(self, step: Callable[[Any], ManagerCall], value: Any, state: State) -> None:
        """Run a client request's generator until it ends or yields a call to an actor, and send that call.

        `step` is the generator's `send` or `throw` method, and `value` is its argument.
        """
        set_blocking_hook(lambda: state.context.service.pool.blocking(self.system))
        try:
            state.pending_call = call = step(value)
        except StopIteration:
            state.work = state.pending_call = None
        else:
            state.deadline_s = self.monotonic_s() + CALL_TIMEOUT_S
            self.send_request(call.manager, call.request, call)
        finally:
            set_blocking_hook(None)

    def _serve_guarded(self, arrival: IncomingRequest, context: HandlerContext) -> ManagerCoroutine[None]:
        """Serve a connection under the failure tracker, so that a recurring bug crashes only one handler."""
        with self.system.env.failures.guard("handling client requests"):
            yield from self._serve(arrival, context)

    def _serve(self, arrival: IncomingRequest, context: HandlerContext) -> ManagerCoroutine[None]:
        """Serve one connection's request, yielding each manager call that it needs.

        Federation and accounting connections are handed to their own actors. A request that is not admitted yet is
        queued with its connection open.
        """
        started_s = time.monotonic()
        connection, exchange, is_queued = arrival.connection, arrival.rpc_request, False
        try:
            if is_sibling_handshake(arrival.data):
                hand_off_dispatcher()
                accept_sibling(arrival, self.system)
                return
            if (form := self._accounting_connection_form(arrival)) is not None:
                hand_off_dispatcher()
                accept_connection(arrival, form, self.system)
                return
            if exchange is None:
                exchange = context.service.decode_request(arrival.data, arrival.peer, arrival.forwarded)
                exchange.connection = connection
                if is_queued := not context.service.admit(arrival, exchange):
                    context.listener.set_queued(context.service.shares.queued.total)
                    return
            has_waited = arrival.rpc_request is not None or context.service.may_be_outdated(exchange)
            if arrival.forwarded is None and has_waited and has_hung_up(connection):
                raise RequestRefusedError(
                    "given_up", f"the client disconnected while its {exchange.name} request was queued"
                )
            reply = yield from self._build_reply(exchange, context)
            self.ensure_alive()
            if reply is not None and reply is not SENT:
                self._send(connection, reply)
            self._record_request(exchange, time.monotonic() - started_s, context)
        except DecodeError as error:
            self._report_undecodable(arrival, error, context)
        except RequestRefusedError as refusal:
            self._refuse(arrival, refusal, context)
        except NotLeaderError as not_leader:
            if isinstance(connection, ForwardedConnection):
                connection.refuse(not_leader.maybe_executed)
        except OSError as error:
            log.debug("client disconnected", peer=arrival.peer[0], reason=str(error))
        finally:
            if not is_queued:
                self._finish(arrival, exchange, context)

    def _report_undecodable(self, arrival: IncomingRequest, error: DecodeError, context: HandlerContext) -> None:
        """Count and log a request that cannot be decoded."""
        context.service.count_refusal("undecodable")
        if isinstance(error, UnknownVersionError) and unsupported_release(error.version):
            context.service.unsupported_clients.record(error.version, arrival.peer[0])
        else:
            log.warning("controller cannot decode request from a client", peer=arrival.peer[0], reason=str(error))

    def _refuse(self, arrival: IncomingRequest, refusal: RequestRefusedError, context: HandlerContext) -> None:
        """Count and log a refused request, and send its error reply if it has one."""
        context.service.count_refusal(refusal.kind)
        if refusal.kind not in (RATE_LIMITED, OLD_VERSION):  # These have their own rate-limited log lines.
            log.warning(
                "client request refused by the controller",
                peer=arrival.peer[0],
                kind=refusal.kind,
                reason=refusal.detail,
            )
        if refusal.reply is not None:
            self._send_quietly(arrival.connection, refusal.reply)

    def _finish(self, arrival: IncomingRequest, exchange: RpcRequest | None, context: HandlerContext) -> None:
        """Close a served connection, and let a queued request take its place among the admitted ones."""
        if exchange is not None and exchange.holds_share and (granted := context.service.shares.leave(exchange)):
            context.listener.enqueue(granted)
            context.listener.set_queued(context.service.shares.queued.total)
        context.served += 1
        context.listener.release(arrival)
        arrival.connection.close()

    def _accounting_connection_form(self, arrival: IncomingRequest) -> PersistTarget | None:
        """Return the type of persistent accounting connection that a frame opens, or None for other frames."""
        form, backend = detect_persist_target(arrival.data), self.system.env.accounts
        return (
            form
            if form is PersistTarget.ACCOUNTING or (backend is not None and form is backend.connection_type)
            else None
        )

    def _record_request(self, exchange: RpcRequest, duration_s: float, context: HandlerContext) -> None:
        """Add a served request to the RPC statistics and buffer its trace span."""
        context.service.count_request(exchange, duration_s)
        attributes: dict[str, str | int] = {"uid": exchange.identity.uid, "peer": exchange.peer[0]}
        if exchange.job_id:
            attributes["job"] = exchange.job_id
        context.spans.append(Span(exchange.name, time.time() - duration_s, int(duration_s * 1e6), attributes))
        if len(context.spans) >= SPAN_BATCH_SIZE:
            self._flush_spans(context)

    def _flush_spans(self, context: HandlerContext) -> None:
        """Send the buffered trace spans of served requests to the tracer actor."""
        if context.spans:
            self.cast(TRACER, SpanBatch(tuple(context.spans)))
            context.spans.clear()

    def _build_reply(self, exchange: RpcRequest, context: HandlerContext) -> ManagerCoroutine[ReplyFrame | None]:
        """Handle a client's RPC and return the encoded reply, if it has one.

        A dead or overloaded manager actor, or a full disk, gives an error reply instead of a crash.
        """
        try:
            return (yield from context.service.handle_request(exchange, self.system))
        except Overloaded as error:
            context.service.count_refusal("overloaded")
            log.warning(
                "client request refused by the controller", peer=exchange.peer[0], kind="overloaded", reason=str(error)
            )
            return context.service.error_reply(exchange, error)
        except (OtpError, StorageError) as error:
            log.error("client request failed in the controller", message=exchange.name, reason=str(error))
            return context.service.error_reply(exchange, error)

    def _send(self, connection: Any, reply: ReplyFrame) -> None:
        """Send a reply to the client, or to the controller that forwarded the request. Raises OSError."""
        head, body = reply
        if isinstance(connection, ForwardedConnection):
            connection.send(reply)
        elif isinstance(body, ChunkedBody):
            send_blocks(connection, chain((head,), body.blocks()), self._send_timeout_s())
        else:
            send_all(connection, (head, body), self._send_timeout_s())

    def _send_quietly(self, connection: Any, data: ReplyFrame) -> None:
        """Send a reply, tolerating a client that has disconnected."""
        try:
            self._send(connection, data)
        except OSError as error:
            log.debug("client disconnected", reason=str(error))

    def _send_timeout_s(self) -> float:
        """Return how long a client may take to read its reply (MessageTimeout)."""
        return float(self.system.env.config.message_timeout)

    def format_status(self, state: State) -> Any:
        """Return the number of connections served, and whether this handler exits when idle."""
        return {"served": state.context.served, "spare": state.spare}
