"""One request to the controller, and the frames that answer it.

What a peer does wrong ends in `Refusal`, with the reply that Slurm's daemons give where they give one: a credential
that does not hold gets an authentication error, everything else a closed connection.
"""

from __future__ import annotations

import msgspec

from actors.surroundings import Clock
from flurm.bridge.jobs.hooks import Verdict
from protocol.auth import Authority, Identity
from protocol.codec import encode_body, message_name
from protocol.constants import HeaderFlag, MessageType
from protocol.errno import Errno
from protocol.exchange import is_signed_reply
from protocol.frame import Frame, frame_parts
from protocol.messages import ReturnCode
from protocol.schema import Record
from protocol.versions import NEWEST

__all__ = ["Exchange", "Framer", "Refusal", "Reply"]

_NO_CREDENTIAL = int(HeaderFlag.NO_AUTH_CRED)

Reply = tuple[bytes, bytes]
"""A reply frame: everything before its body, and the body."""


class Refusal(Exception):
    """A request that is not served; `reply` is what the peer is told, None for a silent close."""

    def __init__(self, kind: str, detail: str, reply: Reply | None = None) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind
        self.detail = detail
        self.reply = reply


class Exchange(msgspec.Struct):
    """One request on its way."""

    frame: Frame
    identity: Identity
    record: Record | None
    peer: tuple[str, int]
    data: bytes = b""
    """The frame's bytes, to be forwarded."""
    request_id: str = ""
    """Names the request, which may come twice: sent again by another controller (forwarding.py), or by somebody who has
    recorded it. What it changes is changed once (flurm.core.answers)."""
    is_forwarded: bool = False
    may_pass_on: bool = True
    """Whether it may be given to another controller."""
    is_repeated: bool = False
    """Whether an earlier attempt to forward it may still be carried out."""
    verdict: Verdict | None = None
    """What job submit plugins said of it; they are asked once."""
    job_id: int = 0
    """The job that it has made or was to change, for its span."""
    holds_share: bool = False
    """Whether it counts against its user's share of the handlers (request_shares.py)."""

    @property
    def name(self) -> str:
        """The request's name in Slurm's words."""
        return message_name(self.frame.msg_type)

    @property
    def message(self) -> str | None:
        """What job submit plugins have to tell its sender."""
        return self.verdict.message if self.verdict is not None else None


class Framer:
    """Makes the frames of replies, each in the version of its request."""

    def __init__(self, authority: Authority, clock: Clock) -> None:
        self._authority = authority
        self._clock = clock

    def reply(self, request: Frame, msg_type: int, body: Record | bytes | None) -> Reply:
        """Signed until 22.05, without a credential from 23.02 on."""
        data = body if isinstance(body, bytes) else encode_body(msg_type, body, request.version)
        reply = Frame(msg_type, request.version, request.flags & ~_NO_CREDENTIAL, data)
        if not is_signed_reply(msg_type, request.version):
            reply.flags |= _NO_CREDENTIAL
        else:
            signer = self._authority.signer_for(request)
            reply.auth = signer.auth_section(
                msg_type, data, self._clock.time(), request.sender_uid, version=request.version
            )
        return frame_parts(reply)

    def return_code(self, request: Frame, code: int) -> Reply:
        """One that is nothing but a number."""
        return self.reply(request, MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=code))

    def bad_version(self, request: Frame) -> Reply | None:
        """A peer that is too new may read an answer in our newest version; one that is too old cannot."""
        if request.version < NEWEST:
            return None
        return self.return_code(Frame(request.msg_type, NEWEST, 0), Errno.SLURM_PROTOCOL_VERSION_ERROR)
