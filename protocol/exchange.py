"""Construction of complete request and reply frames, signed as each protocol version requires.

Requests always carry a credential. In 22.05, replies carry the daemon's credential. Since 23.02, replies set the
NO_AUTH_CRED header flag instead, except for the node daemon replies in `SIGNED_REPLIES`. A reply uses the version of
its request and inherits some of its flags.
"""

from protocol.auth.identity import FrameSigner
from protocol.auth.munge import ANY
from protocol.codec import encode_body
from protocol.constants import HeaderFlag, MessageType
from protocol.frame import Forward, Frame, RetItem, encode_frame
from protocol.schema import Record
from protocol.versions import Version

SIGNED_REPLIES = frozenset(
    {
        MessageType.RESPONSE_PING_SLURMD,
        MessageType.RESPONSE_SLURMD_STATUS,
        MessageType.RESPONSE_JOB_STEP_STAT,
        MessageType.RESPONSE_JOB_STEP_PIDS,
        MessageType.RESPONSE_REATTACH_TASKS,
        MessageType.RESPONSE_NETWORK_CALLERID,
        MessageType.RESPONSE_ACCT_GATHER_UPDATE,
        MessageType.RESPONSE_ACCT_GATHER_ENERGY,
    }
)
"""Node daemon replies that are signed in every version. Most were confirmed in recorded traffic."""

_REPLY_TYPES = {msg_type for msg_type in MessageType if msg_type.name.startswith("RESPONSE_")}
_REPLY_TYPES |= {MessageType.PERSIST_RC, MessageType.SRUN_TIMEOUT}  # The latter answers REQUEST_JOB_END_TIME.
_REPLY_TYPES -= {MessageType.RESPONSE_UPDATE_JOB_MEM}  # Nodes send it to the controller as a request.
_INHERITED_FLAGS = int(HeaderFlag.GLOBAL_AUTH_KEY | HeaderFlag.CONNECTION | HeaderFlag.USE_BCAST_NETWORK)
_NO_CREDENTIAL = int(HeaderFlag.NO_AUTH_CRED)


def make_request(
    msg_type: int,
    record: Record | None,
    version: int,
    signer: FrameSigner,
    now_s: float,
    *,
    restrict_uid: int = ANY,
    flags: int = 0,
    forward: Forward | None = None,
) -> bytes:
    """Encode and sign a request frame, including its length prefix. Raises EncodeError."""
    body = encode_body(msg_type, record, version)
    auth = signer.auth_section(msg_type, body, now_s, restrict_uid, version)
    return encode_frame(Frame(msg_type, version, flags, body, auth, forward))


def is_signed_reply(msg_type: int, version: int) -> bool:
    """Return whether a reply of this type carries a credential in this protocol version.

    A reply that reuses a request's type is never signed, because its receiver could replay it as the daemon's request.
    """
    return msg_type in (_REPLY_TYPES if version <= Version.V22_05 else SIGNED_REPLIES)


def make_reply(
    request: Frame,
    msg_type: int,
    record: Record | bytes | None,
    *,
    signer: FrameSigner | None = None,
    now_s: float = 0,
    peer_uid: int = ANY,
    ret_list: list[RetItem] | None = None,
) -> bytes:
    """Encode the reply frame for `request`, including its length prefix.

    `record` may be a pre-encoded body. `signer`, `now_s` and `peer_uid` (the only uid that may decode the credential)
    apply only to signed replies: those of 22.05 and `SIGNED_REPLIES`. Raises ValueError if such a reply has no signer,
    because clients would reject it.
    """
    body = record if isinstance(record, bytes) else encode_body(msg_type, record, request.version)
    flags = request.flags & _INHERITED_FLAGS
    reply = Frame(msg_type, request.version, flags, body, ret_list=ret_list or [])
    if is_signed_reply(msg_type, request.version):
        if signer is None:
            raise ValueError(
                f"a reply of type {msg_type} must carry a credential in this Slurm version, so it needs a signer"
            )
        reply.auth = signer.auth_section(msg_type, body, now_s, peer_uid, request.version)
    else:
        reply.flags |= _NO_CREDENTIAL
    return encode_frame(reply)
