"""Login cookies, local user identification and CSRF protection for the web UI.

A session is the user's token in a cookie, and ends when the token expires or is revoked by a logout. Browsers send
cookies to every port of a host, which on a shared host includes other users' servers. The token is therefore encrypted,
with a key that all controllers have. A cookie issued over the loopback is valid only for connections from the same
local user.
"""

import base64
import hmac
import os
import re
from urllib.parse import urlsplit

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from starlette.requests import Request
from starlette.responses import Response

from flurm.config.addresses import is_loopback
from flurm.controller.environment import ControllerSystem
from flurm.net.ports import local_peer_uid_by_address
from flurm.slurm.name_service import local_entry
from flurm.web.auth import HttpUser, is_system_uid
from protocol.auth.authenticator import UserNameConflict

_THIS_HOST = re.compile(r"(localhost|127(\.\d{1,3}){3}|\[::1\])(:\d+)?")
_PROXY_HEADERS = ("forwarded", "x-forwarded-for", "x-forwarded-host", "x-real-ip", "via")
_NONCE_BYTES = 12


def read_session_token(system: ControllerSystem, request: Request) -> str | None:
    """Decrypt the token in the login cookie. Return None if there is no valid cookie for this client."""
    return read_cookie(system, request)


def set_session_cookie(system: ControllerSystem, request: Request, response: Response, token: str) -> None:
    """Store a verified token in an encrypted cookie that expires with it. Raises CredentialError."""
    now_s = system.env.clock.time()
    max_age_s = int(system.env.authority.verify_claims(token, now_s)["exp"] - now_s) + 1
    set_cookie(system, request, response, token, max_age_s)


def read_cookie(system: ControllerSystem, request: Request, suffix: str = "") -> str | None:
    """Decrypt what `set_cookie` stored for this client with the same `suffix`, or return None."""
    cookie = request.cookies.get(_cookie_name(request) + suffix)
    if not cookie or system.env.authority.jwt_key is None:
        return None
    try:
        sealed, binding = base64.urlsafe_b64decode(cookie + "=="), _cookie_binding(request) + suffix.encode()
        return _cipher(system).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], binding).decode()
    except InvalidTag, ValueError:
        return None


def set_cookie(
    system: ControllerSystem, request: Request, response: Response, text: str, max_age_s: int, suffix: str = ""
) -> None:
    """Store text in an encrypted cookie, whose name is that of the login cookie plus `suffix`."""
    nonce = os.urandom(_NONCE_BYTES)
    sealed = nonce + _cipher(system).encrypt(nonce, text.encode(), _cookie_binding(request) + suffix.encode())
    response.set_cookie(
        _cookie_name(request) + suffix,
        base64.urlsafe_b64encode(sealed).decode().rstrip("="),
        max_age_s,
        httponly=True,
        samesite="lax",
        secure=is_secure(system, request),
    )


def clear_cookie(request: Request, response: Response, suffix: str = "") -> None:
    """Make the browser delete the login cookie, or the cookie with `suffix`."""
    secure = request.scope.get("scheme") == "https"
    response.delete_cookie(_cookie_name(request) + suffix, httponly=True, samesite="lax", secure=secure)


def is_secure(system: ControllerSystem, request: Request) -> bool:
    """Return whether the browser uses HTTPS, either to this controller or to a proxy."""
    public_url = system.env.config.http_url.lower().rstrip("/").removesuffix(":443")
    return (
        request.scope.get("scheme") == "https"
        or request.headers.get("origin", "").startswith("https:")
        or public_url == f"https://{request.headers.get('host')}"
    )


def local_user(system: ControllerSystem, request: Request) -> HttpUser | None:
    """Return the ordinary user whose browser or tunnel on this host sent the request, or None."""
    uid = direct_uid(system, request)
    # A proxy that runs as a service would log everyone in under its identity.
    if uid is None or is_system_uid(uid) or not system.env.authority.is_user_allowed(uid):
        return None
    authority, entry = system.env.authority, local_entry(uid)
    try:
        return entry and HttpUser(system, authority.check_access(authority.identify_local(uid, entry.pw_gid)))
    except UserNameConflict:
        return None


def direct_uid(system: ControllerSystem, request: Request) -> int | None:
    """Return the UID that connected over the loopback without a proxy, if `http_local_login` allows it.

    The `Host` header must be a loopback name, because another site can point its own name at the loopback.
    """
    is_direct = _THIS_HOST.fullmatch(request.headers.get("host", "")) and not any(
        name in request.headers for name in _PROXY_HEADERS
    )
    return _local_uid(request) if is_direct and system.env.config.http_local_login else None


def is_same_origin(request: Request) -> bool:
    """Return whether the request comes from this origin, according to headers that pages cannot forge."""
    if (site := request.headers.get("sec-fetch-site")) is not None:
        return site == "same-origin"
    try:
        origin = urlsplit(request.headers.get("origin", "")).netloc
    except ValueError:
        return False
    return bool(origin) and origin == request.headers.get("host")


def _cookie_name(request: Request) -> str:
    """Return the cookie name, which includes the port because several clusters may share localhost."""
    port = re.search(r":([0-9]{1,5})$", request.headers.get("host", ""))
    # Browsers do not let other subdomains or plain HTTP pages set a cookie with this prefix.
    name = "__Host-flurm" if request.scope.get("scheme") == "https" else "flurm"
    return f"{name}-{port[1]}" if port else name


def _cipher(system: ControllerSystem) -> AESGCM:
    """Return the cipher for login cookies, derived from the cluster's JWT key, which must exist."""
    key = system.env.authority.jwt_key
    assert key is not None
    return AESGCM(hmac.digest(key.secret, b"cookies of the page", "sha256"))


def _cookie_binding(request: Request) -> bytes:
    """Return the associated data that binds an encrypted cookie to the client's local UID."""
    return str(_local_uid(request)).encode()


def _local_uid(request: Request) -> int | None:
    """Return the UID that owns the client end of a loopback connection, or None."""
    client, server = request.scope.get("client"), request.scope.get("server")
    if not (client and server and is_loopback(client[0].removeprefix("::ffff:"))):
        return None
    return local_peer_uid_by_address(client, server)
