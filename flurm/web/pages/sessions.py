"""Who sits before a browser, and whether it was he who has sent a form.

A login is a user's token in a cookie, and ends with the token or by a logout (`flurm.core.logins`). Browsers send a
cookie to every port of its host, so on a shared machine to other users' servers too: the token in it is encrypted, and
one that was given over the loopback opens for connections of the same local user alone. All controllers have the key.
"""

from __future__ import annotations

import base64
import hmac
import os
import re
from urllib.parse import urlsplit

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from starlette.requests import Request
from starlette.responses import Response

from actors.environment import ControllerSystem
from flurm.bridge.users import ids_of
from flurm.config.addresses import is_loopback
from flurm.net.ports import local_user_between
from flurm.web.asking import Asker
from protocol.auth import Identity

__all__ = ["begin", "comes_from_a_page", "direct_uid", "end", "local_user", "token_of"]

OF_SERVICES = (range(1000), range(60_000, 65_536))
"""Uids of root and of services: a proxy that runs as one of them would lend its name to everybody."""
_THIS_HOST = re.compile(r"(localhost|127(\.\d{1,3}){3}|\[::1\])(:\d+)?")
_OF_PROXIES = ("forwarded", "x-forwarded-for", "x-forwarded-host", "x-real-ip", "via")
_NONCE = 12


def token_of(system: ControllerSystem, request: Request) -> str | None:
    """The token in a request's cookie; None where it has none that was given to this sender."""
    cookie = request.cookies.get(_name(request))
    if not cookie or system.env.authority.jwt_key is None:
        return None
    try:
        sealed = base64.urlsafe_b64decode(cookie + "==")
        return _cipher(system).decrypt(sealed[:_NONCE], sealed[_NONCE:], _sender(request)).decode()
    except (InvalidTag, ValueError):
        return None


def begin(system: ControllerSystem, request: Request, response: Response, token: str) -> None:
    """Have the browser keep a token that was checked, for as long as it holds. Raises CredentialError."""
    now_s, nonce = system.env.clock.time(), os.urandom(_NONCE)
    left_s = int(system.env.authority.claims_of(token, now_s)["exp"] - now_s) + 1
    sealed = nonce + _cipher(system).encrypt(nonce, token.encode(), _sender(request))
    response.set_cookie(
        _name(request), base64.urlsafe_b64encode(sealed).decode().rstrip("="), left_s, httponly=True, samesite="lax",
        secure=request.headers.get("origin", "").startswith("https:"),
    )  # fmt: skip


def end(request: Request, response: Response) -> None:
    """Have the browser forget it."""
    response.delete_cookie(_name(request), httponly=True, samesite="lax")


def local_user(system: ControllerSystem, request: Request) -> Asker | None:
    """The person whose browser, or tunnel, runs on this host, as the kernel tells."""
    uid = direct_uid(system, request)
    if uid is None or any(uid in each for each in OF_SERVICES) or not system.env.authority.serves(uid):
        return None
    return Asker(system, Identity(*ids)) if (ids := ids_of(uid)) else None


def direct_uid(system: ControllerSystem, request: Request) -> int | None:
    """Return the local user who connected over the loopback without a proxy, if `http_local_login` allows that.

    The browser must have asked for this host by its own name: another site's name can be made to mean the loopback.
    """
    is_direct = _THIS_HOST.fullmatch(request.headers.get("host", "")) and not any(
        name in request.headers for name in _OF_PROXIES
    )
    return _local_uid(request) if is_direct and system.env.config.http_local_login else None


def comes_from_a_page(request: Request) -> bool:
    """Whether the browser says that a page of this very origin has sent a request; no page can make it say so."""
    if (site := request.headers.get("sec-fetch-site")) is not None:
        return site == "same-origin"
    try:
        origin = urlsplit(request.headers.get("origin", "")).netloc
    except ValueError:
        return False
    return bool(origin) and origin == request.headers.get("host")


def _name(request: Request) -> str:
    """Each port has its own: two clusters may be reached as localhost."""
    port = re.search(r":([0-9]{1,5})$", request.headers.get("host", ""))
    return f"flurm-{port[1]}" if port else "flurm"


def _cipher(system: ControllerSystem) -> AESGCM:
    key = system.env.authority.jwt_key
    assert key is not None
    return AESGCM(hmac.digest(key.secret, b"cookies of the page", "sha256"))


def _sender(request: Request) -> bytes:
    return str(_local_uid(request)).encode()


def _local_uid(request: Request) -> int | None:
    client, server = request.scope.get("client"), request.scope.get("server")
    if not (client and server and is_loopback(client[0].removeprefix("::ffff:"))):
        return None
    return local_user_between(client, server)
