"""The leader's side of `flurm cluster rotate-keys`.

1. One command stores the new keys, encrypted to each recipient's credential, and the time of the switch.
2. The hosts learn of it at their next poll. Each asks the join server for its keys, with a request that it signs with
   its credential. The MUNGE key proves nothing in this exchange, and TLS proves that the answer is a controller's.
3. All hosts install the keys at the same moment (`flurm.app.key_installation`), and accept the old MUNGE key for
   a few more seconds (`flurm.config.key_file`). A node that has not asked by then must enrol again.

The leader can change at any point, because the procedure has no other state.
"""

import secrets
import time
from collections.abc import Callable, Collection, Iterable

from flurm import tls
from flurm.bridge.cluster_config import poll_interval_s
from flurm.config.key_file import GRACE_S, key_id
from flurm.config.munge_key import GENERATED_KEY_BYTES
from flurm.controller.join.credential import ClusterKeys, is_signed_by, seal
from flurm.controller.join.messages import JoinRequest, JoinResponse, KeyDelivery
from flurm.controller.join.tokens import CONTROLLER, LOGIN, NODE
from flurm.core.commands import AnyCommand, DeliverKeys, RotateKeys
from flurm.core.nodes.host_credentials import STALE, is_rotating
from flurm.core.records.cluster import Cluster, EnrolledHost, KeyRotation
from flurm.tls.issuing import issue_for_host
from flurm.tls.renewal import AUTHORITY_DAYS, CERTIFICATE_DAYS

FETCH_TIME_S = 8
"""The time that a host has for fetching its keys, in addition to that until its next poll."""


def find_recipients(cluster: Cluster, members: Iterable[str], munge_key: bytes) -> list[EnrolledHost]:
    """Return the hosts that are still part of the cluster and were given its present MUNGE key."""
    names, current = {CONTROLLER: set(members), NODE: cluster.nodes}, key_id(munge_key)
    hosts = (
        host
        for host in cluster.hosts.values()
        if host.role == LOGIN or host.is_automatic or host.name in names[host.role]
    )
    return sorted((host for host in hosts if host.key_id == current), key=lambda host: host.id)


def build_command(
    cluster: Cluster, recipients: Iterable[EnrolledHost], munge_key: bytes, now_s: int, *, replaces_ca: bool
) -> RotateKeys:
    """Generate new keys, and return the command that hands them to `recipients`."""
    new_key, jwt_key = secrets.token_bytes(GENERATED_KEY_BYTES), secrets.token_bytes(GENERATED_KEY_BYTES)
    authority = tls.IssuedCertificate(b"", b"")
    if replaces_ca:
        authority = tls.new_authority(cluster.settings.cluster_name, now_s=now_s, days=AUTHORITY_DAYS)
    issuer = tls.CertificateAuthority.from_issued(authority) if replaces_ca else None

    def keys_for(host: EnrolledHost) -> ClusterKeys:
        """Return the keys of a host's role."""
        if host.role == CONTROLLER:
            return ClusterKeys(new_key, authority.certificate, authority.key, jwt_key)
        identity = issue_for_host(issuer, host.role, host.name, now_s=now_s, days=CERTIFICATE_DAYS) if issuer else b""
        return ClusterKeys(new_key, authority.certificate, identity=identity)

    sealed = tuple(host.with_(sealed_keys=seal(keys_for(host), host.public_key)) for host in recipients)
    switch_s = now_s + FETCH_TIME_S + int(2 * poll_interval_s(len(cluster.nodes)))
    rotation = KeyRotation(key_id(munge_key), key_id(new_key), now_s, switch_s, switch_s + GRACE_S + 1, replaces_ca)
    return RotateKeys(now_s=now_s, user_id=0, rotation=rotation, recipients=sealed)


def authenticate(cluster: Cluster, request: JoinRequest) -> EnrolledHost | None:
    """Return the host that has signed a request for new keys, or None."""
    host = cluster.hosts.get(request.host_id)
    return host if host and is_signed_by(host.public_key, request.signature, host.id, request.attempt) else None


def authenticate_automatic_host(
    cluster: Cluster, request: JoinRequest, munge_key: bytes, now_s: float
) -> EnrolledHost | None:
    """Return the automatic host that has signed a request in its own name, unless it has missed a change of keys."""
    host = authenticate(cluster, request)
    if host is None or not host.is_automatic or host.name != request.node:
        return None
    return host if host.key_id == key_id(munge_key) or is_rotating(cluster, now_s) else None


def is_late_spare(cluster: Cluster, host: EnrolledHost, members: Collection[str], now_s: float) -> bool:
    """Return whether a spare was offline during the latest rotation. It may be stolen, like a node that was."""
    latest = cluster.key_rotation
    has_missed = latest is not None and not latest.is_running(now_s) and host.key_id != latest.key_id
    return has_missed and host.is_automatic and host.name not in members


def deliver(
    cluster: Cluster, host: EnrolledHost, munge_key: bytes, commit: Callable[[AnyCommand], JoinResponse | None]
) -> JoinResponse:
    """Answer a host's request for new keys. `commit` returns the response to a command that fails."""
    rotation, current = cluster.key_rotation, key_id(munge_key)
    if rotation is None or not host.sealed_keys or current not in (rotation.old_key_id, rotation.key_id):
        return JoinResponse(error="" if host.key_id == current else STALE)
    if host.key_id != rotation.key_id and (failure := commit(DeliverKeys(now_s=int(time.time()), id=host.id))):
        return failure
    return JoinResponse(delivery=KeyDelivery(host.sealed_keys, rotation.old_key_id, rotation.switch_s - time.time()))
