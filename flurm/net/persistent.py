"""The client side of a persistent connection (`protocol.persist`) to an accounting daemon or a sibling."""

import contextlib
import selectors
import socket
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any

from flurm.net.hosts import ServerCheck, connect_any, resolve_host
from flurm.net.rpc import DEFAULT_TIMEOUT_S, UnreachableError, secure
from flurm.net.transport import Transport, for_any_server
from flurm.portable.sockets import NO_SIGNAL
from flurm.util.keepalive import enable_keepalive
from protocol.auth.identity import FrameSigner
from protocol.dbd_constants import PersistType
from protocol.errno import Errno, errno_text
from protocol.errors import DecodeError
from protocol.messages.replies import PersistInit, PersistReply
from protocol.persist import InitAccepted, InitRefused, PersistClient, PersistState, PersistTarget, ReplyReceived
from protocol.schema import Record
from protocol.versions import NEWEST, OLDEST, Version

RESPONSE_TIMEOUT_S = 900.0
_FATAL_ERRORS = (Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR, Errno.ESLURM_NOT_SUPPORTED, Errno.ESLURM_ACCESS_DENIED)


class PersistentRpcError(Exception):
    """A request on a persistent connection was rejected with a Slurm error code."""

    def __init__(self, code: int, text: str | None = None) -> None:
        """Record a Slurm error code and the peer's comment. The message defaults to the code's text."""
        super().__init__(text or errno_text(code))
        self.code, self.text = code, text


class PersistentConnection:
    """A client's persistent Slurm connection to an accounting daemon or a federation sibling.

    It opens on construction and works as a context manager. Opening and calling raise UnreachableError or
    PersistentRpcError.
    """

    def __init__(
        self,
        address: tuple[str, int],
        init: PersistInit,
        signer: FrameSigner,
        *,
        version: int = NEWEST,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        source: str = "",
        check: ServerCheck | None = None,
        handshake_s: float = DEFAULT_TIMEOUT_S,
        transport: Transport | None = None,
    ) -> None:
        """Connect to an accounting daemon or federation sibling, and complete the handshake with `init`.

        `version` is the Slurm protocol version to offer, and `source` a local address to bind if possible. `check` may
        reject the server before anything is sent. `handshake_s` limits each wait until the connection is open. Raises
        UnreachableError or PersistentRpcError.
        """
        self._peer = "{}:{}".format(*address)
        self._client = PersistClient(
            PersistTarget.CONTROLLER if init.persist_type == PersistType.FED else PersistTarget.ACCOUNTING, version
        )
        try:
            transport, open_s = for_any_server(address, transport), min(timeout_s, handshake_s)
            self._socket = secure(_open_socket(address, open_s, source, check), address, transport, open_s)
            enable_keepalive(self._socket)
        except OSError as error:
            raise UnreachableError(f"{self._peer}: {error}") from error
        opened = self._exchange(self._client.initiate(init, signer, time.time()), self._client.next_event)
        if isinstance(opened, InitRefused):
            self._socket.close()
            raise PersistentRpcError(opened.reply.rc, opened.reply.comment)
        self._socket.settimeout(timeout_s)
        self.version = self._client.version or OLDEST
        self.flags = opened.reply.flags if isinstance(opened, InitAccepted) else 0
        """The `PersistFlag` bits with which the peer accepted the connection."""

    def ask(self, msg_type: int, record: Record | None = None) -> Any:
        """Send a request and return the body of its response."""
        response = self._exchange(self._encode(msg_type, record), self._client.next_event)
        assert isinstance(response, ReplyReceived)
        if isinstance(response.record, PersistReply) and response.record.rc:
            raise PersistentRpcError(response.record.rc, response.record.comment)
        return response.record

    def ask_packed(self, msg_type: int, record: Record | None = None) -> tuple[int, bytes]:
        """Send a request and return the type and undecoded body of its response, even if that reports an error."""
        return self._exchange(self._encode(msg_type, record), self._client.next_packed_reply)[1:]

    @property
    def is_closed_by_peer(self) -> bool:
        """Whether the peer, which sends nothing unsolicited, has closed the connection. Never raises."""
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            return bool(selector.select(0))

    def close(self) -> None:
        """Notify the peer and close the connection, discarding uncommitted changes. Never raises."""
        with self._socket, contextlib.suppress(OSError):
            if self._client.state is PersistState.OPEN and self._client.target is PersistTarget.ACCOUNTING:
                self._socket.sendall(self._client.close(), NO_SIGNAL)

    def __enter__(self) -> PersistentConnection:
        """Return this connection, which is already open."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close the connection, discarding uncommitted accounting changes."""
        self.close()

    def _encode(self, msg_type: int, record: Record | None) -> bytes:
        sys.audit("flurm.persistent_rpc", msg_type)  # See flurm.cli.warm.effects.
        return self._client.send(msg_type, record)

    def _exchange[Event](self, request: bytes, next_event: Callable[[], Event | None]) -> Event:
        """Send encoded bytes and receive data until `next_event` returns an event."""
        try:
            self._socket.sendall(request, NO_SIGNAL)
            while (event := next_event()) is None:
                if not (data := self._socket.recv(1 << 20)):
                    raise ConnectionResetError("connection closed without an answer")
                self._client.receive_data(data)
        except (OSError, DecodeError) as error:
            self._socket.close()
            raise UnreachableError(f"{self._peer}: {error}") from error
        return event


def _open_socket(address: tuple[str, int], timeout_s: float, source: str, check: ServerCheck | None) -> socket.socket:
    """Open a TCP connection, from the local address `source` if that works and there is no `check`.

    `check` may reject the server. Raises OSError.
    """
    if source and check is None:
        with contextlib.suppress(OSError):  # There may be no route from that source address.
            return socket.create_connection(address, timeout_s, (source, 0))
    return connect_any(resolve_host(address[0]), address[1], timeout_s, check)


def connect_to_accounting(
    addresses: Sequence[tuple[str, int]],
    cluster: str,
    signer: FrameSigner,
    source: str = "",
    max_version: int = NEWEST,
    check: ServerCheck | None = None,
    silence_s: float = 0,
    transport: Transport | None = None,
) -> PersistentConnection:
    """Connect to the first accounting daemon that responds, in the newest protocol version that it supports.

    Binds to the address `source` if possible. With `silence_s`, a daemon that is silent for that long is tried again
    after the others. Raises UnreachableError or PersistentRpcError.
    """
    init = PersistInit(cluster_name=cluster, persist_type=PersistType.DBD)
    failures: dict[tuple[str, int], UnreachableError] = {}
    first_timeout_s = silence_s if silence_s and len(addresses) > 1 else DEFAULT_TIMEOUT_S
    attempts = [(address, first_timeout_s) for address in addresses]
    while attempts:
        address, handshake_s = attempts.pop(0)
        for version in sorted((item for item in Version if item <= max_version), reverse=True):
            try:
                return PersistentConnection(
                    address,
                    init,
                    signer,
                    version=version,
                    timeout_s=RESPONSE_TIMEOUT_S,
                    source=source,
                    check=check,
                    handshake_s=handshake_s,
                    transport=transport,
                )
            except PersistentRpcError as rejection:
                if rejection.code in _FATAL_ERRORS or version == OLDEST:
                    raise
            except UnreachableError as error:
                failures[address] = error
                if isinstance(error.__cause__, TimeoutError) and handshake_s < DEFAULT_TIMEOUT_S:
                    attempts.append((address, DEFAULT_TIMEOUT_S))
                if not isinstance(error.__cause__, ConnectionResetError | DecodeError):
                    break
    cause = next((item.__cause__ for item in reversed(failures.values())), None)
    raise UnreachableError("; ".join(map(str, failures.values())) or "no host to connect to is configured") from cause
