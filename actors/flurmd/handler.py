"""flurmd's request handler actor, which serves one request at a time. Several share one listener.

Infos    SERVE, from itself: take the next request and serve it
Effects  see requests.py; replies are sent from this thread unless they wait for other nodes or a slow reader
Errors   as in slurmd, an unsupported version closes the connection, and a request that fails authentication or
         decoding gets an error code; a bug crashes this handler and loses only the current request
"""

from typing import Any

import msgspec
import structlog

from flurm.net.server.listener import IncomingRequest, Listener
from flurm.node.daemon import messages as m
from flurm.node.daemon.authorization import RpcAccess
from flurm.node.daemon.client_connection import ClientConnection
from flurm.node.daemon.decode import decode_request
from flurm.node.daemon.environment import NodeEnvironment, NodeSystem
from flurm.node.daemon.forward import FanOut, forward_addresses
from flurm.node.daemon.requests import ROUTES, authorize_request, serve_request
from flurm.node.daemon.rpc_exchange import DeferredResponse, Response, RpcExchange, rc_response
from flurm.otp import GenServer, NoReply, Ok, OtpError
from protocol.auth import Authenticator, CredentialError
from protocol.auth.authenticator import UserNameConflict
from protocol.codec import message_name
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.frame import Frame, decode_frame
from protocol.messages.replies import ReturnCodeText
from protocol.versions import is_supported

SERVE = "serve"
WAIT_S = 0.5

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """A flurmd request handler's listener, authenticator and count of served requests."""

    listener: Listener
    authority: Authenticator
    served: int = 0


class Handler(GenServer[NodeEnvironment]):
    """An actor that takes requests from flurmd's listener and serves them one at a time."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start taking requests from the node daemon's listener."""
        env = self.system.env
        self.info(self.pid, SERVE)
        return Ok(State(env.listener, env.authority))

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Wait briefly for a request to the node daemon, serve it, and queue the next wait."""
        if message == SERVE:
            arrival = state.listener.next(WAIT_S)
            if arrival is not None:
                self._serve(arrival, state)
            self.info(self.pid, SERVE)
        return NoReply(state)

    def format_status(self, state: State) -> Any:
        """Return the number of requests that this handler has served."""
        return {"served": state.served}

    def _serve(self, arrival: IncomingRequest, state: State) -> None:
        """Decode and answer one request, then release its connection."""
        client = ClientConnection(arrival, state.listener, state.authority, self.system.env.slow_requests)
        try:
            frame = decode_frame(arrival.data, is_request=True)
            if is_supported(frame.version):
                self._handle_request(client, frame, state)
            else:
                self._handle_unsupported_version(client, frame)
        except DecodeError as error:
            log.warning("node daemon cannot decode request", peer=arrival.peer[0], reason=str(error))
        except OSError as error:
            log.debug("client disconnected", peer=arrival.peer[0], reason=str(error))
        finally:
            state.served += 1
            client.release()

    def _handle_request(self, client: ClientConnection, frame: Frame, state: State) -> None:
        """Authenticate, decode and authorize a request, then serve it. A refused request is not forwarded."""
        try:
            identity = client.authenticate(frame)
            record = decode_request(frame)
            log.debug("request received by the node daemon", message=message_name(frame.msg_type), uid=identity.uid)
            exchange = RpcExchange(frame, identity, record, client.connection, client.peer[0])
            response = authorize_request(exchange, self.system)
            if response is None:
                self._dispatch(client, exchange, state)
                return
        except (CredentialError, DecodeError, OtpError) as error:
            response = _error_response(frame, error)
        self.ensure_alive()
        client.reply(frame, response)

    def _dispatch(self, client: ClientConnection, exchange: RpcExchange, state: State) -> None:
        """Serve a request, in a background thread if it is a launch or termination that would take the last handler.

        This keeps a node with a slow spool responsive to pings.
        """
        env = self.system.env
        if not ROUTES[exchange.frame.msg_type].uses_spool:
            self._serve_authorized(client, exchange, state)
        elif env.job_request_slots.acquire(blocking=False):
            try:
                self._serve_authorized(client, exchange, state)
            finally:
                env.job_request_slots.release()
        else:
            if not (exchange.frame.forward and exchange.frame.forward.nodes):
                client.slow_pool = env.job_requests
            self._serve_authorized(client, exchange, state, in_background=True)

    def _serve_authorized(
        self, client: ClientConnection, exchange: RpcExchange, state: State, *, in_background: bool = False
    ) -> None:
        """Serve a request in this thread, or in a background thread if it is slow or must be forwarded."""
        frame, system = exchange.frame, self.system
        if ROUTES[frame.msg_type].access is RpcAccess.CREDENTIAL_HOLDER:
            client.slow_pool = system.env.srun_launches
        fan_out = (
            self._make_fan_out(client, frame, state) if frame.forward is not None and frame.forward.nodes else None
        )
        is_slow = ROUTES[frame.msg_type].is_slow
        if (fan_out or is_slow or in_background) and client.run_in_background(
            lambda: _serve_and_forward(client, exchange, fan_out, system)
        ):
            return
        response = rc_response(Errno.ESLURMD_TOO_MANY_RPCS) if is_slow else _serve_or_error(exchange, system)
        if isinstance(response, DeferredResponse):
            deferred = response
            if deferred.is_waiting:
                client.slow_pool = system.env.waiting_requests
            if client.run_in_background(lambda: client.reply(frame, deferred.wait())):
                return
            response = deferred.fallback()
        self.ensure_alive()
        client.reply(frame, response, fan_out.busy_replies() if fan_out else [])

    def _make_fan_out(self, client: ClientConnection, frame: Frame, state: State) -> FanOut:
        """Prepare, but do not start, the forwarding of a request to the nodes listed in its header."""
        settings = self.system.env.settings
        connections = client.slow_pool.connections_for(client.identity.uid)
        addresses = forward_addresses(frame, settings, state.authority)
        return FanOut(frame, client.peer, settings, addresses, connections, client.identity.uid)

    def _handle_unsupported_version(self, client: ClientConnection, frame: Frame) -> None:
        """Register this node again if a trusted sender used an unsupported Slurm protocol version.

        A controller uses its oldest version for a node that has not registered with it.
        """
        log.info(
            "request uses an unsupported Slurm protocol version; registering with the controller again",
            version=hex(frame.version),
        )
        try:
            identity = client.authenticate(frame)
        except CredentialError:
            return
        if identity.uid in self.system.env.settings.trusted_uids:
            self.cast(m.REGISTRAR, m.REGISTER)


def _serve_and_forward(
    client: ClientConnection, exchange: RpcExchange, fan_out: FanOut | None, system: NodeSystem
) -> None:
    """Forward a request to other nodes if needed, serve it meanwhile, and send all replies together."""
    if fan_out:
        fan_out.start()
        exchange.fan_out = fan_out
    response = _serve_or_error(exchange, system)
    if isinstance(response, DeferredResponse):
        response = response.wait()
    client.reply(exchange.frame, response, fan_out.collect() if fan_out else [])


def _serve_or_error(exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse | None:
    """Serve a request, converting credential, decoding and actor errors into an error response."""
    try:
        return serve_request(exchange, system)
    except (CredentialError, DecodeError, OtpError) as error:
        return _error_response(exchange.frame, error)


def _error_response(frame: Frame, error: Exception) -> Response:
    """Log and return the response for an undecodable or unauthenticated request, or an unavailable actor."""
    name = message_name(frame.msg_type)
    if isinstance(error, OtpError):
        log.error("request failed in the node daemon", message=name, reason=str(error))
        return rc_response(Errno.SLURM_COMMUNICATIONS_SEND_ERROR)
    log.warning("request refused by the node daemon", message=name, reason=str(error))
    if isinstance(error, UserNameConflict):
        return Response(MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(Errno.ESLURMD_UID_NOT_FOUND, str(error)))
    return rc_response(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
