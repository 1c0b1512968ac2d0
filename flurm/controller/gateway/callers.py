"""The functions that identify the gateway's callers. They run in the controller, which has the keys and the state."""

import base64
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.bridge.personal_credentials import REMOTE_ACCESS_OFF
from flurm.controller.gateway.messages import Caller, HttpError
from flurm.core import personal_credentials
from flurm.core.records.cluster import Cluster
from flurm.net.gateway_client import cluster_authorization
from flurm.slurm import name_service
from protocol.auth import CredentialError, Identity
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
    name = identity.name or name_service.user_name(identity.uid) or str(identity.uid)
    is_daemon = env.authority.is_privileged(identity.uid)
    return Caller(identity.uid, identity.gid, name, is_daemon=is_daemon, compared_name=identity.name)


def verify_personal_credential(system: ControllerSystem, digest: str) -> Caller:
    """Return the user whose personal credential has this digest. Raises HttpError."""
    env = system.env
    found = personal_credentials.find(_current_state(system), digest, env.clock.time(), is_code=False)
    if found is None:
        advice = "run `flurm login --laptop` on a host of the cluster, and then the printed command here"
        raise HttpError(401, f"your login has expired or was revoked; {advice}")
    ids = name_service.uid_and_gid(found.user_name)
    if ids is None or ids[0] != found.user_id or not env.authority.is_user_allowed(found.user_id):
        raise HttpError(401, f"the account {found.user_name} has been removed or changed, or may not use this cluster")
    try:
        identity = env.authority.check_user_name(Identity(*ids, name=found.user_name))
    except CredentialError as error:
        raise HttpError(401, str(error)) from None
    return Caller(*ids, found.user_name, is_remote=True, compared_name=identity.name)


def require_known_secret(system: ControllerSystem, *digests: str) -> None:
    """Raise HttpError unless one of these is a code or credential, so that a guess never reaches the leader."""
    if not any(digest in _current_state(system).personal_credentials for digest in digests):
        raise HttpError(403, personal_credentials.INVALID_CODE)


def _current_state(system: ControllerSystem) -> Cluster:
    """Return the state, unless remote access is off or this controller may have missed a revocation."""
    env = system.env
    cluster = env.published.known_cluster
    if cluster is None or not env.listener.is_open or env.published.is_alone or env.published.is_diverged:
        raise HttpError(503, "the controller is starting, or is cut off from the others")
    if not env.config.remote_access:
        raise HttpError(403, REMOTE_ACCESS_OFF)
    return cluster


def find_user(system: ControllerSystem, text: str) -> tuple[int, str] | None:
    """Return the uid and name for a name or number, or None if there is no such user."""
    try:
        entry = name_service.get_passwd_entry(text)
    except KeyError:
        return None
    return entry.pw_uid, entry.pw_name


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
    config = system.env.config
    return Account(config.cluster_name, caller.name, caller.uid, caller.gid, home, config.slurm_conf is not None)
