"""Serves one persistent accounting connection from sacct, sacctmgr, sreport or a controller.

Infos    READ from itself
Effects  those of the client's requests (`flurm.accounting.requests`)
Errors   a client error gets an error reply or a disconnect; a bug ends only this connection

Any client with a valid cluster credential may open sessions, up to a limit.
"""

import contextlib
import errno
import socket
import time
from functools import partial
from typing import Any

import msgspec
import structlog

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.session import ClientSession, is_session_limit_reached
from flurm.bridge import host_ids
from flurm.bridge.configure import slurm_user_id
from flurm.controller.accounting.environment import AccountingEnvironment
from flurm.core.records.name_case import ascii_lower
from flurm.net.persistent import PersistentRpcError
from flurm.net.server.listener import IncomingRequest
from flurm.net.server.sockets import send_all
from flurm.otp import GenServer, NoReply, Ok, OtpError, Stop, SystemPort
from flurm.portable.sockets import has_hung_up
from flurm.slurm.sanitize import sanitize_record
from flurm.util.keepalive import enable_keepalive
from flurm.util.supervised_threads import call_if_killed
from protocol.auth import CredentialError
from protocol.auth.authenticator import AccessDenied, UserNameConflict
from protocol.codec import unpack_at
from protocol.constants import DbdMessageType, MessageType
from protocol.dbd_constants import PersistFlag
from protocol.errno import Errno
from protocol.errors import DecodeError, EncodeError
from protocol.messages import DbdJobs, ReturnCode
from protocol.persist import CloseReceived, InitReceived, PersistServer, PersistState, PersistTarget, RequestReceived

SESSIONS = "flurm_accounting_sessions"
READ = "read"
POLL_TIMEOUT_S = 0.5
SEND_TIMEOUT_S = 300.0
MAX_REQUEST_BYTES, MAX_DAEMON_REQUEST_BYTES = 4 << 20, 256 << 20

log = structlog.get_logger(__name__)


class SessionState(msgspec.Struct):
    """The socket, protocol state and client session of one accounting connection."""

    connection: socket.socket
    server: PersistServer
    session: ClientSession


def accept_connection(arrival: IncomingRequest, form: PersistTarget, system: SystemPort[Any]) -> None:
    """Authenticate a new persistent accounting connection, reply, and start a session actor for it.

    `form` is the kind of daemon that the client means to reach. Raises OSError.
    """
    server = PersistServer(form, limit=MAX_REQUEST_BYTES)
    try:
        session, reply = _authenticate(server, arrival, system.env)
    except PersistentRpcError as refusal:
        log.warning("accounting connection refused", peer=arrival.peer[0], reason=str(refusal))
        send_all(arrival.connection, [server.refuse(refusal.code, str(refusal))], POLL_TIMEOUT_S)
        return
    send_all(arrival.connection, [reply], POLL_TIMEOUT_S)
    with contextlib.suppress(OtpError):
        system.start_child(SESSIONS, {"state": SessionState(arrival.connection, server, session)})


def _authenticate(
    server: PersistServer, arrival: IncomingRequest, env: AccountingEnvironment
) -> tuple[ClientSession, bytes]:
    """Validate a request to open an accounting connection, and return the session and encoded reply.

    Raises PersistentRpcError if the connection is refused.
    """
    try:
        server.receive_data(len(arrival.data).to_bytes(4) + arrival.data)
        opening = server.next_event()
        assert isinstance(opening, InitReceived)
        if opening.version is None:
            raise PersistentRpcError(Errno.SLURM_PROTOCOL_VERSION_ERROR)
        identity = env.authority.identify(opening.frame, time.time(), arrival.peer[0])
    except DecodeError as error:
        raise PersistentRpcError(errno.EINVAL, f"Invalid request to open an accounting connection: {error}") from error
    except UserNameConflict as error:
        raise PersistentRpcError(Errno.ESLURM_ACCESS_DENIED, str(error)) from error
    except AccessDenied as error:
        raise PersistentRpcError(Errno.ESLURM_ACCESS_DENIED) from error
    except CredentialError as error:
        raise PersistentRpcError(Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR) from error
    if env.accounts is None or server.target is not env.accounts.connection_type:
        raise PersistentRpcError(
            Errno.ESLURM_NOT_SUPPORTED, "This controller does not store accounting data; check AccountingStorageType"
        )
    if (uid := identity.uid) in (0, slurm_user_id(env.accounts.config)):
        server.limit = MAX_DAEMON_REQUEST_BYTES
    else:
        _check_user_may_connect(env.accounts, uid)
    env.accounts.on_connection_accepted(arrival.data[2:])
    sanitize_record(opening.init)
    cluster, (host, port, *_) = ascii_lower(opening.init.cluster_name or ""), arrival.connection.getsockname()
    session = ClientSession(
        env.accounts, uid, opening.version, cluster, arrival.peer[0], (host.removeprefix("::ffff:"), port),
        identity.name, host_view=host_ids.view_of(identity),
    )  # fmt: skip
    # Without this flag, sacctmgr converts user names to lower case before it sends them.
    flags = PersistFlag.P_USER_CASE if env.accounts.config.preserve_case_user else 0
    return session, server.accept(opening.version, flags=flags)


def _check_user_may_connect(backend: AccountingBackend, uid: int) -> None:
    """Reject an ordinary user if a session limit is reached or the backend accepts only daemons."""
    uids = list(backend.clients.copy().values())
    if backend.connection_type is PersistTarget.CONTROLLER:
        raise PersistentRpcError(Errno.ESLURM_ACCESS_DENIED)
    if is_session_limit_reached(uids, uid):
        raise PersistentRpcError(
            errno.EAGAIN, f"Too many connections to accounting: {uids.count(uid)} of {len(uids)} are yours"
        )


class Session(GenServer[AccountingEnvironment]):
    """The actor that answers one client's accounting requests until it disconnects."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Take over the accounting connection in `args["state"]`, register its client and start reading."""
        state: SessionState = args["state"]
        state.connection = state.connection.dup()
        enable_keepalive(state.connection)
        state.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        state.session.has_disconnected = partial(_has_disconnected, state.connection)
        state.session.backend.clients[state.session] = state.session.uid
        call_if_killed(partial(_disconnect, state))
        self.info(self.pid, READ)
        return Ok(state)

    def handle_info(self, message: Any, state: SessionState) -> NoReply | Stop:
        """Serve the accounting client's available requests, then read again or stop if it disconnected."""
        if message != READ:
            return NoReply(state)
        try:
            self._read(state)
        except (OSError, DecodeError) as error:
            log.debug("accounting client disconnected", peer=state.session.peer, reason=str(error))
            state.session.is_closed = True
        if state.session.is_closed or not self.system.is_alive(self.pid):
            self.terminate("normal", state)  # the runtime does not do this for a killed actor
            return Stop("normal", state)
        self.info(self.pid, READ)
        return NoReply(state)

    def _read(self, state: SessionState) -> None:
        """Wait briefly for data from the accounting client and reply to every complete request."""
        state.connection.settimeout(POLL_TIMEOUT_S)
        try:
            data = state.connection.recv(1 << 18)
        except TimeoutError:
            return
        state.server.receive_data(data)
        state.session.is_closed |= not data
        state.connection.settimeout(SEND_TIMEOUT_S)
        while not state.session.is_closed and (reply := _next_reply(state)):
            state.connection.sendall(reply)

    def terminate(self, reason: Any, state: SessionState) -> None:
        """Unregister the client from the accounting backend and close its connection."""
        state.session.is_closed = True
        state.session.backend.clients.pop(state.session, None)
        state.connection.close()

    def format_status(self, state: SessionState) -> Any:
        """Return the accounting client's UID, address and cluster name."""
        return {"uid": state.session.uid, "peer": state.session.peer, "cluster": state.session.cluster}


def _disconnect(state: SessionState) -> None:
    """End a killed session. Its thread may still be reading, so the socket is not closed here."""
    state.session.backend.clients.pop(state.session, None)
    with contextlib.suppress(OSError):
        state.connection.shutdown(socket.SHUT_RDWR)


def _has_disconnected(connection: socket.socket) -> bool:
    """Return whether either side has closed an accounting connection. A query's thread can outlive its session."""
    try:
        return has_hung_up(connection)
    except ValueError:  # The socket is closed.
        return True


def _next_reply(state: SessionState) -> bytes | None:
    """Handle the next buffered accounting request and return the encoded reply, or None if none waits."""
    try:
        event = state.server.next_event()
        state.session.is_closed |= isinstance(event, CloseReceived)
        return state.server.respond(*_dispatch(event, state.session)) if isinstance(event, RequestReceived) else None
    except (DecodeError, EncodeError, OSError, OverflowError, ValueError) as error:
        if state.server.state is not PersistState.OPEN:
            raise
        log.warning("accounting request refused", uid=state.session.uid, reason=repr(error))
        return state.server.reply_rc(errno.EINVAL, f"The accounting request cannot be processed: {error}")


def _dispatch(request: RequestReceived, session: ClientSession) -> tuple[int, Any]:
    """Handle an accounting request, update the RPC statistics and return the reply's type and body."""
    backend, started_s = session.backend, time.monotonic()
    if backend.connection_type is PersistTarget.CONTROLLER:
        backend.on_registry_changed(getattr(request.record, "update_list", ()))
        return MessageType.RESPONSE_SLURM_RC, ReturnCode()
    from flurm.accounting.requests import handle_request  # imports SQLAlchemy

    if request.record is not None:
        sanitize_record(request.record)
    reply_type, reply = handle_request(request.number, host_ids.to_cluster(request.record, session.host_view), session)
    if session.host_view.differs and reply_type == DbdMessageType.DBD_GOT_JOBS and isinstance(reply, bytes | bytearray):
        reply = unpack_at(DbdJobs, bytes(reply), 0, session.version)[0]
    backend.request_counts[request.number, session.uid] += 1
    backend.request_times_us[request.number, session.uid] += int((time.monotonic() - started_s) * 1e6)
    return reply_type, host_ids.to_host(reply, session.host_view)
