"""Storing a node's or login host's own credential (`flurm.controller.join.credential`)."""

import ssl
from pathlib import Path

from flurm.app.host_certificate import move_old_authorities, write_authorities
from flurm.app.key_installation import fetch_delivery
from flurm.config import Config
from flurm.controller.join.client import JoinError, JoinRejectedError
from flurm.controller.join.credential import HostCredential
from flurm.controller.join.tokens import JoinClaims, load_ca_certificates
from flurm.net.transport import AUTHORITIES_FILE


def store(state_dir: str, credential: HostCredential, claims: JoinClaims) -> None:
    """Store a credential that the cluster has enrolled, and the CAs from the join token."""
    certificates = (ssl.DER_cert_to_PEM_cert(certificate).encode() for certificate in claims.authorities)
    move_old_authorities(state_dir)
    write_authorities(state_dir, certificates)
    credential.save(state_dir)


def is_enrolled(config: Config) -> bool:
    """Return whether this host has a credential that the cluster does not reject."""
    if (credential := HostCredential.load(config.state_dir)) is None:
        return False
    move_old_authorities(config.state_dir)
    try:
        fetch_delivery(config, credential, 0)
    except JoinError as error:
        return not isinstance(error, JoinRejectedError)
    return True


def is_same_cluster(config: Config, claims: JoinClaims) -> bool:
    """Return whether a token names a CA or a controller that this host knows. Its signature may be from a newer key."""
    path = Path(config.state_dir, AUTHORITIES_FILE)
    known = {f"{entry.host}:{entry.port}" for entry in config.all_controllers}
    return claims.cluster == config.cluster_name and bool(
        known & {address.replace("[", "").replace("]", "") for address in claims.controllers}
        or (path.exists() and set(load_ca_certificates(str(path))) & set(claims.authorities))
    )
