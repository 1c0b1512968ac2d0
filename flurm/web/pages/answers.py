"""From a request to its answer: a page, its stream, a file, or what a form comes to. What goes wrong is a page too."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from urllib.parse import parse_qsl

import anyio
import anyio.to_thread
from starlette.datastructures import ImmutableMultiDict
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from flurm.otp.specs import resolve
from flurm.web.asking import Asker, TurnedDown
from flurm.web.pages import drawing, live, sessions
from flurm.web.pages.site import Site
from flurm.web.pages.visit import Trouble, Visit

__all__ = ["Form", "file", "form", "page"]

Form = ImmutableMultiDict[str, str]
LARGEST_FORM, LARGEST_LOGIN = 4 << 20, 32 << 10
MOST_FIELDS = 1000
FORM_PATIENCE_S = 60


async def page(site: Site, request: Request, name: str) -> Response:
    """A page; to who asks for events, its parts whenever they change."""

    async def shown(visit: Visit) -> Response:
        if request.method == "GET" and request.headers.get("accept") == live.MEDIA_TYPE:
            return live.Stream(visit, name)
        await drawing.gather(visit, name)
        return await visit.work(lambda: drawing.document(visit, name, drawing.values_of(visit, name)))

    return await _answer(site, request, shown)


async def file(site: Site, request: Request, target: str) -> Response:
    """What a function gives that is no page."""
    return await _answer(site, request, resolve(f"flurm.web.pages.{target}"))


async def form(site: Site, request: Request, target: str) -> Response:
    """What a function makes of a form that one of the pages has sent."""

    async def taken(visit: Visit) -> Response:
        if not sessions.comes_from_a_page(request):
            raise Trouble(403, "Form rejected because it was sent from another site", "Nothing was changed.")
        given = await _read(request, LARGEST_FORM if visit.asker else LARGEST_LOGIN)
        return await resolve(f"flurm.web.pages.{target}")(visit, given)

    return await _answer(site, request, taken)


async def _answer(site: Site, request: Request, make: Callable[[Visit], Awaitable[Response]]) -> Response:
    visit = await anyio.to_thread.run_sync(_visit, site, request)
    try:
        if site.system.env.published.is_diverged and site.shown_to is None:
            raise Trouble(
                503,
                "This controller's state is being repaired",
                "Use another controller until the repair has finished.",
            )
        return await make(visit)
    except TurnedDown as refusal:
        trouble = Trouble(503, "The controller is temporarily unavailable", str(refusal))
    except Trouble as found:
        trouble = found
    return await visit.work(lambda: drawing.document(visit, "trouble", {"trouble": trouble}, trouble.status))


def _visit(site: Site, request: Request) -> Visit:
    if site.shown_to is not None:
        return Visit(site, request)
    token = sessions.token_of(site.system, request)
    return Visit(site, request, Asker.known(site.system, request, token), token)


async def _read(request: Request, largest: int) -> Form:
    body = bytearray()
    try:
        with anyio.fail_after(FORM_PATIENCE_S):
            async for piece in request.stream():
                body += piece
                if len(body) > largest:
                    raise Trouble(
                        413, "The submitted form is too large", f"The maximum form size is {largest >> 10} KiB."
                    )
        return ImmutableMultiDict(parse_qsl(body.decode(), max_num_fields=MOST_FIELDS, errors="strict"))
    except (TimeoutError, ClientDisconnect, ValueError):
        raise Trouble(400, "The submitted form is malformed", "Nothing was changed.") from None
