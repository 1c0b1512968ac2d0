"""The gateway's routes that relay Slurm requests to the controller, to a node and to accounting.

A request and a response are each one Slurm frame without length prefix or credential. The client's flags and
forwarding list are dropped, and no credential of the cluster reaches the client.
"""

import re
import zlib
from functools import partial

from starlette.requests import HTTPConnection, Request
from starlette.responses import Response

from flurm.controller.gateway import allowed, on_behalf
from flurm.controller.gateway.handling import Caller, HttpError, begin_waiting, in_controller, in_thread, read_body
from flurm.net import rpc
from protocol.auth.k12 import body_digest
from protocol.codec import decode_body, message_name
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.extensions import SLOW_TIMEOUT_S, find_extension
from protocol.frame import Frame, decode_frame, encode_frame
from protocol.gateway import COMPRESSION, CONTROLLERS_HEADER, REPEATED_HEADER, REQUEST_ID_HEADER, unsigned_frame
from protocol.schema import Record
from protocol.versions import is_supported

MAX_REQUEST_BYTES, MAX_QUERY_BYTES, MAX_NODE_RESPONSE_BYTES = 8 << 20, 64 << 10, 16 << 20
NODE_TIMEOUT_S = 5.0
MIN_COMPRESSED_BYTES, COMPRESSION_LEVEL = 8 << 10, 2
_RELAYED_BY_CONTENT = (MessageType.REQUEST_FORWARD_DATA, MessageType.REQUEST_UPDATE_NODE)
_REQUEST_ID = re.compile(r"[A-Za-z0-9_-]{16,64}")


async def to_controller(request: Request, caller: Caller) -> Response:
    """Execute a request as the caller. Requests with the same ID are executed once, whichever gateway gets them."""
    if not _REQUEST_ID.fullmatch(request_id := request.headers.get(REQUEST_ID_HEADER, "")):
        raise HttpError(400, f"expected a header {REQUEST_ID_HEADER} of 16 to 64 letters and digits")
    frame = await _read_frame(request, MAX_REQUEST_BYTES)
    record = _decode(frame) if frame.msg_type in _RELAYED_BY_CONTENT else None
    extension = find_extension(allowed.CONTROLLER_EXTENSIONS, record)
    if not (frame.msg_type in allowed.CONTROLLER_REQUESTS or extension or allowed.only_resumes(record)):
        raise _not_relayed(frame)
    if extension and extension.is_waiting:
        await begin_waiting(request)
    relayed = on_behalf.Relayed(
        unsigned_frame(frame.msg_type, frame.version, frame.body),
        message_name(frame.msg_type),
        f"gateway/{caller.uid}/{request_id}",
        peer_of(request),
        REPEATED_HEADER in request.headers,
    )
    reply, endpoints = await in_controller(request, on_behalf.ask_controller, caller, relayed)
    return await _respond(request, reply, {CONTROLLERS_HEADER: ",".join(endpoints)})


async def to_node(request: Request, caller: Caller) -> Response:
    """Send a request to a node as the caller. Neither it nor the response passes through the controller."""
    frame, name = await _read_frame(request, MAX_REQUEST_BYTES), request.path_params["name"]
    record = _decode(frame, MAX_REQUEST_BYTES) if frame.msg_type == MessageType.REQUEST_FORWARD_DATA else None
    if (extension := find_extension(allowed.NODE_EXTENSIONS, record)) is None:
        raise _not_relayed(frame)
    if extension.is_waiting:
        await begin_waiting(request)
    digest = await in_thread(body_digest, frame.msg_type, frame.body)
    address, signed, is_up = await in_controller(request, on_behalf.sign_digest_for_node, caller, name, digest)
    signed.body = frame.body
    connect_s = NODE_TIMEOUT_S if is_up else rpc.DOWN_NODE_CONNECT_S
    send = partial(rpc.send, connect_s=connect_s, limit=MAX_NODE_RESPONSE_BYTES)
    timeout_s = SLOW_TIMEOUT_S if extension.is_slow else NODE_TIMEOUT_S
    try:
        reply = await in_thread(lambda: send(address, encode_frame(signed), timeout_s=timeout_s).frame)
    except rpc.UnreachableError, ProtocolError:
        raise on_behalf.unreachable_node(name) from None
    return Response(unsigned_frame(reply.msg_type, reply.version, reply.body))


async def to_accounting(request: Request, caller: Caller) -> Response:
    """Send one query to accounting as the caller."""
    frame = await _read_frame(request, MAX_QUERY_BYTES)
    if frame.msg_type not in allowed.ACCOUNTING_QUERIES:
        raise _not_relayed(frame)
    query = frame.msg_type, _decode(frame), frame.version
    return await _respond(request, await in_controller(request, on_behalf.ask_accounting, caller, *query), {})


async def _respond(request: Request, reply: bytes, headers: dict[str, str]) -> Response:
    """Compress a long reply if the client asks for that. The records of a listing are much alike."""
    if len(reply) < MIN_COMPRESSED_BYTES or request.headers.get("accept-encoding") != COMPRESSION:
        return Response(reply, headers=headers)
    packed = await in_thread(zlib.compress, reply, COMPRESSION_LEVEL)
    return Response(packed, headers=headers | {"Content-Encoding": COMPRESSION})


def peer_of(request: HTTPConnection) -> tuple[str, int]:
    """Return the client's address, which is this host's on a Unix socket."""
    return (request.client.host, request.client.port) if request.client else ("127.0.0.1", 0)


async def _read_frame(request: Request, max_bytes: int) -> Frame:
    try:
        frame = decode_frame(await read_body(request, max_bytes), is_request=True)
    except ProtocolError as error:
        raise HttpError(400, f"the request is malformed: {error}") from None
    if not is_supported(frame.version):
        raise HttpError(400, "the request's protocol version is not supported")
    return frame


def _decode(frame: Frame, max_bytes: int = MAX_QUERY_BYTES) -> Record | None:
    if len(frame.body) > max_bytes:
        raise HttpError(413, f"the request is larger than {max_bytes} bytes")
    try:
        return decode_body(frame.msg_type, frame.body, frame.version)
    except ProtocolError as error:
        raise HttpError(400, f"the request is malformed: {error}") from None


def _not_relayed(frame: Frame) -> HttpError:
    text = f"this is not available from outside the cluster ({message_name(frame.msg_type)}); run it on a cluster host"
    return HttpError(403, text)
