"""A request that has been read and believed, and what it may be answered with."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from actors.node_daemon.forward import FanOut
from protocol.auth import Identity
from protocol.constants import MessageType
from protocol.frame import Frame
from protocol.messages.credentials import CredentialBody
from protocol.messages.replies import ReturnCode
from protocol.schema import Record

__all__ = ["CALL_TIMEOUT_S", "Exchange", "Later", "Response", "code"]

CALL_TIMEOUT_S = 10.0
"""So long a request waits for the process that has to do with it."""


class Exchange(msgspec.Struct):
    """An authentic, decoded request; `peer` is the address that it has come from."""

    frame: Frame
    identity: Identity
    record: Any
    connection: socket.socket
    peer: str = ""
    credential: CredentialBody | None = None
    """What the launch credential says that it carries, once that is proven."""
    further: FanOut | None = None
    """The request on its way to further nodes."""


class Response(NamedTuple):
    """What to answer."""

    msg_type: int
    body: Record


class Later(NamedTuple):
    """An answer that may take long, which a handler has no time for. Where too many wait, `at_once` does without."""

    wait: Callable[[], Response]
    at_once: Callable[[], Response]


def code(number: int) -> Response:
    """RESPONSE_SLURM_RC."""
    return Response(MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=int(number)))
