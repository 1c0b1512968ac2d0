"""Who an HTTP request comes from, and requests of Slurm's protocol in his name.

A user is known by a token that the controller has signed (`scontrol token`), or by the kernel where he has connected to
the users' socket. What he asks is handed to the connection handlers as a frame, as a request is that another controller
has checked. So it takes the way of one that came by TCP: the table of rights, PrivateData, the controller in charge,
job submit plugins, the audit trail. Nothing that is served over HTTP decides a right a second time.

    async def cancel(request):
        asker = Asker.of(system, request)
        await asker.in_turn(lambda: asker.ask(MessageType.REQUEST_KILL_JOB, ...))

A handler is done with a request before its answer is written to the HTTP client, so none waits for a slow one.
"""

from __future__ import annotations

import errno
import queue
from collections.abc import Callable, Iterator
from typing import TypeVar
from weakref import WeakValueDictionary

import anyio
import anyio.lowlevel
import anyio.to_thread
import msgspec
from starlette.requests import HTTPConnection

from actors.environment import ControllerSystem
from actors.net import forwarding
from actors.net.http_servers import PEER
from actors.net.serving import CALL_TIMEOUT_S, RATE_LIMITED
from flurm.bridge.users import user_name
from flurm.net.persistent import TurnedDown
from flurm.rest import NAME_HEADER, TOKEN_HEADER
from protocol.auth import CredentialError, FrameSigner, Identity, NoCredential
from protocol.codec import decode_body, decode_body_at, encode_body, unpack_at
from protocol.constants import HeaderFlag, MessageType
from protocol.errno import Errno
from protocol.frame import Frame, decode_frame, encode_frame
from protocol.logout import Logout
from protocol.messages import ForwardData, JobInfo, Reroute, ReturnCode, ReturnCodeText
from protocol.schema import Record
from protocol.versions import NEWEST

__all__ = ["NAME_HEADER", "TOKEN_HEADER", "Asker", "TurnedDown"]

AT_ONCE = 4
"""So many of one user's requests are worked on at a time; his others wait, and hold no thread meanwhile."""
MOST_WAITING = 64
BACKOFF_S = 1.0
THIS_HOST = ("127.0.0.1", 0)
_LENGTH, _HEAD = 4, 64
_PLAIN_ANSWERS = (MessageType.RESPONSE_SLURM_RC, MessageType.RESPONSE_SLURM_RC_MSG)

_R = TypeVar("_R", bound=Record)
_T = TypeVar("_T")
_turns: anyio.lowlevel.RunVar[WeakValueDictionary[int, anyio.Semaphore]] = anyio.lowlevel.RunVar("turns")


class Asker:
    """A user whose credential was checked, and the address that he asks from."""

    def __init__(self, system: ControllerSystem, identity: Identity, peer: tuple[str, int] = THIS_HOST) -> None:
        self.system = system
        self.uid, self.gid = identity.uid, identity.gid
        self.peer = peer

    @classmethod
    def of(cls, system: ControllerSystem, request: HTTPConnection, token: str | None = None) -> Asker:
        """Who has sent a request: the holder of `token` (a cookie's, say), else of the one in slurmrestd's header or
        in `Authorization: Bearer`, else who has connected to the users' socket. Root and SlurmUser may name another
        user in slurmrestd's header for that. Raises CredentialError, whose text says what is wrong.
        """
        authority, named = system.env.authority, _named(request)
        scheme, _, borne = request.headers.get("Authorization", "").partition(" ")
        token = token or request.headers.get(TOKEN_HEADER) or (borne.strip() if scheme.lower() == "bearer" else None)
        connected = request.scope.get("state", {}).get(PEER)
        if token:
            holder = authority.holder_of(token, system.env.clock.time())
        elif connected is not None:
            holder = Identity(connected.uid, connected.gid)
        else:
            raise NoCredential("the request has no authentication token; create one with `flurm scontrol token`")
        peer = THIS_HOST if connected is not None or request.client is None else request.client
        return cls(system, authority.admit(authority.speaker(holder, named)), (peer[0], peer[1]))

    @classmethod
    def known(cls, system: ControllerSystem, request: HTTPConnection, token: str | None = None) -> Asker | None:
        """As `of`; None for a stranger, and for a token that does not hold."""
        try:
            return cls.of(system, request, token)
        except CredentialError:
            return None

    @property
    def name(self) -> str:
        """His login name, or his number where he has none."""
        return user_name(self.uid) or str(self.uid)

    @property
    def signer(self) -> FrameSigner:
        """What makes credentials in his name, for daemons other than this one."""
        return msgspec.structs.replace(self.system.env.authority.signer, uid=self.uid, gid=self.gid)

    def turn(self) -> anyio.Semaphore:
        """To be held while a request of his is worked on. Raises TurnedDown where MOST_WAITING wait already."""
        turns = _turns.get(None)
        if turns is None:
            _turns.set(turns := WeakValueDictionary())
        his = turns.setdefault(self.uid, anyio.Semaphore(AT_ONCE))
        if his.statistics().tasks_waiting >= MOST_WAITING:
            raise TurnedDown(
                errno.EAGAIN, f"too many concurrent requests: you already have {MOST_WAITING} queued; try again shortly"
            )
        return his

    async def throttle(self, request: str) -> None:
        """Wait for a token of the user's rate limit without holding a thread. Raises TurnedDown at MessageTimeout."""
        env = self.system.env
        with anyio.move_on_after(env.config.message_timeout):
            while not env.service.take_token(self.uid, request, self.peer[0]):
                env.service.count_refusal(RATE_LIMITED)
                await anyio.sleep(BACKOFF_S)
            return
        raise TurnedDown(Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF, "RPC rate limit exceeded: try again later")

    async def in_turn(self, work: Callable[[], _T]) -> _T:
        """What `work` gives, done by a worker thread in one of his turns. Raises TurnedDown."""
        async with self.turn():
            return await anyio.to_thread.run_sync(work)

    def ask(
        self, msg_type: int, record: Record | None = None, version: int = NEWEST, *, lazily: bool = False
    ) -> Record:
        """The body of the answer to a request in this release's form; waits for it. `lazily`: the `jobs` of a listing
        are an iterator, which takes a fifth of the memory.

        Raises TurnedDown for an error number and for silence, EncodeError where the record does not fit the wire.
        """
        frame = Frame(msg_type, version, HeaderFlag.NO_AUTH_CRED, encode_body(msg_type, record, version))
        answer = self._served(encode_frame(frame)[_LENGTH:])
        if lazily and answer.msg_type == MessageType.RESPONSE_JOB_INFO:
            return _job_by_job(bytes(answer.body), answer.version)
        body = decode_body(answer.msg_type, answer.body, answer.version, trailing=True)
        if answer.msg_type in _PLAIN_ANSWERS and isinstance(body, ReturnCode | ReturnCodeText) and body.return_code:
            number = body.return_code - (1 << 32) if body.return_code >= 1 << 31 else body.return_code
            raise TurnedDown(number, getattr(body, "err_msg", None))
        if isinstance(body, Reroute):
            there = body.working_cluster_rec.name
            raise TurnedDown(Errno.ESLURM_NOT_SUPPORTED, f"This request must be sent to cluster {there}")
        if body is None:
            raise TurnedDown(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        return body

    def fetch(self, expected: type[_R], msg_type: int, record: Record | None = None, version: int = NEWEST) -> _R:
        """`ask` for an answer of one class."""
        body = self.ask(msg_type, record, version)
        if not isinstance(body, expected):
            raise TurnedDown(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        return body

    def log_out(self, token: str) -> None:
        """Revoke one of this user's tokens on all controllers. Raises TurnedDown, CredentialError."""
        self.ask(MessageType.REQUEST_FORWARD_DATA, ForwardData(_times(self.system, token).address))

    def _served(self, data: bytes) -> Frame:
        env = self.system.env
        if not env.listener.is_open:
            raise TurnedDown(Errno.ESLURM_IN_STANDBY_MODE)
        if len(data) > env.listener.max_message:
            raise TurnedDown(Errno.SLURM_PROTOCOL_INSANE_MSG_LENGTH)
        request_id = env.request_ids.next() if env.request_ids else ""
        request = forwarding.Forwarded(
            request_id, data, self.uid, self.gid, self.peer, may_pass_on=True, began_here=True
        )
        answers: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        env.listener.pass_on(forwarding.ForwardedConnection(request, answers.put, env.published))
        try:
            answer = forwarding.decode_answer(answers.get(timeout=CALL_TIMEOUT_S + env.config.message_timeout))
        except queue.Empty:
            raise TurnedDown(Errno.SLURM_PROTOCOL_SOCKET_IMPL_TIMEOUT) from None
        if answer.parts is None:
            raise TurnedDown(Errno.SLURM_COMMUNICATIONS_RECEIVE_ERROR)
        return decode_frame(b"".join(answer.parts)[_LENGTH:])


def _times(system: ControllerSystem, token: str) -> Logout:
    return Logout.of(system.env.authority.claims_of(token, system.env.clock.time()))


def _job_by_job(data: bytes, version: int) -> Record:
    """The body begins with the count of its jobs and ends with them: without any, what is read is its head."""
    head, first = decode_body_at(MessageType.RESPONSE_JOB_INFO, bytes(_LENGTH) + data[_LENGTH:_HEAD], 0, version)

    def jobs(offset: int) -> Iterator[JobInfo]:
        for _ in range(int.from_bytes(data[:_LENGTH])):
            job, offset = unpack_at(JobInfo, data, offset, version)
            yield job

    assert head is not None
    return msgspec.structs.replace(head, jobs=jobs(first))


def _named(request: HTTPConnection) -> str | None:
    """Headers are read as Latin-1, in which Python's clients send a name; curl sends UTF-8."""
    named = request.headers.get(NAME_HEADER)
    try:
        return named and named.encode("latin-1").decode()
    except UnicodeError:
        return named
