"""Keys and certificates: there, readable, kept from others, not about to expire."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path

from flurm.cli.doctor.findings import Finding, failure, note, ok, warning
from flurm.cli.doctor.place import Place
from flurm.config import Config, ConfigError, munge_key_path, slurm_key_path, tls_files
from flurm.config.auth import provider_of
from flurm.config.key_set import SUFFIX, KeySet
from flurm.config.munge_key import ANYBODYS, NOT_FOR_OTHERS, SYSTEM_SOCKET, is_key_withheld, read_key
from flurm.tls.files import CertificateError, describe, issuers_of, read_certificate

SOON_DAYS = 30
_DAY_S = 86400


def check(place: Place) -> Iterator[Finding]:
    """Findings about keys."""
    config = place.config
    if place.is_served and place.status is None:
        yield ok("the controller accepts this user's credentials")
        return
    yield _main_key(config, is_guest=place.is_node_alone)
    if is_key_withheld(config):
        yield warning(
            f"this user cannot read the key of the munged at {SYSTEM_SOCKET}, so FLURM uses a different MUNGE key",
            "to use Slurm's client commands, set SLURM_CONF to the path that `flurm start` prints",
        )
    if place.is_node_alone:
        return
    yield from _of_tokens(config)
    if len(config.controllers) > 1 and config.own_address is None and not os.access(config.raft_certificate, os.F_OK):
        advice = f"to make this host a controller, add it to `controllers` as {config.controller_name}"
        yield note("this host is not a controller, so it needs no certificate", advice)
    else:
        yield from _certificates(config)


def of_accounting(config: Config) -> Iterator[Finding]:
    """Findings about the keys of the daemon that slurmdbd.conf configures so."""
    yield _main_key(config, is_guest=True)
    yield from _of_tokens(config)


def _main_key(config: Config, *, is_guest: bool) -> Finding:
    """A guest has no use for a key of its own making: it needs that of a controller."""
    if config.auth_type == "none":
        return warning(
            "auth_type is none: requests are not authenticated, so anyone can act as any user",
            "remove auth_type from the configuration to use MUNGE authentication",
        )
    if config.auth_type == "slurm":
        return _key(config, "slurm_key", slurm_key_path(config), is_guest, lowest_bytes=1, forbidden=NOT_FOR_OTHERS)
    return _key(config, "munge_key", munge_key_path(config), is_guest)


def _of_tokens(config: Config) -> Iterator[Finding]:
    if config.jwt_key:
        yield _key(config, "jwt_key", config.jwt_key, lowest_bytes=1, forbidden=ANYBODYS)
    yield from _provider(config)


def _key(config: Config, name: str, path: str, is_guest: bool = False, **demands: int) -> Finding:
    if getattr(config, name) is None and path.startswith(config.state_dir) and not os.access(path, os.F_OK):
        if is_guest or len(config.controllers) > 1:
            advice = (
                f"copy the key of the first controller to this host and set {name} to its path; all hosts need the "
                "same key"
            )
            return (failure if is_guest else warning)(f"there is no key at {path}", advice)
        return ok(f"the authentication key will be created at the first start: {path}")
    try:
        read_key(path, name, **demands)
        if name == "slurm_key" and path.endswith(SUFFIX):
            KeySet(path)
    except ConfigError as error:
        wrong, _, advice = error.expected.partition("; ")
        needed = "a valid JSON Web Key Set" if path.endswith(SUFFIX) else "a key of random bytes"
        return failure(
            f"{name} {path}: {wrong}", advice or f"put {needed} in that file, and use the same file on all hosts"
        )
    return ok(f"{name} {path}")


def _provider(config: Config) -> Iterator[Finding]:
    try:
        if provider_of(config) is not None:
            yield ok(f"jwks {config.jwks}")
    except ConfigError as error:
        wrong, _, advice = error.expected.partition("; ")
        yield failure(f"jwks {config.jwks}: {wrong}", advice or "download the identity provider's public keys again")


def _certificates(config: Config) -> Iterator[Finding]:
    try:
        if tls_files(config) is None and not os.access(config.raft_certificate, os.F_OK):
            return
        from flurm.preparing import check_certificates  # loads the controller, which few hosts need for this

        check_certificates(config)
        own = Path(config.raft_certificate)
        issuer = max(issuers_of(read_certificate(own), Path(config.raft_ca)), key=lambda each: each.until_s)
        described = {config.raft_ca: issuer, config.raft_certificate: describe(own)}
    except (ConfigError, CertificateError) as error:
        wrong, _, advice = str(error).partition("; ")
        yield failure(wrong, advice or "see docs/administration/tls.md")
        return
    if Path(config.raft_key).stat().st_mode & NOT_FOR_OTHERS:
        yield warning(f"the private key {config.raft_key} is accessible to all users", f"chmod o= {config.raft_key}")
    for path, it in described.items():
        days = (it.until_s - time.time()) / _DAY_S
        renew = (
            "create a new certificate authority with `flurm cert ca`"
            if it.kind == "authority"
            else "renew the certificate with `flurm cert renew --ca DIR`"
        )
        if it.from_s > time.time():
            yield failure(f"{path} is not valid yet", "check this host's clock")
        elif days < 0:
            yield failure(f"{path} has expired", renew)
        elif days < SOON_DAYS:
            yield warning(f"{path} expires in {days:.0f} days", renew)
        else:
            yield ok(f"{path} is valid for {days:.0f} days")
