"""The state of one request to the controller, and the framing of its reply.

A client error raises `RequestRefusedError`. As with Slurm's daemons, an invalid credential gets an authentication
error, and other errors close the connection.
"""

from typing import Any

import msgspec

from flurm.bridge.jobs.fault_tolerance import with_script_warnings
from flurm.bridge.jobs.job_submit_fields import PluginResult
from flurm.controller.base_environment import Clock
from protocol.auth import Authenticator, Identity
from protocol.chunked_body import Body
from protocol.codec import encode_body, message_name
from protocol.constants import HeaderFlag, MessageType
from protocol.errno import Errno
from protocol.exchange import is_signed_reply
from protocol.frame import Frame, encode_frame_head
from protocol.messages import ReturnCode
from protocol.schema import Record
from protocol.versions import NEWEST

_NO_CREDENTIAL = int(HeaderFlag.NO_AUTH_CRED)

ReplyFrame = tuple[bytes, Body]
"""An encoded reply as (header and credential, body)."""
SENT: ReplyFrame = b"", b""
"""Stands for a reply that the read replica has written to the client."""


class RequestRefusedError(Exception):
    """A request that is not served. `reply` is sent to the client, or is None to just close the connection."""

    def __init__(self, kind: str, detail: str, reply: ReplyFrame | None = None) -> None:
        """Describe a refused RPC by a `kind` for the statistics and a `detail` for the log.

        `reply` is sent to the client, or is None to just close the connection.
        """
        super().__init__(f"{kind}: {detail}")
        self.kind = kind
        self.detail = detail
        self.reply = reply


class RpcRequest(msgspec.Struct):
    """An authenticated request that the controller is processing."""

    frame: Frame
    identity: Identity
    record: Record | None
    peer: tuple[str, int]
    data: bytes = b""
    """The raw frame, kept for forwarding."""
    request_id: str = ""
    """The deduplication ID.

    Another controller may resend the request or an eavesdropper may replay it, but it takes effect only once
    (`flurm.core.request_dedup`).
    """
    is_forwarded: bool = False
    may_forward: bool = True
    """Whether the request may be forwarded to another controller."""
    is_retry: bool = False
    """Whether an earlier forwarding attempt may still be executed."""
    is_from_outside: bool = False
    """Whether it is from REST, the web UI or a laptop, through this controller or another."""
    submit_result: PluginResult | None = None
    """The result of the job submit plugins, which run only once per request."""
    warnings: tuple[str, ...] = ()
    """Warnings about the account, QOS or quota of an accepted job."""
    job_id: int = 0
    """The job that the request created or targeted, for its tracing span."""
    holds_share: bool = False
    """Whether the request counts against its user's share of the handlers (`flurm.controller.rpc.request_shares`)."""
    is_from_http: bool = False
    """Whether this controller's own HTTP server made the request, so that the reply stays in this process."""
    connection: Any = None
    """The client's connection, to which the read replica may write a long reply."""

    def __repr__(self) -> str:
        """Describe the request for a crash report or a trace, without its content, which may hold secrets."""
        return f"RpcRequest({self.name}, uid={self.identity.uid}, peer={self.peer!r}, request_id={self.request_id!r})"

    @property
    def name(self) -> str:
        """The name of the request's Slurm message type."""
        return message_name(self.frame.msg_type)

    @property
    def message(self) -> str | None:
        """The text for the user, if any: the job submit plugins' message, and warnings about a submission."""
        message = self.submit_result.message if self.submit_result is not None else None
        message = "\n".join(filter(None, (message, *self.warnings))) if self.warnings else message
        return with_script_warnings(message, self.record)


class ReplyFramer:
    """An encoder of Slurm RPC replies, each in the protocol version of its request."""

    def __init__(self, authority: Authenticator, clock: Clock) -> None:
        """Encode Slurm replies whose credentials, if any, are signed by `authority` and dated by `clock`."""
        self._authority = authority
        self._clock = clock

    def reply(self, request: Frame, msg_type: int, body: Record | Body | None) -> ReplyFrame:
        """Encode a reply frame. Replies are signed up to Slurm 22.05 and carry no credential from 23.02 on."""
        data = body if isinstance(body, Body) else encode_body(msg_type, body, request.version)
        reply = Frame(msg_type, request.version, request.flags & ~_NO_CREDENTIAL)
        if not is_signed_reply(msg_type, request.version):
            reply.flags |= _NO_CREDENTIAL
        else:
            signer = self._authority.reply_signer(request)
            reply.auth = signer.auth_section(
                msg_type, data, self._clock.time(), request.sender_uid, version=request.version
            )
        return encode_frame_head(reply, len(data)), data

    def return_code(self, request: Frame, code: int) -> tuple[bytes, bytes]:
        """Encode a RESPONSE_SLURM_RC reply."""
        head, body = self.reply(request, MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=code))
        return head, bytes(body)

    def bad_version(self, request: Frame) -> ReplyFrame | None:
        """Encode a protocol version error for a newer client, or return None for one too old to read it."""
        if request.version < NEWEST:
            return None
        return self.return_code(Frame(request.msg_type, NEWEST, 0), Errno.SLURM_PROTOCOL_VERSION_ERROR)
