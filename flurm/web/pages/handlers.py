"""Request handlers for the web UI's pages, event streams, files and forms. Errors are rendered as pages."""

from collections.abc import Awaitable, Callable
from urllib.parse import parse_qsl

import anyio
import anyio.to_thread
from starlette.datastructures import ImmutableMultiDict
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from flurm.otp.specs import resolve_start
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages import live, render, sessions
from flurm.web.pages.from_replica import render_anywhere
from flurm.web.pages.repeated_forms import ID_FIELD, form_key
from flurm.web.pages.request import PageError, PageRequest
from flurm.web.pages.site import Site

Form = ImmutableMultiDict[str, str]
MAX_FORM_BYTES, MAX_LOGIN_BYTES = 4 << 20, 32 << 10
MAX_FIELDS = 1000
MAX_FIELD_LENGTH = 128 << 10
"""The limit on every field but a job's script. The handlers have lower ones for what they parse."""
FORM_TIMEOUT_S = 60


async def serve_page(site: Site, request: Request, name: str) -> Response:
    """Serve the page `name` as HTML, or as a stream of updates if the client requests events."""

    async def render_or_stream(page: PageRequest) -> Response:
        """Respond with a stream of live updates if the client asks for events, or else with HTML."""
        if request.method == "GET" and request.headers.get("accept") == live.MEDIA_TYPE:
            return live.PageEventStream(page, name)
        await render.gather(page, name)
        return await page.compute(lambda: render_anywhere(render.render_document, page, name))

    return await _respond(site, request, render_or_stream)


async def serve_file(site: Site, request: Request, target: str) -> Response:
    """Serve a static file, download or redirect through the handler `target`, given as "module:function"."""
    return await _respond(site, request, resolve_start(f"flurm.web.pages.{target}"))


async def handle_form(site: Site, request: Request, target: str) -> Response:
    """Check a posted form's origin and pass the form to the handler `target`."""

    async def check_and_dispatch(page: PageRequest) -> Response:
        """Reject a cross-site form with PageError, or read its fields and pass them to its handler."""
        if not sessions.is_same_origin(request):
            raise PageError(403, "Form rejected because it was sent from another site", "Nothing was changed.")
        fields = await _read_form(page)
        handler: Callable[[PageRequest, Form], Awaitable[Response]] = resolve_start(f"flurm.web.pages.{target}")
        if page.user is None or ID_FIELD not in fields:
            return await handler(page, fields)
        key = page.user.form_key = form_key(page.user.uid, page.link(), fields.multi_items())
        return await site.forms.run_once(key, lambda: _call_handler(page, lambda _: handler(page, fields)))

    return await _respond(site, request, check_and_dispatch)


async def _respond(site: Site, request: Request, handler: Callable[[PageRequest], Awaitable[Response]]) -> Response:
    """Identify the user and call `handler`, rendering an error page if it fails."""
    return await _call_handler(await anyio.to_thread.run_sync(_build_page_request, site, request), handler)


async def _call_handler(page: PageRequest, handler: Callable[[PageRequest], Awaitable[Response]]) -> Response:
    try:
        if page.site.system.env.published.is_diverged and page.site.fixed_uid is None:
            raise PageError(
                503,
                "This controller's state is being repaired",
                "Use another controller until the repair has finished.",
            )
        return await handler(page)
    except PersistentRpcError as refusal:
        page_error = PageError(503, "The controller is temporarily unavailable", str(refusal))
    except PageError as error:
        page_error = error
    return await page.compute(lambda: render.render_page(page, "error", {"error": page_error}, page_error.status))


def _build_page_request(site: Site, request: Request) -> PageRequest:
    """Attach the authenticated user, if any, and the login cookie's token to a web UI request.

    A site that always shows one user's view, as on the control socket, skips authentication.
    """
    if site.fixed_uid is not None:
        return PageRequest(site, request)
    token = sessions.read_session_token(site.system, request)
    return PageRequest(site, request, HttpUser.try_authenticate(site.system, request, token), token)


async def _read_form(page: PageRequest) -> Form:
    """Read a URL-encoded form. Raises PageError if it is too large, too slow or malformed."""
    body, max_bytes = bytearray(), MAX_FORM_BYTES if page.user else MAX_LOGIN_BYTES
    try:
        with anyio.fail_after(FORM_TIMEOUT_S):
            async for chunk in page.request.stream():
                body += chunk
                if len(body) > max_bytes:
                    raise PageError(
                        413, "The submitted form is too large", f"The maximum form size is {max_bytes >> 10} KiB."
                    )
        if page.user and len(body) > MAX_LOGIN_BYTES:  # Decoding this much would hold up the event loop.
            return await page.user.run_in_thread(lambda: _parse_form(body))
        return _parse_form(body)
    except TimeoutError, ClientDisconnect, ValueError:
        raise PageError(400, "The submitted form is malformed", "Nothing was changed.") from None


def _parse_form(body: bytearray) -> Form:
    """Decode a form. Raises ValueError, or PageError for a field that is too long."""
    fields = parse_qsl(body.decode(), max_num_fields=MAX_FIELDS, errors="strict")
    for name, value in fields:
        if name != "script" and len(value) > MAX_FIELD_LENGTH:
            limit = f"The field “{name[:80]}” has more than {MAX_FIELD_LENGTH:,} characters."
            raise PageError(413, "The submitted form is too large", limit)
    return ImmutableMultiDict(fields)
