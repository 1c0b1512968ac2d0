"""One request for a page: who has come, what he sees, and what he has asked for."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import quote, urlencode

from starlette.requests import Request

from flurm.web.asking import Asker
from flurm.web.viewer import STRANGER, Viewer

if TYPE_CHECKING:
    from flurm.web.pages.site import Site

__all__ = ["Trouble", "Visit", "local_path"]

_T = TypeVar("_T")


class Trouble(Exception):
    """A page that is not to be had, or a form that is refused: a status of HTTP, a heading, and sentences."""

    def __init__(self, status: int, heading: str, *lines: str) -> None:
        super().__init__(heading)
        self.status, self.heading, self.lines = status, heading, lines


class Visit:
    """`asker` is None for a stranger; `token` is what he has logged in with."""

    def __init__(self, site: Site, request: Request, asker: Asker | None = None, token: str | None = None) -> None:
        self.site, self.request, self.asker, self.token = site, request, asker, token
        self.query = request.query_params
        uid = site.shown_to if site.shown_to is not None else asker.uid if asker else STRANGER
        self.viewer = Viewer(site.system, uid)
        self.context = self.viewer.context
        self.gathered: dict[str, Any] = {}
        """What a page has asked for, kept for as long as its stream lasts."""
        self.cost_s = 0.0
        """Processor time that `work` has taken."""

    def look_again(self) -> None:
        """Go on with the cluster as it is now."""
        self.context = self.viewer.context

    async def work(self, make: Callable[[], _T]) -> _T:
        """What a function gives that computes and does not wait."""
        made, cost_s = await self.site.drawer.do(self.context.uid, make)
        self.cost_s += cost_s
        return made

    def user(self) -> Asker:
        """Who has logged in. Raises Trouble."""
        if self.asker is None:
            raise Trouble(401, "You are not logged in", "Your login may have expired. Nothing was changed.")
        return self.asker

    def before(self, total: int, per_page: int) -> int:
        """How many lines of a long list come before the page that is wanted; beyond its end that is the last."""
        given = self.query.get("page", "")
        number = max(1, int(given)) if given.isascii() and given.isdecimal() and len(given) < 10 else 1
        return min(number - 1, max(0, total - 1) // per_page) * per_page

    def link(self, **changes: object) -> str:
        """This page's address with other values in it, at the start of its list; None takes one out."""
        values = {**self.query, "page": None, **changes}
        query = urlencode({name: value for name, value in values.items() if value})
        return quote(self.request.scope["path"]) + (f"?{query}" if query else "")

    @property
    def here(self) -> str:
        """Where to come back to."""
        return self.link(page=self.query.get("page")) if self.request.method != "POST" else "/"


def local_path(given: str | None) -> str:
    """Where a form wants the browser to go, if that is a page of this site; else the first page."""
    is_local = given and given.startswith("/") and given[1:2] not in ("/", "\\") and given.isprintable()
    return given if given and is_local else "/"
