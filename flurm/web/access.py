"""Access control for HTTP requests that have no credential.

A web site can point its own name at this host (DNS rebinding) and read pages through a visitor's browser, so the `Host`
header must be an allowed name. An owner-only cluster also requires a connection from its owner or root.

A valid token or login cookie passes both checks, because browsers do not attach either to another site's requests.

With HTTPS enabled, plain HTTP serves only health checks and metrics.
"""

import re
import socket
from fnmatch import fnmatchcase
from urllib.parse import urlsplit

import anyio.to_thread
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from flurm.config.addresses import is_loopback
from flurm.config.records import Config
from flurm.controller.environment import ControllerSystem
from flurm.net.hosts import is_ip_address
from flurm.net.server.http_servers import PEER
from flurm.web.auth import HTTPS_REQUIRED, TOKEN_HEADER, HttpUser, is_missing_tls

_FOR_ANY_HOST = ("/health", "/health/live", "/health/ready", "/metrics")
_FOR_ANY_USER = re.compile(r"/(health(/live|/ready)?|login(/oidc(/callback)?)?|static/[^/]+)")
_HOST_HEADER = re.compile(r"(?:\[([0-9a-f:.]+)\]|([\w.-]+))(?::[0-9]*)?")
_MAX_THREADS = 64
_UNKNOWN_HOST = "The controller does not serve this host name. Add it to http_allowed_hosts in flurm.toml.\n"
_OWNER_ONLY = "this cluster serves only its owner: run `flurm login` as the owner, or send the owner's token"


class AccessControl:
    """ASGI middleware that rejects anonymous requests with a `Host` header that is not allowed.

    With `owner_only` set, it also rejects users other than the cluster's owner and root. Both checks precede all
    routes.
    """

    def __init__(self, app: ASGIApp, system: ControllerSystem) -> None:
        """Wrap the ASGI application `app`, with a separate thread limit for verifying credentials."""
        self._app, self._system = app, system
        # Verifying a token may wait for the name service, which must not use up the threads of /health and /metrics.
        self._threads = anyio.CapacityLimiter(_MAX_THREADS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass an HTTP request to the wrapped application, unless its `Host` or user is rejected."""
        handler = await self._check_access(Request(scope)) or self._app
        await handler(scope, receive, send)

    async def _check_access(self, request: Request) -> Response | None:
        """Return the response that rejects the request, or None if it is allowed."""
        system, config, path = self._system, self._system.env.config, request.scope["path"]
        if is_missing_tls(config, request) and path not in _FOR_ANY_HOST:
            return _refer_to_https(request)
        if not (
            path in _FOR_ANY_HOST
            or PEER in request.scope.get("state", {})
            or is_allowed_host(request.headers.get("host", "localhost"), config)  # Browsers always send the header.
            or await anyio.to_thread.run_sync(_has_credential, system, request, limiter=self._threads)
        ):
            return PlainTextResponse(_UNKNOWN_HOST, 403)
        if (
            not config.owner_only
            or _FOR_ANY_USER.fullmatch(path)
            or await anyio.to_thread.run_sync(may_view, system, request, limiter=self._threads)
        ):
            return None
        if "text/html" in request.headers.get("accept", ""):
            return RedirectResponse("/login", 303)
        return JSONResponse({"error": _OWNER_ONLY}, 401, {"WWW-Authenticate": "Bearer"})


def _refer_to_https(request: Request) -> Response:
    """Redirect a browser to HTTPS. A client that sent a token gets an error, so that its owner notices the exposure."""
    if request.method not in ("GET", "HEAD") or TOKEN_HEADER in request.headers or "authorization" in request.headers:
        return JSONResponse({"error": HTTPS_REQUIRED}, 400)
    return RedirectResponse(request.url.replace(scheme="https"), 307)


def is_allowed_host(header: str, config: Config) -> bool:
    """Return whether anonymous requests may use this `Host` header."""
    if not config.http_allowed_hosts and not (config.http_host in ("", "localhost") or is_loopback(config.http_host)):
        return True  # The port is open to a network, where proxies and aliases have names that only the site knows.
    if (match := _HOST_HEADER.fullmatch(header.lower())) is None:
        return False
    host = (match[1] or match[2]).removesuffix(".")
    names = ["localhost", "*.localhost", socket.gethostname(), config.controller_name, config.http_host]
    names += [name for entry in config.all_controllers for name in (entry.host, entry.name)]
    names += [urlsplit(config.http_url).hostname or ""]
    return is_ip_address(host) or any(
        fnmatchcase(host, entry.lower()) for entry in (*names, *config.http_allowed_hosts)
    )


def may_view(system: ControllerSystem, request: Request) -> bool:
    """Return whether the sender may see this cluster at all."""
    if not system.env.config.owner_only:
        return True
    from flurm.web.pages import sessions  # The pages are loaded for the first visitor, not at startup.

    uid = sessions.direct_uid(system, request)
    return (uid is not None and system.env.authority.is_user_allowed(uid)) or _has_credential(system, request)


def _has_credential(system: ControllerSystem, request: Request) -> bool:
    """Return whether the HTTP request carries a valid token or login cookie."""
    from flurm.web.pages import sessions

    return HttpUser.try_authenticate(system, request, sessions.read_session_token(system, request)) is not None
