"""The asking end of a persistent connection (`protocol.persist`) to whoever keeps accounts, or to a sibling."""

from __future__ import annotations

import contextlib
import selectors
import socket
import time
from collections.abc import Sequence
from typing import Any

from flurm.keepalive import keep_alive
from flurm.net.hosts import ServerCheck, addresses_of, connected
from flurm.net.rpc import DEFAULT_TIMEOUT_S, Unreachable
from flurm.portable.sockets import NO_SIGNAL
from protocol.auth import FrameSigner
from protocol.dbd_constants import PersistType
from protocol.errno import Errno, errno_text
from protocol.errors import DecodeError
from protocol.messages import PersistInit, PersistReply
from protocol.persist import Answer, Form, Opened, PersistClient, Refused, State
from protocol.schema import Record
from protocol.versions import NEWEST, OLDEST, Version

__all__ = ["Connection", "TurnedDown", "connect"]

ANSWER_S = 900.0
_FINAL = (Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR, Errno.ESLURM_NOT_SUPPORTED, Errno.ESLURM_ACCESS_DENIED)


class TurnedDown(Exception):
    """The other end has answered with an error number."""

    def __init__(self, number: int, text: str | None = None) -> None:
        super().__init__(text or errno_text(number))
        self.number, self.text = number, text


class Connection:
    """Open when it is made; a context manager. All of it raises Unreachable, TurnedDown."""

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
    ) -> None:
        self._where = "{}:{}".format(*address)
        self._client = PersistClient(
            Form.CONTROLLER if init.persist_type == PersistType.FED else Form.ACCOUNTING, version
        )
        try:
            self._socket = _socket_to(address, min(timeout_s, DEFAULT_TIMEOUT_S), source, check)
            keep_alive(self._socket)
        except OSError as error:
            raise Unreachable(f"{self._where}: {error}") from error
        opened = self._exchange(self._client.initiate(init, signer, time.time()))
        if isinstance(opened, Refused):
            self._socket.close()
            raise TurnedDown(opened.reply.rc, opened.reply.comment)
        self._socket.settimeout(timeout_s)
        self.version = self._client.version or OLDEST

    def ask(self, number: int, record: Record | None = None) -> Any:
        """The body of the answer."""
        answer = self._exchange(self._client.send(number, record))
        assert isinstance(answer, Answer)
        if isinstance(answer.record, PersistReply) and answer.record.rc:
            raise TurnedDown(answer.record.rc, answer.record.comment)
        return answer.record

    @property
    def is_hung_up(self) -> bool:
        """Whether the other end, which says nothing unasked, has closed it. Raises nothing."""
        with selectors.DefaultSelector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            return bool(selector.select(0))

    def close(self) -> None:
        """Say so, and hang up; what was not committed is forgotten. Raises nothing."""
        with self._socket, contextlib.suppress(OSError):
            if self._client.state is State.OPEN and self._client.form is Form.ACCOUNTING:
                self._socket.sendall(self._client.close(), NO_SIGNAL)

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _exchange(self, request: bytes) -> Opened | Refused | Answer:
        try:
            self._socket.sendall(request, NO_SIGNAL)
            while (event := self._client.next_event()) is None:
                if not (data := self._socket.recv(1 << 20)):
                    raise ConnectionResetError("connection closed without an answer")
                self._client.receive_data(data)
        except (OSError, DecodeError) as error:
            self._socket.close()
            raise Unreachable(f"{self._where}: {error}") from error
        return event


def _socket_to(address: tuple[str, int], timeout_s: float, source: str, check: ServerCheck | None) -> socket.socket:
    if source and check is None:
        with contextlib.suppress(OSError):  # no way may lead there from that address
            return socket.create_connection(address, timeout_s, (source, 0))
    return connected(addresses_of(address[0]), address[1], timeout_s, check)


def connect(
    addresses: Sequence[tuple[str, int]],
    cluster: str,
    signer: FrameSigner,
    source: str = "",
    newest: int = NEWEST,
    check: ServerCheck | None = None,
) -> Connection:
    """To the first keeper of accounts that answers, in the newest release that it speaks; from the host `source` where
    that can be. Raises as Connection does."""
    init = PersistInit(cluster_name=cluster, persist_type=PersistType.DBD)
    failures: dict[tuple[str, int], Unreachable] = {}
    for address in addresses:
        for version in sorted((each for each in Version if each <= newest), reverse=True):
            try:
                return Connection(
                    address, init, signer, version=version, timeout_s=ANSWER_S, source=source, check=check
                )
            except TurnedDown as refusal:
                if refusal.number in _FINAL or version == OLDEST:
                    raise
            except Unreachable as error:
                failures[address] = error
                if not isinstance(error.__cause__, ConnectionResetError | DecodeError):
                    break
    cause = next((each.__cause__ for each in reversed(failures.values())), None)
    raise Unreachable("; ".join(map(str, failures.values())) or "no host to connect to is configured") from cause
