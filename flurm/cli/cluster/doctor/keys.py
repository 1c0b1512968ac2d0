"""Doctor checks that keys and certificates exist, are readable and private, and do not expire soon."""

import os
import time
from collections.abc import Iterator
from pathlib import Path

from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, failure, note, ok, warning
from flurm.cli.cluster.doctor.web_access import check_web_access
from flurm.cli.cluster.startup_advice import AUTOMATIC_RENEWAL_ADVICE
from flurm.config import Config, ConfigError, munge_key_path, slurm_key_path, tls_files
from flurm.config.auth import load_provider_keys
from flurm.config.jwks import JWKS_SUFFIX, KeySet
from flurm.config.munge_key import DENY_NONE, DENY_OTHERS, SYSTEM_SOCKET, is_munged_key_unreadable, read_key
from flurm.net.transport import switched_cluster
from flurm.tls.files import CertificateError, describe, find_issuers, read_certificate

EXPIRY_WARNING_DAYS = 30
_DAY_S = 86400


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on this host's authentication keys and TLS certificates."""
    config = context.config
    if config.host_role:
        yield _check_encryption(config)
    if context.is_served and context.status is None and not _holds_certificate(context):
        yield ok("the controller accepts this user's credentials")
        return
    yield _check_auth_key(
        config, needs_existing_key=context.is_node_only or not (context.is_controller or context.pings)
    )
    if context.is_controller and is_munged_key_unreadable(config):
        yield warning(
            f"this user cannot read the key of the munged at {SYSTEM_SOCKET}, so FLURM uses a different MUNGE key",
            "to use Slurm's client commands, set SLURM_CONF to the path that `flurm start` prints",
        )
    if context.is_node_only or config.host_role == "login":
        return
    yield from _check_jwt_keys(config)
    if context.is_controller:
        yield from check_web_access(config)
    if not context.is_controller and not os.access(config.raft_certificate, os.F_OK):
        advice = (
            f"to make this host a controller, add it to `controllers` as {config.controller_name}"
            if config.controllers
            else "to make this host the controller, set slurmctld_host to an address of this host"
        )
        yield note("this host is not a controller, so it needs no certificate", advice)
    else:
        yield from _check_certificates(config)


def _check_encryption(config: Config) -> Finding:
    """Check that a joined host uses TLS with all others."""
    try:
        cluster = switched_cluster(config)
    except OSError as error:
        return failure(f"cannot read the cluster's TLS settings: {error}", "restart this host's daemon")
    enrol = "run `flurm join` with a new token on a host that joined under 0.2.0 or with `flurmd --token`"
    if cluster is None:
        return warning("this host does not encrypt its connections yet", f"upgrade all controllers, and {enrol}")
    if hosts := ", ".join(sorted(cluster.plain_hosts)):
        return warning(f"connections to these nodes are not encrypted: {hosts}", f"upgrade their daemons, and {enrol}")
    return ok("connections to the other hosts are encrypted")


def _holds_certificate(context: DoctorContext) -> bool:
    """Return whether this is one of several controllers, whose certificate matters even while it is stopped."""
    return context.is_controller and len(context.addresses) > 1 and os.access(context.config.raft_key, os.R_OK)


def check_accounting_keys(config: Config) -> Iterator[Finding]:
    """Yield findings on the keys of the accounting daemon."""
    yield _check_auth_key(config, needs_existing_key=True)
    yield from _check_jwt_keys(config)


def _check_auth_key(config: Config, *, needs_existing_key: bool) -> Finding:
    """Check the MUNGE or auth/slurm key.

    `needs_existing_key` means that the daemon needs a controller's key and cannot generate its own.
    """
    if config.auth_type == "none":
        return warning(
            "auth_type is none: requests are not authenticated, so anyone can act as any user",
            "remove auth_type from the configuration to use MUNGE authentication",
        )
    if config.auth_type == "slurm":
        return _check_key_file(
            config, "slurm_key", slurm_key_path(config), needs_existing_key, min_bytes=1, forbidden=DENY_OTHERS
        )
    return _check_key_file(config, "munge_key", munge_key_path(config), needs_existing_key)


def _check_jwt_keys(config: Config) -> Iterator[Finding]:
    """Yield `flurm doctor` results for the JWT signing key and the JWKS file, if configured."""
    if config.jwt_key:
        yield _check_key_file(config, "jwt_key", config.jwt_key, min_bytes=1, forbidden=DENY_NONE)
    yield from _check_jwks(config)


def _check_key_file(
    config: Config, name: str, path: str, needs_existing_key: bool = False, **requirements: int
) -> Finding:
    """Check that the key file of the setting `name` is usable or will be generated at startup.

    `needs_existing_key` means that the daemon cannot generate its own key. `requirements` are the minimum size and
    forbidden permission bits, passed to `read_key`.
    """
    if getattr(config, name) is None and path.startswith(config.state_dir) and not os.access(path, os.F_OK):
        if needs_existing_key or len(config.controllers) > 1:
            advice = (
                f"copy the key of the first controller to this host and set {name} to its path; all hosts need the "
                "same key"
            )
            return (failure if needs_existing_key else warning)(f"there is no key at {path}", advice)
        return ok(f"the authentication key will be created at the first start: {path}")
    try:
        read_key(path, name, **requirements)
        if name == "slurm_key" and path.endswith(JWKS_SUFFIX):
            KeySet(path)
    except ConfigError as error:
        problem, _, advice = error.expected.partition("; ")
        needed = "a valid JSON Web Key Set" if path.endswith(JWKS_SUFFIX) else "a key of random bytes"
        return failure(
            f"{name} {path}: {problem}", advice or f"put {needed} in that file, and use the same file on all hosts"
        )
    return ok(f"{name} {path}")


def _check_jwks(config: Config) -> Iterator[Finding]:
    """Yield whether the identity provider's public keys (JWKS) can be loaded, if configured."""
    try:
        if load_provider_keys(config) is not None:
            yield ok(f"jwks {config.jwks}")
    except ConfigError as error:
        problem, _, advice = error.expected.partition("; ")
        yield failure(f"jwks {config.jwks}: {problem}", advice or "download the identity provider's public keys again")


def _check_certificates(config: Config) -> Iterator[Finding]:
    """Yield `flurm doctor` results on the Raft TLS certificates' validity and the key's permissions.

    Yield nothing if this host neither needs nor has a certificate.
    """
    try:
        if tls_files(config) is None and not os.access(config.raft_certificate, os.F_OK):
            return
        # This imports the controller, so do it only on hosts that have certificates.
        from flurm.app.startup import check_certificates

        check_certificates(config)
        certificate_path = Path(config.raft_certificate)
        issuer = max(
            find_issuers(read_certificate(certificate_path), Path(config.raft_ca)),
            key=lambda candidate: candidate.until_s,
        )
        certificates = {config.raft_ca: issuer, config.raft_certificate: describe(certificate_path)}
    except (ConfigError, CertificateError) as error:
        problem, _, advice = str(error).partition("; ")
        yield failure(problem, advice or "see docs/administration/security.md")
        return
    if Path(config.raft_key).stat().st_mode & DENY_OTHERS:
        yield warning(f"the private key {config.raft_key} is accessible to all users", f"chmod o= {config.raft_key}")
    for path, info in certificates.items():
        days = (info.until_s - time.time()) / _DAY_S
        renew = (
            "create a new certificate authority with `flurm cert ca`"
            if info.kind == "authority"
            else "renew the certificate with `flurm cert renew --ca DIR`"
        )
        renew = AUTOMATIC_RENEWAL_ADVICE if config.host_role else renew
        if info.from_s > time.time():
            yield failure(f"{path} is not valid yet", "check this host's clock")
        elif days < 0:
            yield failure(f"{path} has expired", renew)
        elif days < EXPIRY_WARNING_DAYS:
            yield warning(f"{path} expires in {days:.0f} days", renew)
        else:
            yield ok(f"{path} is valid for {days:.0f} days")
