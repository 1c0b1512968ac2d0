"""Session: one persistent connection, of sacct, sacctmgr, sreport or a controller, from its opening to its close.

Infos    READ, to itself
Effects  those of its requests (`flurm.accounting.requests`)
Errors   what the client does wrong is answered, or he is hung up on; a bug costs this connection

Whoever has a credential of the cluster may have one, and so many at a time.
"""

from __future__ import annotations

import contextlib
import errno
import socket
import time
from typing import Any

import msgspec
import structlog

from actors.accounting.environment import AccountingEnvironment
from actors.net.listener import Arrival
from actors.net.sockets import send_all
from flurm.accounting.desk import Desk
from flurm.accounting.keeper import Keeper
from flurm.bridge.configure import slurm_user_id
from flurm.bridge.readable import make_readable
from flurm.core.records.case import lowered
from flurm.keepalive import keep_alive
from flurm.net.persistent import TurnedDown
from flurm.otp import GenServer, NoReply, Ok, OtpError, Stop, SystemPort
from protocol.auth import CredentialError
from protocol.auth.authority import AccessDenied
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError, EncodeError
from protocol.messages import ReturnCode
from protocol.persist import Closing, Form, Opening, PersistServer, Request, State

__all__ = ["Session", "admit"]

SESSIONS = "flurm_accounting_sessions"
READ = "read"
WAIT_S = 0.5
SEND_S = 300.0
MOST, MOST_OF_ONE = 512, 128
"""Sessions of all ordinary users, and of one."""
MOST_REQUEST, MOST_OF_DAEMONS = 4 << 20, 256 << 20

log = structlog.get_logger(__name__)


class Conversation(msgspec.Struct):
    """The state of a session."""

    connection: socket.socket
    server: PersistServer
    desk: Desk


def admit(arrival: Arrival, form: Form, system: SystemPort[Any]) -> None:
    """Answer an opening; who is let in has a session with a socket of its own. Raises OSError."""
    server = PersistServer(form, limit=MOST_REQUEST)
    try:
        desk, answer = _opened(server, arrival, system.env)
    except TurnedDown as refusal:
        log.warning("accounting connection refused", peer=arrival.peer[0], reason=str(refusal))
        send_all(arrival.connection, [server.refuse(refusal.number, str(refusal))], WAIT_S)
        return
    send_all(arrival.connection, [answer], WAIT_S)
    with contextlib.suppress(OtpError):
        system.start_child(SESSIONS, {"conversation": Conversation(arrival.connection, server, desk)})


def _opened(server: PersistServer, arrival: Arrival, env: AccountingEnvironment) -> tuple[Desk, bytes]:
    try:
        server.receive_data(len(arrival.data).to_bytes(4) + arrival.data)
        opening = server.next_event()
        assert isinstance(opening, Opening)
        if opening.version is None:
            raise TurnedDown(Errno.SLURM_PROTOCOL_VERSION_ERROR)
        uid = env.authority.identify(opening.frame, time.time(), arrival.peer[0]).uid
    except DecodeError as error:
        raise TurnedDown(errno.EINVAL, f"Invalid request to open an accounting connection: {error}") from error
    except AccessDenied as error:
        raise TurnedDown(Errno.ESLURM_ACCESS_DENIED) from error
    except CredentialError as error:
        raise TurnedDown(Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR) from error
    if env.accounts is None or server.form is not env.accounts.form:
        raise TurnedDown(
            Errno.ESLURM_NOT_SUPPORTED, "This controller does not store accounting data; check AccountingStorageType"
        )
    if uid in (0, slurm_user_id(env.accounts.config)):
        server.limit = MOST_OF_DAEMONS
    else:
        _check_room(env.accounts, uid)
    env.accounts.has_let_in(arrival.data[2:])
    make_readable(opening.init)
    cluster, (host, port, *_) = lowered(opening.init.cluster_name or ""), arrival.connection.getsockname()
    desk = Desk(env.accounts, uid, opening.version, cluster, arrival.peer[0], (host.removeprefix("::ffff:"), port))
    return desk, server.accept(opening.version)


def _check_room(keeper: Keeper, uid: int) -> None:
    uids = list(keeper.clients.copy().values())
    if keeper.form is Form.CONTROLLER:
        raise TurnedDown(Errno.ESLURM_ACCESS_DENIED)
    if len(uids) >= MOST or uids.count(uid) >= MOST_OF_ONE:
        raise TurnedDown(
            errno.EAGAIN, f"Too many connections to accounting: {uids.count(uid)} of {len(uids)} are yours"
        )


class Session(GenServer[AccountingEnvironment]):
    """Answers until the client hangs up."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        state: Conversation = args["conversation"]
        state.connection = state.connection.dup()
        keep_alive(state.connection)
        state.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        state.desk.keeper.clients[state.desk] = state.desk.uid
        self.info(self.pid, READ)
        return Ok(state)

    def handle_info(self, message: Any, state: Conversation) -> NoReply | Stop:
        if message != READ:
            return NoReply(state)
        try:
            self._read(state)
        except (OSError, DecodeError) as error:
            log.debug("accounting client disconnected", peer=state.desk.peer, reason=str(error))
            state.desk.is_over = True
        if state.desk.is_over or not self.system.is_alive(self.pid):
            self.terminate("normal", state)  # for one that was killed nobody else does
            return Stop("normal", state)
        self.info(self.pid, READ)
        return NoReply(state)

    def _read(self, state: Conversation) -> None:
        state.connection.settimeout(WAIT_S)
        try:
            data = state.connection.recv(1 << 18)
        except TimeoutError:
            return
        state.server.receive_data(data)
        state.desk.is_over |= not data
        state.connection.settimeout(SEND_S)
        while not state.desk.is_over and (answer := _next_answer(state)):
            state.connection.sendall(answer)

    def terminate(self, reason: Any, state: Conversation) -> None:
        state.desk.is_over = True
        state.desk.keeper.clients.pop(state.desk, None)
        state.connection.close()

    def format_status(self, state: Conversation) -> Any:
        return {"uid": state.desk.uid, "peer": state.desk.peer, "cluster": state.desk.cluster}


def _next_answer(state: Conversation) -> bytes | None:
    try:
        event = state.server.next_event()
        state.desk.is_over |= isinstance(event, Closing)
        return state.server.answer(*_answer(event, state.desk)) if isinstance(event, Request) else None
    except (DecodeError, EncodeError, OSError, OverflowError, ValueError) as error:
        if state.server.state is not State.OPEN:
            raise
        log.warning("accounting request refused", uid=state.desk.uid, reason=repr(error))
        return state.server.reply(errno.EINVAL, f"The accounting request cannot be processed: {error}")


def _answer(request: Request, desk: Desk) -> tuple[int, Any]:
    keeper, began_s = desk.keeper, time.monotonic()
    if keeper.form is Form.CONTROLLER:
        keeper.hear_of_changes()
        return MessageType.RESPONSE_SLURM_RC, ReturnCode()
    from flurm.accounting.requests import answer  # with it comes SQLAlchemy

    if request.record is not None:
        make_readable(request.record)
    answered = answer(request.number, request.record, desk)
    keeper.requests[request.number, desk.uid] += 1
    keeper.requests_us[request.number, desk.uid] += int((time.monotonic() - began_s) * 1e6)
    return answered
