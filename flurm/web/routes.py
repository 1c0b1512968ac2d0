"""The web UI's routes. Their handlers are in `flurm.web.pages` and are imported on the first request."""

from functools import cache
from typing import Any

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from flurm.controller.environment import ControllerSystem
from flurm.otp.specs import resolve_start

PAGES = {
    "/": "jobs",
    "/jobs/{job}": "job",
    "/arrays/{job}": "array",
    "/history": "history",
    "/nodes": "nodes",
    "/nodes/{node}": "node",
    "/gpus": "gpus",
    "/data": "data",
    "/partitions": "partitions",
    "/reservations": "reservations",
    "/timetable": "timetable",
    "/usage": "usage",
    "/utilization": "utilization",
    "/accounts": "accounts",
    "/qos": "qos",
    "/users": "users",
    "/controllers": "controllers",
    "/admin/{form}": "admin",
    "/tree": "tree",
    "/submit": "submit",
    "/login": "login",
}
"""Maps each path to the name of its page module and template."""
FILES = {
    "/static/{name}": "render:static_file",
    "/jobs/{job}/output": "job:download_output",
    "/jobs/{job}/files": "job:download_files",
    "/usage.csv": "usage:download_csv",
}
REDIRECTS = {
    "/login/oidc": "oidc_login:begin",
    "/login/oidc/callback": "oidc_login:finish",
}
FORMS = {
    "/jobs": "actions:apply_action",
    "/arrays/{job}/retry": "array:retry_failed",
    "/admin/{form}": "admin:submit_form",
    "/submit": "submit:submit_job",
    "/login": "login:log_in",
    "/logout": "login:log_out",
}
"""Maps each path to the handler of the form that is posted to it."""


def web_ui_routes(system: ControllerSystem, *, fixed_uid: int | None = None) -> list[Route]:
    """Return the web UI's routes. With `fixed_uid`, show that user's view without login or forms."""

    @cache
    def get_site() -> Any:
        """Return the state that all web UI pages share, creating it on the first request."""
        return resolve_start("flurm.web.pages.site:Site")(system, fixed_uid)

    def make_route(path: str, handler_name: str, target: str, method: str = "GET") -> Route:
        """Return a route that lazily imports the named handler and calls it with `target`."""

        async def endpoint(request: Request) -> Response:
            """Serve a web UI request through the route's handler, importing it on first use."""
            response: Response = await resolve_start(f"flurm.web.pages.handlers:{handler_name}")(
                get_site(), request, target
            )
            return response

        return Route(path, endpoint, methods=[method])

    return [
        *(make_route(path, "serve_page", name) for path, name in PAGES.items()),
        *(make_route(path, "serve_file", target) for path, target in (FILES | REDIRECTS).items()),
        *(make_route(path, "handle_form", target, "POST") for path, target in FORMS.items() if fixed_uid is None),
    ]
