"""An authenticated, decoded request to flurmd, and the forms that its response can take."""

import socket
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from flurm.node.daemon.forward import FanOut
from protocol.auth import Identity
from protocol.constants import MessageType
from protocol.frame import Frame
from protocol.messages.credentials import CredentialBody
from protocol.messages.replies import ReturnCode
from protocol.schema import Record

CALL_TIMEOUT_S = 10.0
"""How long a request handler waits for a call to another actor."""


class RpcExchange(msgspec.Struct):
    """An authenticated, decoded request to flurmd with its connection. `peer` is the sender's address."""

    frame: Frame
    identity: Identity
    record: Any
    connection: socket.socket
    peer: str = ""
    credential: CredentialBody | None = None
    """The contents of the request's launch credential, once verified."""
    fan_out: FanOut | None = None
    """The forwarding of this request to other nodes, if any."""


class Response(NamedTuple):
    """The message type and body of flurmd's reply to an RPC."""

    msg_type: int
    body: Record


class DeferredResponse(NamedTuple):
    """A response that takes too long for a handler, so `wait` computes it in a background thread.

    If too many requests are already waiting, `fallback` produces a response immediately.
    """

    wait: Callable[[], Response]
    fallback: Callable[[], Response]
    is_waiting: bool = False
    """Whether it mostly waits for a change. Such requests have a quota of their own."""


def rc_response(return_code: int) -> Response:
    """Return a RESPONSE_SLURM_RC with this return code."""
    return Response(MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=int(return_code)))
