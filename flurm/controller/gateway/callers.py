"""The functions that identify the gateway's callers. They run in the controller, which has the keys and the state."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.bridge import name_service
from flurm.controller.gateway.messages import Caller, HttpError
from flurm.net.gateway_client import cluster_authorization
from protocol.auth import CredentialError
from protocol.errors import ProtocolError
from protocol.frame import decode_frame
from protocol.gateway import Account, signed_text

if TYPE_CHECKING:
    from flurm.controller.environment import ControllerSystem


def verify_cluster_credential(system: ControllerSystem, proof: str, method: str, target: str, peer: str) -> Caller:
    """Return the user on a host of the cluster who has signed this request. Raises HttpError."""
    env = system.env
    try:
        frame = decode_frame(base64.b64decode(proof, validate=True), is_request=True)
        if frame.body != signed_text(method, target):
            raise HttpError(401, "the credential was created for another request")
        identity = env.authority.identify(frame, env.clock.time(), peer)
    except (ValueError, ProtocolError, CredentialError) as error:
        raise HttpError(401, f"the credential was rejected: {error}") from None
    name = name_service.user_name(identity.uid) or str(identity.uid)
    return Caller(identity.uid, identity.gid, name, is_daemon=env.authority.is_privileged(identity.uid))


def authorize_controller(system: ControllerSystem, method: str, target: str) -> str:
    """Return the `Authorization` header for a request of this controller to another's gateway."""
    return cluster_authorization(system.env.authority.signer, method, target)


def read_authority(system: ControllerSystem) -> str:
    """Return the cluster's CA certificates in PEM format. Raises HttpError."""
    try:
        return Path(system.env.config.raft_ca).read_text(errors="replace")
    except OSError as error:
        raise HttpError(503, f"cannot read the CA certificate: {error.strerror}") from error


def find_account(system: ControllerSystem, caller: Caller) -> Account:
    """Return a caller's account. The home directory is "/" if this host does not know the user."""
    try:
        home = name_service.get_passwd_entry(caller.name).pw_dir
    except KeyError:
        home = "/"
    return Account(system.env.config.cluster_name, caller.name, caller.uid, caller.gid, home)
