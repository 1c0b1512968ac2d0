"""Maps the verified claims of an identity provider to a local user."""

import re
from collections.abc import Mapping
from pathlib import PurePosixPath
from urllib.parse import urlsplit

from flurm.config import Config
from flurm.slurm import name_service
from flurm.web.auth import is_system_uid
from protocol.auth import Authenticator, Identity

GOOGLE_HOST = "accounts.google.com"
ENTRA_HOSTS = (
    "login.microsoftonline.com", "login.microsoftonline.us", "login.partner.microsoftonline.cn", "sts.windows.net",
    "sts.chinacloudapi.cn",
)  # fmt: skip
_GMAIL_DOMAINS = ("gmail.com", "googlemail.com")
_ENTRA_NAME_CLAIMS = ("preferred_username", "upn", "unique_name")
_NO_LOGIN_SHELLS = ("nologin", "false")


class LoginRefusedError(Exception):
    """The visitor may not log in. The message is shown to the visitor."""


def claimed_user_name(claims: Mapping[str, object], config: Config) -> str:
    """Return the local user name that the claims stand for, if they may log in. Raises LoginRefusedError."""
    claim, issuer = config.oidc_user_claim, urlsplit(config.oidc_issuer)
    value = claims.get(claim)
    # Only ASCII is accepted, because case folding turns some other letters into ASCII ones.
    if not isinstance(value, str) or not re.fullmatch("[!-~]{1,255}", value):
        raise LoginRefusedError(f"the identity provider sent no usable {claim} claim")
    is_entra, is_google = issuer.hostname in ENTRA_HOSTS, issuer.hostname == GOOGLE_HOST
    if is_entra:
        _check_entra_tenant(claims, claim, tenant=issuer.path.strip("/").partition("/")[0].lower())
    verified = claims.get("email_verified")
    if claim == "email" and verified is not True and verified != "true":
        hint = "; with Entra ID, set oidc_user_claim to preferred_username or oid" if is_entra else ""
        raise LoginRefusedError(f"the identity provider has not verified the address {value}{hint}")
    if is_google and claim != "sub":
        _check_google_domain(claims, value, config)
    _check_groups(claims, value, config)
    # Other providers may have two users whose names differ only in case.
    return _map_name(value, config, ignores_case=(is_entra or is_google) and claim != "sub")


def _check_entra_tenant(claims: Mapping[str, object], claim: str, tenant: str) -> None:
    """Refuse a token of another tenant, and the name of a guest, which the tenant does not control."""
    if claims.get("tid") != tenant:
        raise LoginRefusedError("the account does not belong to this cluster's Entra ID tenant")
    if claim in _ENTRA_NAME_CLAIMS and tenant not in str(claims.get("idp", tenant)).split("/"):
        raise LoginRefusedError(f"guests of the Entra ID tenant cannot log in by their {claim}, only by their oid")


def _check_google_domain(claims: Mapping[str, object], address: str, config: Config) -> None:
    """Refuse a personal Google account with an organization's address, which stays verified after its owner leaves."""
    domain, hosted_domain = address.partition("@")[2].lower(), str(claims.get("hd", "")).lower()
    accepted = [name.lower() for name in (domain, *config.oidc_allowed_domains) if name]
    if domain not in _GMAIL_DOMAINS and hosted_domain not in accepted:
        raise LoginRefusedError(f"{address} is not an account of its domain's Google Workspace")


def _check_groups(claims: Mapping[str, object], value: str, config: Config) -> None:
    if not config.oidc_allowed_groups:
        return
    # Entra ID omits the claim for a user who has too many groups.
    if (groups := claims.get(config.oidc_groups_claim)) is None:
        raise LoginRefusedError(f"the identity provider sent no {config.oidc_groups_claim} claim for {value}")
    if not any(group in config.oidc_allowed_groups for group in (groups if isinstance(groups, list) else [groups])):
        raise LoginRefusedError(f"{value} is not in a group that may log in to this cluster")


def _map_name(value: str, config: Config, *, ignores_case: bool) -> str:
    """Return the user that `oidc_user_map` lists for a claim's value, or else the value without an allowed domain."""
    for listed, user in config.oidc_user_map.items():
        if listed == value or (ignores_case and listed.isascii() and listed.lower() == value.lower()):
            return user
    name = value
    if config.oidc_allowed_domains:
        name, _, domain = value.partition("@")
        if domain.lower() not in map(str.lower, config.oidc_allowed_domains):
            raise LoginRefusedError(f"{value} is not in a domain that may log in to this cluster")
    elif config.oidc_user_map:
        raise LoginRefusedError(f"{value} is not listed in oidc_user_map")
    if ignores_case and not _is_login_name(name):
        name = name.lower()
    if name in config.oidc_user_map.values():
        raise LoginRefusedError(f"oidc_user_map assigns the user {name} to someone other than {value}")
    return name


def _is_login_name(name: str) -> bool:
    # The lookup also accepts a UID, and some directories accept aliases and ignore case.
    return (uid := name_service.uid_of(name)) is not None and name_service.user_name(uid) == name


def find_local_user(name: str, config: Config, authority: Authenticator) -> Identity:
    """Return the ordinary user with exactly this name. Raises LoginRefusedError."""
    ids = name_service.uid_and_gid(name)
    if ids is None or not _is_login_name(name):
        raise LoginRefusedError(f"this cluster has no user {name}")
    uid = ids[0]
    if is_system_uid(uid) or authority.is_privileged(uid) or config.slurmd_user in (name, str(uid)):
        raise LoginRefusedError(f"{name} is a system account and cannot use single sign-on")
    if PurePosixPath(name_service.get_passwd_entry(name).pw_shell).name in _NO_LOGIN_SHELLS:
        raise LoginRefusedError(f"the account {name} is disabled: its shell does not allow logins")
    if not authority.is_user_allowed(uid):
        raise LoginRefusedError("this cluster serves only its owner")
    return Identity(*ids)
