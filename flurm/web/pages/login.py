"""Logging in, with a token or as the user whom the kernel names, and out."""

from __future__ import annotations

import re
from typing import Any

import anyio.to_thread
from starlette.responses import RedirectResponse, Response

from flurm.client.login import NEEDED, NoToken, login_token
from flurm.web.asking import Asker, TurnedDown
from flurm.web.pages import drawing, sessions
from flurm.web.pages.answers import Form
from flurm.web.pages.visit import Trouble, Visit, local_path
from protocol.auth import CredentialError
from protocol.constants import MessageType
from protocol.messages import TokenResponse

__all__ = ["gather", "log_in", "log_out", "view"]


async def gather(visit: Visit) -> None:
    """Whom the kernel names."""
    visit.gathered["local"] = await anyio.to_thread.run_sync(sessions.local_user, visit.site.system, visit.request)


def view(visit: Visit) -> dict[str, Any]:
    """The ways in."""
    return {
        "local": visit.gathered["local"],
        "has_tokens": visit.site.system.env.authority.jwt_key is not None,
        "needed": NEEDED,
        "back": local_path(visit.query.get("back")),
        "failure": "",
    }


async def log_in(visit: Visit, form: Form) -> Response:
    """On to where the visitor was, with a cookie; or the form again, with what was wrong."""
    await gather(visit)
    back = local_path(form.get("back"))
    try:
        return await anyio.to_thread.run_sync(_logged_in, visit, form, back)
    except (CredentialError, TurnedDown, NoToken) as error:
        values = view(visit) | {"back": back, "failure": str(error)}
        return await visit.work(lambda: drawing.document(visit, "login", values, 403))


async def log_out(visit: Visit, form: Form) -> Response:
    """To the first page, without the cookie, whose token counts no more. Where that cannot be had, it is said."""
    response: Response = RedirectResponse("/", 303)
    if (asker := visit.asker) and (token := visit.token):
        try:
            await asker.in_turn(lambda: asker.log_out(token))
        except CredentialError:  # it has expired meanwhile
            pass
        except TurnedDown as refusal:
            said = f"This browser is logged out, but the login link remains valid until it expires: {refusal}."
            trouble, stranger = (
                Trouble(503, "The login token could not be revoked", said),
                Visit(visit.site, visit.request),
            )
            response = await visit.work(lambda: drawing.document(stranger, "trouble", {"trouble": trouble}, 503))
    sessions.end(visit.request, response)
    return response


def _logged_in(visit: Visit, form: Form, back: str) -> Response:
    system, local = visit.site.system, visit.gathered["local"]
    if "local" not in form:
        token = re.split("[#=]", "".join(form.get("token", "").split()))[-1]  # also the link, or `SLURM_JWT=...`
    elif local is None:
        raise NoToken("cannot verify that this browser runs on the controller's host")
    else:
        token = login_token(
            lambda asked: local.fetch(TokenResponse, MessageType.REQUEST_AUTH_TOKEN, asked), system.env.config
        )
    if not token:
        raise NoToken("no token was given")
    Asker.of(system, visit.request, token)
    if system.env.authority.jwt_key is None:  # it seals the cookie
        raise NoToken("web UI login requires jwt_key in AuthAltParameters in addition to jwks")
    response = RedirectResponse(back, 303)
    sessions.begin(system, visit.request, response, token)
    return response
