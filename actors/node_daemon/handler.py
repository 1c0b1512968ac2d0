"""Request handler: one request at a time, from its complete frame to its answer. Several share one listener.

Infos    SERVE, to itself: take the next request and serve it
Effects  see requests.py; replies go out in this thread, unless they have to wait for further nodes or a slow reader
Errors   what a peer does wrong is answered as slurmd does: an unsupported version is closed, what cannot be
         authenticated or decoded gets an error number; a bug crashes this handler and costs this one request
"""

from __future__ import annotations

from typing import Any

import msgspec
import structlog

from actors.net.listener import Arrival, Listener
from actors.node_daemon import messages as m
from actors.node_daemon.client import Client
from actors.node_daemon.environment import NodeEnvironment, NodeSystem
from actors.node_daemon.exchange import Exchange, Later, Response, code
from actors.node_daemon.forward import FanOut, addresses_of
from actors.node_daemon.reading import record_in
from actors.node_daemon.registrar import REGISTER
from actors.node_daemon.requests import SERVED, answer, refused
from actors.node_daemon.rights import Who
from flurm.otp import GenServer, NoReply, Ok, OtpError
from protocol.auth import Authority, CredentialError
from protocol.codec import message_name
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.frame import Frame, decode_frame
from protocol.versions import is_supported

SERVE = "serve"
WAIT_S = 0.5

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """What this handler works with, and how many requests it has served."""

    listener: Listener
    authority: Authority
    served: int = 0


class Handler(GenServer[NodeEnvironment]):
    """Serves requests until it is told to stop."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        env = self.system.env
        self.info(self.pid, SERVE)
        return Ok(State(env.listener, env.authority))

    def handle_info(self, message: Any, state: State) -> NoReply:
        if message == SERVE:
            arrival = state.listener.next(WAIT_S)
            if arrival is not None:
                self._serve(arrival, state)
            self.info(self.pid, SERVE)
        return NoReply(state)

    def format_status(self, state: State) -> Any:
        return {"served": state.served}

    def _serve(self, arrival: Arrival, state: State) -> None:
        client = Client(arrival, state.listener, state.authority, self.system.env.lingering)
        try:
            frame = decode_frame(arrival.data, is_request=True)
            if is_supported(frame.version):
                self._reply(client, frame, state)
            else:
                self._introduce(client, frame)
        except DecodeError as error:
            log.warning("node daemon cannot decode request", peer=arrival.peer[0], reason=str(error))
        except OSError as error:
            log.debug("client disconnected", peer=arrival.peer[0], reason=str(error))
        finally:
            state.served += 1
            client.leave()

    def _reply(self, client: Client, frame: Frame, state: State) -> None:
        """Refuse a request or serve it. One that is refused is handed on to nobody."""
        try:
            identity = client.identify(frame)
            record = record_in(frame)
            log.debug("request received by the node daemon", message=message_name(frame.msg_type), uid=identity.uid)
            exchange = Exchange(frame, identity, record, client.connection, client.peer[0])
            response = refused(exchange, self.system)
            if response is None:
                self._reply_leaving_room(client, exchange, state)
                return
        except (CredentialError, DecodeError, OtpError) as error:
            response = _failure(frame, error)
        self.ensure_alive()
        client.reply(frame, response)

    def _reply_leaving_room(self, client: Client, exchange: Exchange, state: State) -> None:
        """A node whose spool is slow still answers pings: an order that would take the last handler has a thread."""
        env = self.system.env
        if not SERVED[exchange.frame.msg_type].is_order:
            self._reply_to_allowed(client, exchange, state)
        elif env.for_orders.acquire(blocking=False):
            try:
                self._reply_to_allowed(client, exchange, state)
            finally:
                env.for_orders.release()
        else:
            if not (exchange.frame.forward and exchange.frame.forward.nodes):
                client.lingering = env.ordering
            self._reply_to_allowed(client, exchange, state, aside=True)

    def _reply_to_allowed(self, client: Client, exchange: Exchange, state: State, *, aside: bool = False) -> None:
        """Serve a request here, or leave that to a thread where it lasts, or further nodes have to be waited for."""
        frame, system = exchange.frame, self.system
        if SERVED[frame.msg_type].who is Who.HOLDER:
            client.lingering = system.env.launching
        fan_out = self._fan_out(client, frame, state) if frame.forward is not None and frame.forward.nodes else None
        lasts = SERVED[frame.msg_type].lasts
        if (fan_out or lasts or aside) and client.linger(lambda: _reply_with_others(client, exchange, fan_out, system)):
            return
        response = code(Errno.ESLURMD_TOO_MANY_RPCS) if lasts else _answer(exchange, system)
        if isinstance(response, Later):
            later = response
            if client.linger(lambda: client.reply(frame, later.wait())):
                return
            response = later.at_once()
        self.ensure_alive()
        client.reply(frame, response, fan_out.refuse() if fan_out else [])

    def _fan_out(self, client: Client, frame: Frame, state: State) -> FanOut:
        settings = self.system.env.settings
        connections = client.lingering.connections_for(client.identity.uid)
        addresses = addresses_of(frame, settings, state.authority)
        return FanOut(frame, client.peer, settings, addresses, connections, client.identity.uid)

    def _introduce(self, client: Client, frame: Frame) -> None:
        """A controller that does not know us yet asks in the oldest version it has: register, then it knows."""
        log.info(
            "request uses an unsupported Slurm protocol version; registering with the controller again",
            version=hex(frame.version),
        )
        try:
            identity = client.identify(frame)
        except CredentialError:
            return
        if identity.uid in self.system.env.settings.trusted_uids:
            self.cast(m.REGISTRAR, REGISTER)


def _reply_with_others(client: Client, exchange: Exchange, fan_out: FanOut | None, system: NodeSystem) -> None:
    """Have further nodes, if any, work on their answers, make our own meanwhile, and send all of them."""
    if fan_out:
        fan_out.start()
        exchange.further = fan_out
    response = _answer(exchange, system)
    if isinstance(response, Later):
        response = response.wait()
    client.reply(exchange.frame, response, fan_out.collect() if fan_out else [])


def _answer(exchange: Exchange, system: NodeSystem) -> Response | Later | None:
    try:
        return answer(exchange, system)
    except (CredentialError, DecodeError, OtpError) as error:
        return _failure(exchange.frame, error)


def _failure(frame: Frame, error: Exception) -> Response:
    """What to answer where a request cannot be read or believed, or where our own process for it is not there."""
    name = message_name(frame.msg_type)
    if isinstance(error, OtpError):
        log.error("request failed in the node daemon", message=name, reason=str(error))
        return code(Errno.SLURM_COMMUNICATIONS_SEND_ERROR)
    log.warning("request refused by the node daemon", message=name, reason=str(error))
    return code(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
