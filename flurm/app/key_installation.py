"""Fetches a managed host's new keys and writes them. `flurm.controller.join.rotation` describes the procedure."""

import contextlib
import os
import secrets
import threading
import time
from pathlib import Path
from typing import Any

import structlog

from flurm import tls
from flurm.app.host_certificate import write_authorities
from flurm.config import Config, ConfigError, munge_key_path
from flurm.config.auth import supplied_jwt_key_path
from flurm.config.key_file import GRACE_S, NEXT_SUFFIX, key_id
from flurm.config.munge_key import read_key
from flurm.config.records import bracket_ipv6
from flurm.controller.join import client, tokens
from flurm.controller.join.certificates import publish_authorities
from flurm.controller.join.client import JoinError, JoinRejectedError
from flurm.controller.join.credential import ClusterKeys, HostCredential
from flurm.controller.join.messages import PREVIOUS_CA_NAME, JoinRequest, KeyDelivery, Step
from flurm.controller.join.tokens import CONTROLLER, JoinClaims
from flurm.core.records.cluster import format_host_id
from flurm.net.transport import AUTHORITIES_FILE, HOST_IDENTITY_FILE, ROTATION_FILE
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically
from flurm.tls.files import CA_KEY, PREVIOUS_IDENTITY, CertificateError
from flurm.tls.renewal import CERTIFICATE_DAYS

FETCH_TIMEOUT_S = 5.0
ERRORS = JoinError, ConfigError, StorageError, CertificateError, OSError, ValueError
"""The ways in which `replace_keys` can fail."""

log = structlog.get_logger(__name__)


def fetch_delivery(config: Config, credential: HostCredential, timeout_s: float) -> KeyDelivery | None:
    """Return this host's keys from the latest rotation, if any. Raises JoinError or OSError.

    JoinRejectedError means that the host must enrol again.
    """
    try:
        return call_as_host(config, credential, Step.FETCH, timeout_s).response.delivery
    except JoinError as error:
        if config.host_role == CONTROLLER and not isinstance(error, JoinRejectedError):
            with contextlib.suppress(JoinError):  # The CA may have been replaced while this controller was down.
                return call_as_host(config, credential, Step.FETCH, 0, server_name=PREVIOUS_CA_NAME).response.delivery
        raise


def renew_certificate(config: Config, timeout_s: float) -> None:
    """Fetch and store a new TLS certificate for this node or login host, and the present CAs. Raises one of ERRORS."""
    if (credential := HostCredential.load(config.state_dir)) is None:
        raise JoinError("this host has no credential; run `flurm join` here with a new token")
    response = call_as_host(config, credential, Step.CERTIFY, timeout_s).response
    _write_identity(config, response.ca_certificates, response.identity)


def _write_identity(config: Config, ca_certificates: bytes, identity: bytes) -> None:
    write_authorities(config.state_dir, [ca_certificates])
    if identity:  # The keys that 0.3.0 stored for a host that was off have none.
        write_atomically(Path(config.state_dir, HOST_IDENTITY_FILE), [identity], 0o600)


def call_as_host(
    config: Config,
    credential: HostCredential,
    step: Step,
    timeout_s: float,
    first: str = "",
    server_name: str | None = None,
    **fields: Any,
) -> client.Answer:
    """Send the leader's join server a request that this host has signed, trying the address `first` first."""
    is_controller = config.host_role == CONTROLLER
    name = config.member_name if is_controller else config.slurmd.node_name
    host_id, attempt = format_host_id(config.host_role or "", name), secrets.token_urlsafe(24)
    request = JoinRequest(
        "", name, attempt, step, host_id=host_id, signature=credential.sign(host_id, attempt), **fields
    )
    authorities = tokens.load_ca_certificates(config.raft_ca if is_controller else _authorities_path(config))
    addresses = tuple(f"{bracket_ipv6(entry.host)}:{config.join_port}" for entry in config.all_controllers)
    claims = JoinClaims(config.cluster_name, "", 0, authorities, tuple(sorted(addresses, key=first.__ne__)), ())
    return client.call(claims, request, timeout_s=timeout_s, server_name=server_name)


def replace_keys(config: Config, stopped: threading.Event) -> None:
    """Fetch any new keys and install them when they are due, unless `stopped` is set first."""
    credential, path = HostCredential.load(config.state_dir), munge_key_path(config)
    delivery = credential and fetch_delivery(config, credential, FETCH_TIMEOUT_S)
    if not (credential and delivery):
        return
    switch_s, next_path = time.monotonic() + delivery.delay_s, Path(path + NEXT_SUFFIX)
    if delivery.old_key_id == key_id(read_key(path, "munge_key")):
        keys = credential.unseal(delivery.sealed_keys)
        write_atomically(next_path, [keys.munge_key], 0o600)
        if keys.ca_certificate:
            _trust_both_cas(config, keys.ca_certificate, time.time() + delivery.delay_s + GRACE_S)
        if keys.ca_certificate and config.host_role != CONTROLLER:  # The daemon may restart after the switch.
            trusted = Path(_authorities_path(config))
            write_atomically(trusted, [keys.ca_certificate, trusted.read_bytes()], 0o644)
        if stopped.wait(max(switch_s - time.monotonic(), 0)):
            return
        _install(config, keys)
        log.info("installed the cluster's new keys", ca=bool(keys.ca_certificate))
    next_path.unlink(missing_ok=True)


def _trust_both_cas(config: Config, new_ca: bytes, until_s: float) -> None:
    """Keep connections working around the switch, which no two hosts make at exactly the same moment."""
    path = Path(config.state_dir, ROTATION_FILE)
    write_atomically(path, [new_ca, Path(_authorities_path(config)).read_bytes()], 0o644)
    os.utime(path, (until_s, until_s))


def _install(config: Config, keys: ClusterKeys) -> None:
    """Write the new keys. The MUNGE key comes last, so that an interrupted installation is repeated."""
    if keys.ca_key:
        authority = tls.CertificateAuthority.from_issued(tls.IssuedCertificate(keys.ca_certificate, keys.ca_key))
        certificate = Path(config.raft_certificate)
        hosts = tls.describe(certificate).hosts
        issued = tls.issue(authority, config.member_name, hosts, now_s=time.time(), days=CERTIFICATE_DAYS)
        files = {**tls.CertificateBundle.for_controller(authority, issued).files, CA_KEY: keys.ca_key}
        if Path(config.raft_ca).read_bytes() != authority.pem:  # Otherwise an interrupted installation is repeated.
            files[PREVIOUS_IDENTITY] = certificate.read_bytes() + Path(config.raft_key).read_bytes()
        tls.write_bundle(certificate.parent, tls.CertificateBundle(files), force=True)
        publish_authorities(config)
    elif keys.ca_certificate:
        _write_identity(config, keys.ca_certificate, keys.identity)
    if keys.jwt_key and (path := supplied_jwt_key_path(config)):  # Any other JWT key follows the MUNGE key.
        write_atomically(Path(path), [keys.jwt_key], Path(path).stat().st_mode & 0o777)
    write_atomically(Path(munge_key_path(config)), [keys.munge_key], 0o600)


def _authorities_path(config: Config) -> str:
    return f"{config.state_dir}/{AUTHORITIES_FILE}"
