"""Maps the verified claims of an identity provider to a local user."""

from __future__ import annotations

import re
from collections.abc import Mapping

from flurm.bridge import name_service
from flurm.config import Config
from flurm.web.auth import is_system_uid
from protocol.auth import Authenticator, Identity


class LoginRefusedError(Exception):
    """The visitor may not log in. The message is shown to the visitor."""


def claimed_user_name(claims: Mapping[str, object], config: Config) -> str:
    """Return the user name in the configured claim, without an allowed domain. Raises LoginRefusedError."""
    claim = config.oidc_user_claim
    value = claims.get(claim)
    # Only ASCII is accepted, because case folding turns some other letters into ASCII ones.
    if not isinstance(value, str) or not re.fullmatch("[!-~]{1,255}", value):
        raise LoginRefusedError(f"the identity provider sent no usable {claim} claim")
    verified = claims.get("email_verified")
    if claim == "email" and verified is not True and verified != "true":
        raise LoginRefusedError(f"the identity provider has not verified the address {value}")
    if not config.oidc_allowed_domains:
        return value
    name, _, domain = value.partition("@")
    if domain.lower() not in map(str.lower, config.oidc_allowed_domains):
        raise LoginRefusedError(f"{value} is not in a domain that may log in to this cluster")
    return name


def find_local_user(name: str, config: Config, authority: Authenticator) -> Identity:
    """Return the ordinary user with exactly this name. Raises LoginRefusedError."""
    ids = name_service.uid_and_gid(name)
    # The lookup also accepts a UID, and some directories accept aliases and ignore case.
    if ids is None or name_service.user_name(ids[0]) != name:
        raise LoginRefusedError(f"this cluster has no user {name}")
    uid = ids[0]
    if is_system_uid(uid) or authority.is_privileged(uid) or config.slurmd_user in (name, str(uid)):
        raise LoginRefusedError(f"{name} is a system account and cannot use single sign-on")
    if not authority.is_user_allowed(uid):
        raise LoginRefusedError("this cluster serves only its owner")
    return Identity(*ids)
