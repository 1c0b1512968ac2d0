"""The per-request state of the web UI, and the exception that produces an error page."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from starlette.requests import Request

from flurm.net.server.http_callers import caller_of
from flurm.web.auth import HttpUser, gateway_user
from flurm.web.viewer import ANONYMOUS_UID, Viewer

if TYPE_CHECKING:
    from flurm.web.pages.site import Site


class PageError(Exception):
    """A failed page or form request, shown as an error page with an HTTP status, heading and text."""

    def __init__(self, status: int, heading: str, *lines: str) -> None:
        """Describe a web UI error page by its HTTP status, heading and lines of explanation."""
        super().__init__(heading)
        self.status, self.heading, self.lines = status, heading, lines


class PageRequest:
    """One web UI request, with its user and that user's view of the cluster.

    `user` is None for an anonymous request. `token` is the token from the login cookie.
    """

    def __init__(self, site: Site, request: Request, user: HttpUser | None = None, token: str | None = None) -> None:
        """Capture the current cluster state as the sender of a web UI request may see it.

        `user` is None for an anonymous request. `token` is the token from the login cookie.
        """
        self.site, self.request, self.user, self.token = site, request, user, token
        self.query = request.query_params
        self.is_from_gateway = gateway_user(request) is not None
        self.may_administer = user is not None and not user.is_remote
        """Whether the kind of login allows the administration forms. The user's role must allow each of them too."""
        uid = site.fixed_uid if site.fixed_uid is not None else user.uid if user else ANONYMOUS_UID
        self.viewer = Viewer(site.system, uid)
        self.context = self.viewer.context
        self.gathered: dict[str, Any] = {}
        """Data fetched by the page's `gather` hook, kept for the lifetime of its event stream."""
        self.cost_s = 0.0
        """The CPU time used by `compute`."""

    def refresh_context(self) -> None:
        """Switch to the current cluster state."""
        self.context = self.viewer.context

    async def compute[T](self, function: Callable[[], T]) -> T:
        """Run page rendering work in the web UI's CPU-limited thread, and return its result.

        `function` must not block. Its CPU time is added to `cost_s`.
        """
        result, cost_s = await self.site.render_queue.run(caller_of(self.request.scope), function)
        self.cost_s += cost_s
        return result

    def require_user(self) -> HttpUser:
        """Return the logged-in user. Raises PageError for an anonymous request."""
        if self.user is None:
            raise PageError(401, "You are not logged in", "Your login may have expired. Nothing was changed.")
        return self.user

    def list_offset(self, total: int, per_page: int) -> int:
        """Return the index of the first row on the requested page of a list, clamped to the last page."""
        return min(self.page_number - 1, max(0, total - 1) // per_page) * per_page

    @property
    def page_number(self) -> int:
        """The requested page of a list, counted from 1."""
        text = self.query.get("page", "")
        return max(1, int(text)) if text.isascii() and text.isdecimal() and len(text) < 10 else 1

    def link(self, **changes: object) -> str:
        """Return this page's URL with changed query parameters and paging reset. None removes a parameter."""
        values = {**self.query, "page": None, **changes}
        query = urlencode({name: value for name, value in values.items() if value})
        return quote(self.request.scope["path"]) + (f"?{query}" if query else "")

    @property
    def return_url(self) -> str:
        """The URL to return to after a login or form submission: this page, or "/" for a POST."""
        return self.link(page=self.query.get("page")) if self.request.method != "POST" else "/"


def safe_redirect_path(path: str | None) -> str:
    """Return `path` if it is a local path of this site, or else "/"."""
    is_local = path and path.startswith("/") and path[1:2] not in ("/", "\\") and path.isprintable()
    return path if path and is_local else "/"
