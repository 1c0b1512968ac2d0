"""Lets siblings in: root or SlurmUser, in the name of a member of the federation, at the controller in charge."""

from __future__ import annotations

import contextlib
import socket
import time
from typing import NamedTuple

import structlog

from actors.environment import ControllerEnvironment
from actors.net.listener import Arrival
from actors.net.sockets import send_all
from flurm.bridge.federation.contacts import Contact
from flurm.core.outcome import is_super_user
from flurm.core.records.case import lowered
from flurm.net.persistent import TurnedDown
from flurm.otp import OtpError, SystemPort
from protocol.auth import CredentialError, Identity
from protocol.dbd_constants import PersistType
from protocol.errno import Errno
from protocol.frame import decode_frame
from protocol.persist import Form, Opening, PersistServer, form_of

__all__ = ["Visitor", "is_of_a_sibling", "welcome"]

VISITS = "flurm_sibling_visits"
ANSWER_S = 1.0
MOST_REQUEST = 256 << 20

log = structlog.get_logger(__name__)


class Visitor(NamedTuple):
    """A sibling that has been let in."""

    connection: socket.socket
    server: PersistServer
    sibling: int
    name: str
    identity: Identity
    peer: tuple[str, int]
    since_s: float = 0.0
    """On the monotonic clock."""


def is_of_a_sibling(data: bytes) -> bool:
    """Whether a frame opens a connection between the controllers of a federation. Raises DecodeError."""
    if form_of(data) is not Form.CONTROLLER:
        return False
    return PersistServer(Form.CONTROLLER).receive_init(decode_frame(data)).init.persist_type == PersistType.FED


def welcome(arrival: Arrival, system: SystemPort[ControllerEnvironment]) -> None:
    """Answer such an opening; who is let in has a visit, which ends his earlier one. Raises OSError, DecodeError."""
    env, server = system.env, PersistServer(Form.CONTROLLER, limit=MOST_REQUEST)
    opening = server.receive_init(decode_frame(arrival.data))
    name = lowered(opening.init.cluster_name or "")
    try:
        identity, sibling = _checked(opening, name, arrival.peer[0], env)
    except TurnedDown as refusal:
        if refusal.number != Errno.ESLURM_IN_STANDBY_MODE:
            log.warning("refused a connection from a federation sibling", peer=arrival.peer[0], reason=str(refusal))
        send_all(arrival.connection, [server.refuse(refusal.number, str(refusal), version=opening.version)], ANSWER_S)
        return
    assert opening.version is not None
    if env.accounts is not None:
        env.accounts.has_let_in(arrival.data)
    send_all(arrival.connection, [server.accept(opening.version)], ANSWER_S)
    contact = env.published.contacts.setdefault(sibling, Contact())
    contact.came_from, contact.version = (arrival.peer[0].removeprefix("::ffff:"), opening.init.port), opening.version
    visitor = Visitor(arrival.connection, server, sibling, name, identity, arrival.peer, time.monotonic())
    with contextlib.suppress(OtpError):
        system.start_child(VISITS, {"visitor": visitor})


def _checked(opening: Opening, name: str, address: str, env: ControllerEnvironment) -> tuple[Identity, int]:
    if opening.version is None:
        raise TurnedDown(Errno.SLURM_PROTOCOL_VERSION_ERROR)
    try:
        identity = env.authority.identify(opening.frame, time.time(), address)
    except CredentialError as error:
        raise TurnedDown(Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR) from error
    cluster = env.published.cluster
    if not is_super_user(cluster, identity.uid):
        raise TurnedDown(
            Errno.ESLURM_USER_ID_MISSING,
            f"uid {identity.uid} is not root or SlurmUser, so it cannot connect as a federation sibling",
        )
    if not env.published.in_charge:
        raise TurnedDown(Errno.ESLURM_IN_STANDBY_MODE)
    sibling = cluster.federation.number_of(name) if cluster.federation else None
    if cluster.federation is None or sibling is None or sibling == cluster.federation.own:
        raise TurnedDown(
            Errno.ESLURM_INVALID_CLUSTER_NAME, f"cluster {name!r:.70} is not a known federation sibling of this cluster"
        )
    return identity, sibling
