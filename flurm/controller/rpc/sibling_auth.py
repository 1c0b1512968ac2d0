"""Authenticates connections from federation siblings.

Only the active leader accepts them. The caller must be root or SlurmUser and name a member of the federation.
"""

import contextlib
import socket
import time
from typing import NamedTuple

import structlog

from flurm.bridge.federation.sibling_status import SiblingStatus
from flurm.controller.environment import ControllerEnvironment
from flurm.core.outcome import is_super_user
from flurm.core.records.name_case import ascii_lower
from flurm.net.persistent import PersistentRpcError
from flurm.net.server.listener import IncomingRequest
from flurm.net.server.sockets import send_all
from flurm.otp import OtpError, SystemPort
from protocol.auth import CredentialError, Identity
from protocol.dbd_constants import PersistType
from protocol.errno import Errno
from protocol.frame import decode_frame
from protocol.persist import InitReceived, PersistServer, PersistTarget, detect_persist_target

INBOUND_SUPERVISOR = "flurm_sibling_visits"
REPLY_TIMEOUT_S = 1.0
MAX_REQUEST_BYTES = 256 << 20

log = structlog.get_logger(__name__)


class SiblingSession(NamedTuple):
    """An authenticated inbound connection from a federation sibling."""

    connection: socket.socket
    server: PersistServer
    sibling: int
    name: str
    identity: Identity
    peer: tuple[str, int]
    connected_s: float = 0.0
    """When the connection was accepted, on the monotonic clock."""


def is_sibling_handshake(data: bytes) -> bool:
    """Return whether a frame opens a connection between federation controllers. Raises DecodeError."""
    if detect_persist_target(data) is not PersistTarget.CONTROLLER:
        return False
    return PersistServer(PersistTarget.CONTROLLER).receive_init(decode_frame(data)).init.persist_type == PersistType.FED


def accept_sibling(incoming: IncomingRequest, system: SystemPort[ControllerEnvironment]) -> None:
    """Reply to a federation sibling's handshake and, if accepted, start an actor for its connection.

    The connection replaces any earlier one from that sibling. Raises OSError or DecodeError.
    """
    env, server = system.env, PersistServer(PersistTarget.CONTROLLER, limit=MAX_REQUEST_BYTES)
    handshake = server.receive_init(decode_frame(incoming.data))
    name = ascii_lower(handshake.init.cluster_name or "")
    try:
        identity, sibling = _authenticate(handshake, name, incoming.peer[0], env)
    except PersistentRpcError as error:
        if error.code != Errno.ESLURM_IN_STANDBY_MODE:
            log.warning("refused a connection from a federation sibling", peer=incoming.peer[0], reason=str(error))
        send_all(
            incoming.connection, [server.refuse(error.code, str(error), version=handshake.version)], REPLY_TIMEOUT_S
        )
        return
    assert handshake.version is not None
    if env.accounts is not None:
        env.accounts.on_connection_accepted(incoming.data)
    send_all(incoming.connection, [server.accept(handshake.version)], REPLY_TIMEOUT_S)
    contact = env.published.contacts.setdefault(sibling, SiblingStatus())
    contact.address, contact.version = (
        (incoming.peer[0].removeprefix("::ffff:"), handshake.init.port),
        handshake.version,
    )
    session = SiblingSession(incoming.connection, server, sibling, name, identity, incoming.peer, time.monotonic())
    with contextlib.suppress(OtpError):
        system.start_child(INBOUND_SUPERVISOR, {"visitor": session})


def _authenticate(handshake: InitReceived, name: str, address: str, env: ControllerEnvironment) -> tuple[Identity, int]:
    """Validate the handshake of the federation sibling `name`, and return its identity and sibling ID.

    Raises PersistentRpcError.
    """
    if handshake.version is None:
        raise PersistentRpcError(Errno.SLURM_PROTOCOL_VERSION_ERROR)
    try:
        identity = env.authority.identify(handshake.frame, time.time(), address)
    except CredentialError as error:
        raise PersistentRpcError(Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR) from error
    cluster = env.published.cluster
    if not is_super_user(cluster, identity.uid):
        raise PersistentRpcError(
            Errno.ESLURM_USER_ID_MISSING,
            f"uid {identity.uid} is not root or SlurmUser, so it cannot connect as a federation sibling",
        )
    if not env.published.is_active_leader:
        raise PersistentRpcError(Errno.ESLURM_IN_STANDBY_MODE)
    sibling = cluster.federation.cluster_id_of(name) if cluster.federation else None
    if cluster.federation is None or sibling is None or sibling == cluster.federation.own:
        raise PersistentRpcError(
            Errno.ESLURM_INVALID_CLUSTER_NAME, f"cluster {name!r:.70} is not a known federation sibling of this cluster"
        )
    return identity, sibling
