"""Fetches a managed host's new keys and writes them. `flurm.controller.join.rotation` describes the procedure."""

from __future__ import annotations

import secrets
import threading
import time
from pathlib import Path
from typing import Any

import structlog

from flurm import tls
from flurm.config import Config, ConfigError, munge_key_path
from flurm.config.auth import supplied_jwt_key_path
from flurm.config.key_file import NEXT_SUFFIX, key_id
from flurm.config.munge_key import read_key
from flurm.config.records import bracket_ipv6
from flurm.controller.join import client, tokens
from flurm.controller.join.client import JoinError
from flurm.controller.join.credential import ClusterKeys, HostCredential
from flurm.controller.join.messages import JoinRequest, KeyDelivery, Step
from flurm.controller.join.tokens import CONTROLLER, JoinClaims
from flurm.core.records.cluster import format_host_id
from flurm.net.gateway_client import AUTHORITIES_FILE
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically
from flurm.tls.files import CA_KEY, CertificateError
from flurm.tls.renewal import CERTIFICATE_DAYS

FETCH_TIMEOUT_S = 5.0
ERRORS = JoinError, ConfigError, StorageError, CertificateError, OSError, ValueError
"""The ways in which `replace_keys` can fail."""

log = structlog.get_logger(__name__)


def fetch_delivery(config: Config, credential: HostCredential, timeout_s: float) -> KeyDelivery | None:
    """Return this host's keys from the latest rotation, if any. Raises JoinError or OSError.

    JoinRejectedError means that the host must enrol again.
    """
    return call_as_host(config, credential, Step.FETCH, timeout_s).response.delivery


def call_as_host(
    config: Config, credential: HostCredential, step: Step, timeout_s: float, first: str = "", **fields: Any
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
    return client.call(claims, request, timeout_s=timeout_s)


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
        if keys.ca_certificate and config.host_role != CONTROLLER:  # The daemon may restart after the switch.
            trusted = Path(_authorities_path(config))
            write_atomically(trusted, [keys.ca_certificate, trusted.read_bytes()], 0o644)
        if stopped.wait(max(switch_s - time.monotonic(), 0)):
            return
        _install(config, keys)
        log.info("installed the cluster's new keys", ca=bool(keys.ca_certificate))
    next_path.unlink(missing_ok=True)


def _install(config: Config, keys: ClusterKeys) -> None:
    """Write the new keys. The MUNGE key comes last, so that an interrupted installation is repeated."""
    if keys.ca_key:
        authority = tls.CertificateAuthority.from_issued(tls.IssuedCertificate(keys.ca_certificate, keys.ca_key))
        certificate = Path(config.raft_certificate)
        hosts = tls.describe(certificate).hosts
        issued = tls.issue(authority, config.member_name, hosts, now_s=time.time(), days=CERTIFICATE_DAYS)
        files = {**tls.CertificateBundle.for_controller(authority, issued).files, CA_KEY: keys.ca_key}
        tls.write_bundle(certificate.parent, tls.CertificateBundle(files), force=True)
    elif keys.ca_certificate:
        write_atomically(Path(_authorities_path(config)), [keys.ca_certificate], 0o644)
    if keys.jwt_key and (path := supplied_jwt_key_path(config)):  # Any other JWT key follows the MUNGE key.
        write_atomically(Path(path), [keys.jwt_key], Path(path).stat().st_mode & 0o777)
    write_atomically(Path(munge_key_path(config)), [keys.munge_key], 0o600)


def _authorities_path(config: Config) -> str:
    return f"{config.state_dir}/{AUTHORITIES_FILE}"
