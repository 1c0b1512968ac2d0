"""Which pages and forms there are. What makes them lies in `flurm.web.pages`, and is loaded for the first visitor."""

from __future__ import annotations

from functools import cache
from typing import Any

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from actors.environment import ControllerSystem
from flurm.otp.specs import resolve

__all__ = ["FORMS", "PAGES", "routes"]

PAGES = {
    "/": "jobs",
    "/jobs/{job}": "job",
    "/history": "history",
    "/nodes": "nodes",
    "/nodes/{node}": "node",
    "/partitions": "partitions",
    "/reservations": "reservations",
    "/timetable": "timetable",
    "/usage": "usage",
    "/tree": "tree",
    "/submit": "submit",
    "/login": "login",
}
"""Path -> the name of its module and of its template."""
FILES = {
    "/static/{name}": "drawing:static_file",
    "/jobs/{job}/output": "job:whole_output",
}
FORMS = {
    "/jobs": "actions:carry_out",
    "/submit": "submit:carry_out",
    "/login": "login:log_in",
    "/logout": "login:log_out",
}
"""Path -> what takes a form that is posted there from one of the pages."""


def routes(system: ControllerSystem, *, shown_to: int | None = None) -> list[Route]:
    """The pages of a running system; with `shown_to`, what that uid sees, without a login and without forms."""

    @cache
    def site() -> Any:
        return resolve("flurm.web.pages.site:Site")(system, shown_to)

    def route(path: str, way: str, target: str, method: str = "GET") -> Route:
        async def endpoint(request: Request) -> Response:
            return await resolve(f"flurm.web.pages.answers:{way}")(site(), request, target)

        return Route(path, endpoint, methods=[method])

    return [
        *(route(path, "page", name) for path, name in PAGES.items()),
        *(route(path, "file", target) for path, target in FILES.items()),
        *(route(path, "form", target, "POST") for path, target in FORMS.items() if shown_to is None),
    ]
