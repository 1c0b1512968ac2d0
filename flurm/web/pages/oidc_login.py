"""The two routes of an OpenID Connect login: the redirect to the provider, and the return from it.

The secrets of an unfinished login are in an encrypted cookie. That binds the login to the browser that began it, lets
any controller finish it, and costs the controllers no memory. The result is an ordinary login token, or a one-time
code for `flurm login URL`. Only a fresh sign-on gives a code, because its credential outlasts any session.
"""

import hmac
import os
from collections.abc import Callable
from pathlib import Path

import anyio.to_thread
import msgspec
import structlog
from starlette.responses import RedirectResponse, Response

from flurm.bridge.personal_credentials import REMOTE_ACCESS_OFF
from flurm.client.errors import CommandError
from flurm.client.extensions import ask
from flurm.client.login import JWT_REQUIRED_MESSAGE, NoTokenError
from flurm.client.remote.codes import issue_code
from flurm.config.web_access import is_protected_url
from flurm.web.auth import THIS_HOST, HttpUser, PersistentRpcError
from flurm.web.oidc.setup import ProviderError, require_packages
from flurm.web.oidc.users import LoginRefusedError, claimed_user_name, find_local_user
from flurm.web.pages import login, render, sessions
from flurm.web.pages.request import PageError, PageRequest, safe_redirect_path
from protocol.auth import CredentialError, Identity
from protocol.extensions import LoginAudit
from protocol.gateway import CODE_PAGE
from protocol.personal_credentials import CODE_LIFETIME_S

LOGIN_TIMEOUT_S = 600
MAX_WAITING = 32
"""How many logins may wait for a thread. Each holds one of the server's limited connections."""
_MAX_BACK_BYTES = 1000
_COOKIE = "-oidc"

log = structlog.get_logger(__name__)


class _PendingLogin(msgspec.Struct, frozen=True):
    """The content of the cookie while the browser is at the provider."""

    state: str
    nonce: str
    code_verifier: str
    redirect_uri: str
    back: str
    expires_s: float


async def begin(page: PageRequest) -> Response:
    """Redirect the browser to the identity provider."""
    return await _run_step(page, _redirect_to_provider)


async def finish(page: PageRequest) -> Response:
    """Log in the browser that returns from the identity provider, or show why it is refused."""
    return await _run_step(page, _create_session)


async def _run_step(page: PageRequest, step: Callable[[PageRequest], Response]) -> Response:
    """Run a step in the threads that are reserved for the provider, and show a failure on the login page."""
    env, threads = page.site.system.env, page.site.oidc_threads
    if not env.config.oidc_issuer or page.site.fixed_uid is not None:
        raise PageError(404, "Single sign-on is not configured")
    if threads.statistics().tasks_waiting >= MAX_WAITING:
        return await login.show_failure(page, "too many logins are waiting for the identity provider", status=503)
    try:
        if env.authority.jwt_key is None:
            raise NoTokenError(JWT_REQUIRED_MESSAGE)
        require_packages()
        # `run_sync` yields before it joins its limiter's queue, which would let a burst of logins pass the check above.
        async with threads:
            return await anyio.to_thread.run_sync(step, page, limiter=anyio.CapacityLimiter(1))
    except (LoginRefusedError, CredentialError, PersistentRpcError, NoTokenError) as error:
        log.warning("OpenID Connect login refused", reason=str(error), origin=_peer(page)[0])
        return await login.show_failure(page, str(error))
    except ProviderError as error:
        log.error("OpenID Connect login failed", reason=str(error)[:1000], origin=_peer(page)[0])
        message = "the identity provider did not confirm the login; the controller's log has the reason"
        return await login.show_failure(page, message, status=502)


def _redirect_to_provider(page: PageRequest) -> Response:
    from flurm.web.oidc import provider

    system, request = page.site.system, page.request
    # The browser must return to the host that has the cookie. The provider accepts only registered addresses.
    scheme = "https" if sessions.is_secure(system, request) else "http"
    redirect_uri = f"{scheme}://{request.url.netloc}/login/oidc/callback"
    if not is_protected_url(redirect_uri):
        raise LoginRefusedError("single sign-on needs HTTPS; set http_certificate, or http_url behind a TLS proxy")
    values = provider.begin_login(system.env.config, redirect_uri)
    back = safe_redirect_path(page.query.get("back"))
    pending = _PendingLogin(
        values["state"],
        values["nonce"],
        values["code_verifier"],
        redirect_uri,
        back if len(back.encode()) <= _MAX_BACK_BYTES else "/",  # Browsers drop a cookie above 4 KiB.
        system.env.clock.time() + LOGIN_TIMEOUT_S,
    )
    response = RedirectResponse(values["url"], 303)
    sessions.set_cookie(system, request, response, msgspec.json.encode(pending).decode(), LOGIN_TIMEOUT_S, _COOKIE)
    return response


def _create_session(page: PageRequest) -> Response:
    from flurm.web.oidc import provider

    system, config, pending = page.site.system, page.site.system.env.config, _check_callback(page)
    claims = provider.fetch_claims(
        config, pending.redirect_uri, page.query["code"], pending.code_verifier, pending.nonce
    )
    identity = find_local_user(claimed_user_name(claims, config), config, system.env.authority)
    user = HttpUser(system, identity, _peer(page))
    if pending.back == CODE_PAGE:
        response = _show_login_code(page, user)
    else:
        response = RedirectResponse(pending.back, 303)
        sessions.set_session_cookie(system, page.request, response, login.issue_token(user))
    audit = LoginAudit(identity.uid, config.oidc_issuer, str(claims["sub"])[:255])
    controller = HttpUser(system, Identity(os.getuid(), os.getgid()), _peer(page))
    ask(controller.ask, audit)
    sessions.clear_cookie(page.request, response, _COOKIE)
    return response


def _show_login_code(page: PageRequest, user: HttpUser) -> Response:
    """Issue a code for a user who has just signed on, and return the page that shows it."""
    config = page.site.system.env.config
    if not config.remote_access:
        raise LoginRefusedError(REMOTE_ACCESS_OFF)
    try:
        code = issue_code(user.ask, Path(config.raft_ca).read_text(errors="replace"))
    except (OSError, CommandError) as error:
        raise LoginRefusedError(f"cannot issue a login code: {error}") from error
    response = render.render_page(
        page, "login_code", {"code": code, "name": user.name, "minutes": CODE_LIFETIME_S // 60}
    )
    response.headers["Cache-Control"] = "no-store"
    return response


def _check_callback(page: PageRequest) -> _PendingLogin:
    """Return the login that this browser began, if the provider has granted it. Raises LoginRefusedError."""
    env, query = page.site.system.env, page.query
    cookie = sessions.read_cookie(page.site.system, page.request, _COOKIE)
    pending = msgspec.json.decode(cookie, type=_PendingLogin) if cookie else None
    if (
        pending is None
        or pending.expires_s < env.clock.time()
        or not hmac.compare_digest(pending.state.encode(), query.get("state", "").encode())
    ):
        raise LoginRefusedError("this login has expired or was not started in this browser; try again")
    if query.get("iss", env.config.oidc_issuer) != env.config.oidc_issuer:
        raise LoginRefusedError("the answer comes from another identity provider")
    if "error" in query or not query.get("code"):
        raise LoginRefusedError(f"the identity provider refused the login ({query.get('error', 'no code')[:80]!r})")
    return pending


def _peer(page: PageRequest) -> tuple[str, int]:
    host, port = page.request.client or THIS_HOST
    return host, port
