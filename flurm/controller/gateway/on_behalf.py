"""The functions that make Slurm requests for the gateway's callers. They run in the controller."""

import queue
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from flurm.config.accounting import accounting_addresses, accounting_backend
from flurm.controller.gateway.messages import Caller, HttpError
from flurm.controller.rpc import forwarding
from flurm.core.records.name_case import ascii_lower
from flurm.net.gateway_client import gateway_endpoints
from flurm.net.persistent import PersistentRpcError, connect_to_accounting
from flurm.net.rpc import UnreachableError
from protocol.auth.identity import Identity
from protocol.auth.k12 import body_digest, body_with_digest
from protocol.auth.munge import ANY
from protocol.codec import decode_body, encode_body
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import EncodeError
from protocol.extensions import encode_request
from protocol.frame import Frame, decode_frame_head, encode_frame
from protocol.gateway import unsigned_frame
from protocol.personal_credentials import RedeemRequest
from protocol.request import Request
from protocol.schema import Record
from protocol.versions import NEWEST, OLDEST

if TYPE_CHECKING:
    from flurm.controller.environment import ControllerSystem

REPLY_TIMEOUT_S = 60.0
_STANDBY_ERRORS = (Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP)
_RETURN_CODES = (MessageType.RESPONSE_SLURM_RC, MessageType.RESPONSE_SLURM_RC_MSG)


class Relayed(NamedTuple):
    """An unsigned frame for the controller, with the name of its type, its ID and the client's address."""

    data: bytes
    name: str
    request_id: str
    peer: tuple[str, int]
    is_repeated: bool = False
    """Whether another gateway may have executed it."""


def ask_controller(system: ControllerSystem, caller: Caller, request: Relayed) -> tuple[bytes, tuple[str, ...]]:
    """Return the unsigned reply to a caller's request, and the addresses of all gateways. Raises HttpError."""
    env = system.env
    if not env.service.take_token(caller.uid, request.name, request.peer[0]):
        raise HttpError(504 if request.is_repeated else 429, "RPC rate limit exceeded; try again later")
    reply = _dispatch(system, caller.identity, request)
    return unsigned_frame(*reply), gateway_endpoints(env.config)


def redeem_code(system: ControllerSystem, request: RedeemRequest, peer: tuple[str, int]) -> None:
    """Have the leader exchange a code for a credential. Raises HttpError."""
    reply = ask_leader(system, request, peer)
    if reply.return_code:
        text = getattr(reply, "err_msg", None)
        raise HttpError(403, text) if text else HttpError(503, "the controller is busy")


def ask_leader(system: ControllerSystem, request: Request[None], peer: tuple[str, int] = ("127.0.0.1", 0)) -> Any:
    """Send a request as this controller, and return the reply with its return code. Raises HttpError."""
    signer = system.env.authority.signer
    body = encode_body(MessageType.REQUEST_FORWARD_DATA, encode_request(request), NEWEST)
    relayed = Relayed(unsigned_frame(MessageType.REQUEST_FORWARD_DATA, NEWEST, body), "", "", peer)
    msg_type, version, body = _dispatch(system, Identity(signer.uid, signer.gid), relayed)
    return decode_body(msg_type, body, version)


def _dispatch(system: ControllerSystem, user: Identity, request: Relayed) -> tuple[int, int, bytes]:
    """Pass a request to the connection handlers, and return the type, version and body of the reply."""
    env = system.env
    if not env.listener.is_open:
        raise HttpError(503, "the controller is not serving clients")
    if len(request.data) > env.listener.max_message:
        raise HttpError(413, "the request is larger than the controller accepts")
    request_id = request.request_id or (env.request_ids.next() if env.request_ids else "")
    forwarded = forwarding.ForwardedRequest(
        request_id, request.data, user.uid, user.gid, request.peer, user_name=user.name,
        may_forward=True, is_local=True, is_retry=request.is_repeated, is_from_gateway=True,
    )  # fmt: skip
    connection = forwarding.LocalConnection(forwarded, env.published)
    env.listener.enqueue_forwarded(connection)
    try:
        reply = connection.replies.get(timeout=REPLY_TIMEOUT_S)
    except queue.Empty:
        reply = None
    if reply is None:
        raise HttpError(504, "the controller did not reply")
    head, body = decode_frame_head(reply[0]), bytes(reply[1])
    if head.msg_type in _RETURN_CODES and int.from_bytes(body[:4], "big") in _STANDBY_ERRORS:
        raise HttpError(503, "the controller cannot reach a leader")
    return head.msg_type, head.version, body


def unreachable_node(name: str) -> HttpError:
    """Return the refusal for a node that does not answer. An unknown node gets the same, because of PrivateData."""
    return HttpError(502, f"node {name[:64]} does not respond")


def sign_for_node(
    system: ControllerSystem, caller: Caller, name: str, record: Record | None
) -> tuple[tuple[str, int], bytes]:
    """Return a node's address, and a REQUEST_FORWARD_DATA with the caller's credential. Raises HttpError."""
    body = encode_body(MessageType.REQUEST_FORWARD_DATA, record, NEWEST)
    address, frame, _ = sign_digest_for_node(system, caller, name, body_digest(MessageType.REQUEST_FORWARD_DATA, body))
    return address, encode_frame(msgspec.structs.replace(frame, body=body))


def sign_digest_for_node(
    system: ControllerSystem, caller: Caller, name: str, digest: bytes
) -> tuple[tuple[str, int], Frame, bool]:
    """Like `sign_for_node`, but the frame lacks its body, which thus need not enter the controller.

    The last result is whether the node is up.
    """
    env, msg_type = system.env, MessageType.REQUEST_FORWARD_DATA
    if (cluster := env.published.known_cluster) is None:
        raise HttpError(503, "the controller is starting")
    if (node := cluster.nodes.get(name)) is None or node.facts is None:  # It has never registered.
        raise unreachable_node(name)
    version = node.facts.protocol_version or OLDEST
    auth = env.authority.signer_as(caller.identity).auth_section(
        msg_type, body_with_digest(msg_type, digest), env.clock.time(), env.node_uids.get(name, ANY), version
    )
    return (node.address or node.hostname or name, node.port), Frame(msg_type, version, auth=auth), node.is_up


def ask_accounting(
    system: ControllerSystem, caller: Caller, msg_type: int, record: Record | None, version: int
) -> bytes:
    """Return the unsigned reply to a caller's accounting query. Raises HttpError."""
    config = system.env.config
    if accounting_backend(config) == "nobody":
        raise HttpError(404, "accounting storage is disabled")
    # This controller comes first, so that the query does not wait for one that is down.
    addresses = sorted(accounting_addresses(config), key=lambda address: address[0] != config.slurmctld_host)
    try:
        with connect_to_accounting(
            addresses,
            ascii_lower(config.cluster_name),
            system.env.authority.signer_as(caller.identity),
            max_version=version,
            silence_s=config.tcp_timeout,
        ) as connection:
            reply_type, body = connection.ask_packed(msg_type, record)
            return unsigned_frame(reply_type, connection.version, body)
    except UnreachableError as error:
        raise HttpError(503, f"accounting storage is unavailable: {error}") from error
    except (PersistentRpcError, EncodeError) as error:
        raise HttpError(400, f"accounting refused the query: {error}") from error
