"""The login page and logout. Users log in with a token or as the local owner of the connection."""

import re
from typing import Any

import anyio.to_thread
from starlette.responses import RedirectResponse, Response

from flurm.client.login import JWT_REQUIRED_MESSAGE, NoTokenError, request_login_token
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages import render, sessions
from flurm.web.pages.handlers import Form
from flurm.web.pages.request import PageError, PageRequest, safe_redirect_path
from protocol.auth import CredentialError
from protocol.constants import MessageType
from protocol.messages import TokenResponse


async def gather(page: PageRequest) -> None:
    """Store the local user who owns the HTTP connection, or None, for the login page."""
    page.gathered["local"] = await anyio.to_thread.run_sync(sessions.local_user, page.site.system, page.request)


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values that describe the available login methods."""
    return {
        "local": page.gathered["local"],
        "has_tokens": page.site.system.env.authority.jwt_key is not None,
        "has_oidc": bool(page.site.system.env.config.oidc_issuer),
        "jwt_required_message": JWT_REQUIRED_MESSAGE,
        "back": safe_redirect_path(page.query.get("back")),
        "failure": "",
    }


async def log_in(page: PageRequest, form: Form) -> Response:
    """Set the login cookie and redirect to the previous page, or show the form again with the error."""
    await gather(page)
    back = safe_redirect_path(form.get("back"))
    try:
        return await anyio.to_thread.run_sync(_create_session, page, form, back)
    except (CredentialError, PersistentRpcError, NoTokenError) as error:
        return await show_failure(page, str(error), back)


async def show_failure(page: PageRequest, reason: str, back: str = "/", status: int = 403) -> Response:
    """Show the login page with the reason for which a login failed."""
    await gather(page)
    values = view(page) | {"back": back, "failure": reason}
    return await page.compute(lambda: render.render_page(page, "login", values, status))


def issue_token(user: HttpUser) -> str:
    """Request a login token as `user`, under the site's token policy. Raises PersistentRpcError or NoTokenError."""
    return request_login_token(
        lambda request: user.fetch(TokenResponse, MessageType.REQUEST_AUTH_TOKEN, request), user.system.env.config
    )


async def log_out(page: PageRequest, form: Form) -> Response:
    """Revoke the token, delete the cookie and redirect to the front page.

    If revocation fails, delete the cookie and show an error page.
    """
    response: Response = RedirectResponse("/", 303)
    if (user := page.user) and (token := page.token):
        try:
            await user.run_in_thread(lambda: user.log_out(token))
        except CredentialError:  # The token has already expired.
            pass
        except PersistentRpcError as error:
            message = f"This browser is logged out, but the login link remains valid until it expires: {error}."
            page_error, anonymous_page = (
                PageError(503, "The login token could not be revoked", message),
                PageRequest(page.site, page.request),
            )
            response = await page.compute(
                lambda: render.render_page(anonymous_page, "error", {"error": page_error}, 503)
            )
    sessions.clear_cookie(page.request, response)
    return response


def _create_session(page: PageRequest, form: Form, back: str) -> Response:
    """Obtain and verify a token, and return a redirect to `back` that sets the login cookie."""
    system, local = page.site.system, page.gathered["local"]
    if "local" not in form:
        token = re.split("[#=]", "".join(form.get("token", "").split()))[-1]  # Also accept a link or `SLURM_JWT=...`.
    elif local is None:
        raise NoTokenError("cannot verify that this browser runs on the controller's host")
    else:
        token = issue_token(local)
    if not token:
        raise NoTokenError("no token was given")
    HttpUser.authenticate(system, page.request, token)
    if system.env.authority.jwt_key is None:  # This key encrypts the cookie.
        raise NoTokenError("web UI login requires jwt_key in AuthAltParameters in addition to jwks")
    response = RedirectResponse(back, 303)
    sessions.set_session_cookie(system, page.request, response, token)
    return response
