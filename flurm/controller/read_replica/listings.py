"""Serving the RPCs that list jobs, steps, nodes, priorities and shares from the read replica.

The controller authenticates the request and signs the reply, so the replica needs no key. A short body comes back as
bytes. The replica keeps a long one and returns only its size and digest. It then gets the signed header and the
client's socket, so the body never passes through the controller. Until then, the controller can still answer instead.
A TLS session cannot leave its process, so the controller encrypts such a reply as the replica writes it.
"""

import contextlib
import secrets
import socket
import time
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgspec

from flurm.bridge import host_ids
from flurm.bridge.context import Context
from flurm.bridge.replies import NO_CHANGE, is_unchanged
from flurm.bridge.requests import authorize_rpc, lookup_rpc
from flurm.controller.read_replica.client import ReplicaClient
from flurm.controller.read_replica.messages import FEEDER, Answer, Read
from flurm.controller.read_replica.view import ReplicaView
from flurm.controller.rpc.exchange import SENT, ReplyFrame, ReplyFramer, RpcRequest
from flurm.controller.rpc.manager_calls import ManagerCall, ManagerCoroutine
from flurm.controller.rpc.routing import queried_job_ids
from flurm.net.server.sockets import send_blocks
from flurm.otp import OtpError
from flurm.util.threads import background_thread, blocking_section, hand_off_dispatcher
from protocol.auth.identity import Identity, Origin, TokenIdentity
from protocol.auth.k12 import body_digest
from protocol.chunked_body import BLOCK_BYTES, Body, ChunkedBody, iter_blocks
from protocol.codec import encode_body
from protocol.constants import MessageType
from protocol.exchange import is_signed_reply
from protocol.messages import NodeInfoResponse
from protocol.schema import Record

_JOB_CHANGES = attrgetter("job_changes")
LISTINGS: Final = {
    MessageType.REQUEST_JOB_INFO: _JOB_CHANGES,
    MessageType.REQUEST_JOB_USER_INFO: _JOB_CHANGES,
    MessageType.REQUEST_JOB_STEP_INFO: _JOB_CHANGES,
    MessageType.REQUEST_NODE_INFO: attrgetter("node_changes"),
    MessageType.REQUEST_JOB_STATE: None,
    MessageType.REQUEST_PRIORITY_FACTORS: None,
    MessageType.REQUEST_SHARE_INFO: None,
    MessageType.REQUEST_ASSOC_MGR_INFO: None,
}
"""The requests that the replica serves, each with the tracker of changes since a client's `last_update`, if any."""
KEEP_S = 30.0


class _Query(NamedTuple):
    """An authenticated listing request."""

    msg_type: int
    record: Record | None
    version: int
    uid: int
    gid: int
    caller_name: str | None
    now_s: int
    client_identity: TokenIdentity | None
    accepts_job_export: bool
    has_socket: bool
    origin: Origin | None = None


class _KeptBody(NamedTuple):
    """A body that waits in the replica for its socket."""

    token: str
    size: int
    digest: bytes


def is_listing(request: RpcRequest) -> bool:
    """Return whether a request's cost grows with the cluster. One that names its jobs is cheaper than a round trip."""
    record = request.record
    return request.frame.msg_type in LISTINGS and not (queried_job_ids(record) or getattr(record, "job_ids", None))


def serve_from_replica(
    replica: ReplicaClient, request: RpcRequest, context: Context, framer: ReplyFramer
) -> ManagerCoroutine[ReplyFrame | None]:
    """Return the replica's reply to an authorized listing request, or SENT, or None if the controller must answer."""
    frame, connection = request.frame, request.connection
    # The controller tracks the changes, so that a client gets the same answer from either process.
    if (get_tracker := LISTINGS[MessageType(frame.msg_type)]) is not None:
        changed_s = get_tracker(context.response_cache).changed_s(context.cluster, context.now_s)
        if is_unchanged(getattr(request.record, "last_update", 0), changed_s, context.now_s):
            return framer.reply(frame, *NO_CHANGE)
    query = _Query(
        frame.msg_type, request.record, context.version, context.uid, context.gid, context.caller_name, context.now_s,
        context.client_identity, context.accepts_job_export, isinstance(connection, socket.socket), context.origin,
    )  # fmt: skip
    try:
        answer: Answer | None = yield ManagerCall(FEEDER, Read(build_reply, (query,)))
    except OtpError:
        return None
    if answer is None or answer.value is None:
        return None
    msg_type, body = answer.value
    if not isinstance(body, _KeptBody):
        if len(body) >= BLOCK_BYTES:  # Signing it may take a while.
            hand_off_dispatcher()
        return framer.reply(frame, msg_type, body)
    stand_in = ChunkedBody((), (body.size,))
    stand_in.digests[msg_type] = body.digest
    head, _ = framer.reply(frame, msg_type, stand_in)
    send = _lend_socket if type(connection) is socket.socket else _relay
    return SENT if send(replica, connection, body.token, head, context.config.message_timeout) else None


def _relay(replica: ReplicaClient, connection: socket.socket, token: str, head: bytes, timeout_s: float) -> bool:
    """Pass a kept body from the replica to an encrypted connection. Return False if nothing was sent."""

    def lend() -> None:
        with writer:
            _lend_socket(replica, writer, token, head, timeout_s)

    hand_off_dispatcher()
    reader, writer = socket.socketpair()
    with reader, blocking_section():
        background_thread("waits for the read replica's listing", lend).start()
        blocks = iter(partial(reader.recv, BLOCK_BYTES), b"")
        if first := next(blocks, b""):
            send_blocks(connection, chain((first,), blocks), timeout_s)
    return bool(first)


def _lend_socket(replica: ReplicaClient, connection: socket.socket, token: str, head: bytes, timeout_s: float) -> bool:
    """Let the replica send a kept body. Return False if it has written nothing and never will."""
    duplicate = connection.dup()
    answer = replica.ask(send_reply, token, head, duplicate, timeout_s)
    if answer is not None and answer.has_failed:
        # The message may still be in a mailbox, so its descriptor must stay valid until the message is freed.
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
        return True
    duplicate.close()
    return answer is not None and bool(answer.value)


def build_reply(view: ReplicaView, query: _Query) -> tuple[int, bytes | _KeptBody] | None:
    """Run a listing's handler in the replica. Return None for anything but a response."""
    context = view.make_context(
        query.version, query.uid, query.gid, query.now_s, client_identity=query.client_identity,
        caller_name=query.caller_name, accepts_job_export=query.accepts_job_export,
    )  # fmt: skip
    record = query.record
    if record is not None and hasattr(record, "last_update"):
        record = msgspec.structs.replace(record, last_update=0)
    response: Any = authorize_rpc(query.msg_type, context) or lookup_rpc(query.msg_type).handler(record, context)
    if type(response) is not tuple:
        return None
    msg_type, content = response
    host_view = host_ids.view_of(Identity(query.uid, query.gid, origin=query.origin))
    if isinstance(content, NodeInfoResponse) and not host_view.differs:
        content = view.node_encoder.encode(content, query.version)
    content = host_ids.reply_to_host(msg_type, content, query.version, host_view)
    body = content if isinstance(content, Body) else encode_body(msg_type, content, query.version)
    if not query.has_socket or len(body) < BLOCK_BYTES:
        return msg_type, bytes(body)
    digest = body_digest(msg_type, body) if is_signed_reply(msg_type, query.version) else b""
    bodies, now_s = view.kept.setdefault(send_reply, {}), time.monotonic()
    for token, (_, kept_s) in bodies.copy().items():
        if now_s > kept_s + KEEP_S:
            bodies.pop(token, None)
    bodies[token := secrets.token_hex(8)] = body, now_s
    return msg_type, _KeptBody(token, len(body), digest)


def send_reply(view: ReplicaView, token: str, head: bytes, connection: socket.socket, timeout_s: float) -> bool:
    """Write a kept body to its client, in the replica. Return False if this replica does not have it."""
    with connection:
        body, _ = view.kept.get(send_reply, {}).pop(token, (None, 0.0))
        if body is not None:
            with contextlib.suppress(OSError):  # The client has left or does not read.
                send_blocks(connection, chain((head,), iter_blocks(body)), timeout_s)
    return body is not None
