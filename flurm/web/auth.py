"""Authentication of HTTP users, and Slurm RPCs made on their behalf.

A user is identified by a signed token (`scontrol token`) or by peer credentials on the users' socket, or the
gateway has identified them. Each RPC is passed to the connection handlers like one forwarded by another controller.
It therefore gets the same permission checks, PrivateData filtering, leader forwarding, job_submit plugins and auditing
as an RPC over TCP. The HTTP layer does not duplicate those decisions.

    async def cancel(request):
        user = HttpUser.authenticate(system, request)
        await user.run_in_thread(lambda: user.ask(MessageType.REQUEST_KILL_JOB, ...))

A handler finishes before the HTTP response is written, so a slow client cannot block it.
"""

import errno
import hashlib
import queue
from collections.abc import Callable
from weakref import WeakValueDictionary

import anyio
import anyio.lowlevel
import anyio.to_thread
import msgspec
from starlette.requests import HTTPConnection

from flurm.client.extensions import ask
from flurm.config import Config
from flurm.controller.environment import ControllerSystem
from flurm.controller.gateway.messages import UiUser
from flurm.controller.rpc import forwarding
from flurm.controller.rpc.dispatch import CALL_TIMEOUT_S, RATE_LIMITED
from flurm.net.persistent import PersistentRpcError
from flurm.net.server.http_callers import ACCOUNT
from flurm.net.server.http_servers import GATEWAY_USER, PEER
from flurm.rest import NAME_HEADER, TOKEN_HEADER
from flurm.slurm.name_service import user_name
from flurm.util.user_names import FIRST_UID, RESERVED_UIDS
from flurm.web.limits import CallerLimiter
from flurm.web.rest_api.packed import PackedReply, decode_controller_reply
from protocol.auth import CredentialError, FrameSigner, Identity, NoCredential
from protocol.auth.jwt import token_times
from protocol.codec import encode_body
from protocol.constants import HeaderFlag, MessageType
from protocol.errno import Errno
from protocol.extensions import Logout
from protocol.frame import Frame, decode_frame_head, encode_frame
from protocol.schema import Record
from protocol.versions import NEWEST

__all__ = [
    "HTTPS_REQUIRED",
    "NAME_HEADER",
    "THIS_HOST",
    "TOKEN_HEADER",
    "HttpUser",
    "PersistentRpcError",
    "gateway_user",
    "is_missing_tls",
    "is_system_uid",
]

MAX_CONCURRENT_PER_USER = 4
"""A user's further requests wait without holding a thread."""
MAX_QUEUED_PER_USER = 64
BACKOFF_S = 1.0
THIS_HOST = ("127.0.0.1", 0)
HTTPS_REQUIRED = "this port requires HTTPS; use an https:// URL"
SYSTEM_UID_RANGES = (range(FIRST_UID), RESERVED_UIDS)
_LENGTH_BYTES = 4

_user_semaphores: anyio.lowlevel.RunVar[WeakValueDictionary[int, anyio.Semaphore]] = anyio.lowlevel.RunVar("turns")
_user_limiter: anyio.lowlevel.RunVar[CallerLimiter] = anyio.lowlevel.RunVar("user limiter")


class HttpUser:
    """An authenticated HTTP user on whose behalf RPCs can be made, and the client's address."""

    def __init__(self, system: ControllerSystem, identity: Identity, peer: tuple[str, int] = THIS_HOST) -> None:
        """Represent the already authenticated `identity`. `peer` is the HTTP client's (host, port)."""
        self.system = system
        self.uid, self.gid = identity.uid, identity.gid
        self.peer = peer
        self.is_remote = False
        """Whether the user has presented a laptop's credential, which does not allow administration."""
        self.form_key = ""
        """Identifies the web form for which the RPCs are made, so that any controller executes each of them once."""

    @classmethod
    def authenticate(cls, system: ControllerSystem, request: HTTPConnection, token: str | None = None) -> HttpUser:
        """Return the user who sent the HTTP request. Raises CredentialError.

        The first available credential is used: `token` (such as a cookie's), slurmrestd's token header, `Authorization:
        Bearer`, then the peer credentials of the REST API's Unix socket. Root and SlurmUser may act as another user
        through slurmrestd's user name header. On a connection from the gateway, none of these counts.
        """
        if (relayed := gateway_user(request)) is not None:
            user = cls(system, system.env.authority.check_access(relayed.caller.identity), relayed.peer)
            user.is_remote = relayed.caller.is_remote
        else:
            user = cls._verify_credential(system, request, token)
        if account := request.scope.get("state", {}).get(ACCOUNT):
            account.uid = user.uid
        return user

    @classmethod
    def _verify_credential(cls, system: ControllerSystem, request: HTTPConnection, token: str | None) -> HttpUser:
        if is_missing_tls(system.env.config, request):
            raise NoCredential(HTTPS_REQUIRED)
        authority, username = system.env.authority, _requested_user_name(request)
        scheme, _, bearer_token = request.headers.get("Authorization", "").partition(" ")
        token = (
            token or request.headers.get(TOKEN_HEADER) or (bearer_token.strip() if scheme.lower() == "bearer" else None)
        )
        socket_peer = request.scope.get("state", {}).get(PEER)
        if token:
            holder = authority.authenticate_token(token, system.env.clock.time())
        elif socket_peer is not None:
            holder = authority.identify_local(socket_peer.uid, socket_peer.gid)
        else:
            raise NoCredential("the request has no authentication token; create one with `flurm scontrol token`")
        peer = THIS_HOST if socket_peer is not None or request.client is None else request.client
        return cls(
            system, authority.check_access(authority.resolve_effective_user(holder, username)), (peer[0], peer[1])
        )

    @classmethod
    def try_authenticate(
        cls, system: ControllerSystem, request: HTTPConnection, token: str | None = None
    ) -> HttpUser | None:
        """Return the user who sent the request, or None if the credential is missing or invalid."""
        try:
            return cls.authenticate(system, request, token)
        except CredentialError:
            return None

    @property
    def name(self) -> str:
        """The user's login name, or the UID if there is none."""
        return user_name(self.uid) or str(self.uid)

    @property
    def signer(self) -> FrameSigner:
        """A signer that creates this user's credentials for RPCs to other daemons."""
        authority = self.system.env.authority
        return authority.signer_as(Identity(self.uid, self.gid, name=authority.user_name(self.uid)))

    def request_slot(self) -> anyio.Semaphore:
        """Return the semaphore to hold while processing a request of this user.

        Raises `PersistentRpcError` if too many of the user's requests are already queued.
        """
        semaphores = _user_semaphores.get(None)
        if semaphores is None:
            _user_semaphores.set(semaphores := WeakValueDictionary())
        semaphore = semaphores.setdefault(self.uid, anyio.Semaphore(MAX_CONCURRENT_PER_USER))
        if semaphore.statistics().tasks_waiting >= MAX_QUEUED_PER_USER:
            raise PersistentRpcError(
                errno.EAGAIN,
                f"too many concurrent requests: you already have {MAX_QUEUED_PER_USER} queued; try again shortly",
            )
        return semaphore

    async def throttle(self, request: str) -> None:
        """Wait until the user's rate limit admits the request, without holding a thread.

        Raises `PersistentRpcError` after MessageTimeout.
        """
        env = self.system.env
        with anyio.move_on_after(env.config.message_timeout):
            while not env.service.take_token(self.uid, request, self.peer[0]):
                env.service.count_refusal(RATE_LIMITED)
                await anyio.sleep(BACKOFF_S)
            return
        raise PersistentRpcError(Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF, "RPC rate limit exceeded: try again later")

    async def run_in_thread[T](self, work: Callable[[], T]) -> T:
        """Run `work` in a worker thread within the user's concurrency limit, and return its result.

        Raises `PersistentRpcError` if the user's queue is full.
        """
        async with self.request_slot():
            return await self.run_within_budget(work, anyio.to_thread.current_default_thread_limiter())

    async def run_within_budget[T](self, work: Callable[[], T], threads: anyio.CapacityLimiter) -> T:
        """Run `work` in one of `threads` once the user has CPU time left, and charge it to the user."""
        if (limiter := _user_limiter.get(None)) is None:
            _user_limiter.set(limiter := CallerLimiter())
        return await limiter.run([(self.uid,)], work, threads)

    def ask(
        self, msg_type: int, record: Record | None = None, version: int = NEWEST, *, lazily: bool = False
    ) -> Record:
        """Send an RPC to the controller as this user, wait, and return the response body.

        With `lazily`, the `jobs` of a job listing are an iterator, which needs a fifth of the memory. Raises
        `PersistentRpcError` for an error code or timeout, and EncodeError if `record` cannot be encoded in `version`.
        """
        return decode_controller_reply(self.ask_packed(msg_type, record, version), lazily=lazily)

    def ask_packed(self, msg_type: int, record: Record | None, version: int) -> PackedReply:
        """Send an RPC as `ask` does, but return the reply undecoded, even if it reports an error."""
        frame = Frame(msg_type, version, HeaderFlag.NO_AUTH_CRED, encode_body(msg_type, record, version))
        return self._dispatch(encode_frame(frame)[_LENGTH_BYTES:], self._choose_request_id(frame))

    def fetch[R: Record](
        self, expected: type[R], msg_type: int, record: Record | None = None, version: int = NEWEST
    ) -> R:
        """Send an RPC as this user and return the response, which must be of the class `expected`."""
        body = self.ask(msg_type, record, version)
        if not isinstance(body, expected):
            raise PersistentRpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        return body

    def log_out(self, token: str) -> None:
        """Revoke one of this user's tokens on all controllers. Raises `PersistentRpcError` or CredentialError."""
        ask(self.ask, _logout_request(self.system, token))

    def _choose_request_id(self, frame: Frame) -> str:
        if not self.form_key:
            return self.system.env.request_ids.next() if self.system.env.request_ids else ""
        if frame.msg_type == MessageType.REQUEST_SUBMIT_BATCH_JOB:  # Its body can depend on the time.
            return self.form_key
        return f"{self.form_key}/{frame.msg_type}/{hashlib.sha256(frame.body).hexdigest()[:16]}"

    def _dispatch(self, data: bytes, request_id: str) -> PackedReply:
        """Pass an encoded request to the controller's RPC handlers and return the reply."""
        env = self.system.env
        if not env.listener.is_open:
            raise PersistentRpcError(Errno.ESLURM_IN_STANDBY_MODE)
        if len(data) > env.listener.max_message:
            raise PersistentRpcError(Errno.SLURM_PROTOCOL_INSANE_MSG_LENGTH)
        request = forwarding.ForwardedRequest(
            request_id, data, self.uid, self.gid, self.peer, may_forward=True, is_local=True
        )
        connection = forwarding.LocalConnection(request, env.published)
        env.listener.enqueue_forwarded(connection)
        try:
            reply = connection.replies.get(timeout=CALL_TIMEOUT_S + env.config.message_timeout)
        except queue.Empty:
            raise PersistentRpcError(Errno.SLURM_PROTOCOL_SOCKET_IMPL_TIMEOUT) from None
        if reply is None:
            raise PersistentRpcError(Errno.SLURM_COMMUNICATIONS_RECEIVE_ERROR)
        header = decode_frame_head(reply[0])
        return PackedReply(header.msg_type, header.version, reply[1])


def gateway_user(request: HTTPConnection) -> UiUser | None:
    """Return the user whom the gateway has named for this connection, or None if it is not from the gateway."""
    line = request.scope.get("state", {}).get(GATEWAY_USER)
    return None if line is None else msgspec.json.decode(line, type=UiUser)


def is_missing_tls(config: Config, request: HTTPConnection) -> bool:
    """Return whether a request arrived unencrypted on a port that serves HTTPS."""
    return config.uses_https and request.scope["scheme"] != "https" and PEER not in request.scope.get("state", {})


def is_system_uid(uid: int) -> bool:
    """Return whether a UID belongs to root or a service."""
    return any(uid in uid_range for uid_range in SYSTEM_UID_RANGES)


def _logout_request(system: ControllerSystem, token: str) -> Logout:
    """Verify a token and build the request that revokes it."""
    return Logout(*token_times(system.env.authority.verify_claims(token, system.env.clock.time())))


def _requested_user_name(request: HTTPConnection) -> str | None:
    """Return slurmrestd's user name header, or None if it is absent.

    Python clients encode it as Latin-1 and curl as UTF-8. Both are accepted.
    """
    username = request.headers.get(NAME_HEADER)
    try:
        return username and username.encode("latin-1").decode()
    except UnicodeError:
        return username
