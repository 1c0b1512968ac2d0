"""Template rendering and static files. All values are HTML-escaped and have control characters replaced."""

import hashlib
import importlib
import secrets
from functools import lru_cache
from pathlib import Path
from types import ModuleType
from typing import Any

import jinja2
from markupsafe import Markup, escape
from starlette.responses import HTMLResponse, Response

from flurm import web
from flurm.core.outcome import is_administrator, is_operator
from flurm.util.terminal_text import sanitize_text
from flurm.web.pages import filters
from flurm.web.pages.other_controllers import list_other_controllers
from flurm.web.pages.request import PageError, PageRequest

__all__ = [
    "gather",
    "login_name",
    "render_blocks",
    "render_document",
    "render_page",
    "render_status_blocks",
    "should_always_refresh",
    "shows_only_state",
    "static_file",
    "view_values",
]

STATUS_BLOCKS = ("health", "outage")
"""The blocks that every page shares, and that need none of its data."""
LIVE_BLOCKS = (*STATUS_BLOCKS, "title", "main", "curves", "output", "more")
"""The template blocks that are updated live, each in the element with the same ID."""
MEDIA_TYPES = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


async def gather(page: PageRequest, name: str) -> None:
    """Fetch the remote data that the web UI page `name` needs, such as job output from a node.

    This runs the optional `gather` function of the page's module. Raises PageError.
    """
    if (hook := getattr(_page_module(name), "gather", None)) is not None:
        await hook(page)


def view_values(page: PageRequest, name: str) -> dict[str, Any]:
    """Return the template values from the page module's `view` function. Raises PageError."""
    values: dict[str, Any] = _page_module(name).view(page)
    return values


def should_always_refresh(name: str) -> bool:
    """Return whether a page can change while the cluster state stays the same."""
    return getattr(_page_module(name), "ALWAYS_REFRESH", False)


def shows_only_state(name: str) -> bool:
    """Return whether a page needs nothing but the cluster state, so that the read replica can render it."""
    return getattr(_page_module(name), "SHOWS_ONLY_STATE", False)


def render_document(page: PageRequest, name: str) -> Response:
    """Render the web UI page `name` as a complete HTML response. Raises PageError."""
    return render_page(page, name, view_values(page, name))


def render_page(page: PageRequest, name: str, values: dict[str, Any], status: int = 200) -> Response:
    """Render the template `name` as a complete HTML response."""
    values = _common_values(page, name) | {"form_id": secrets.token_urlsafe(16)} | values
    text = _jinja_environment(_web_directory()).get_template(f"{name}.html").render(values)
    return HTMLResponse(text.encode(errors="replace"), status)


def render_blocks(page: PageRequest, name: str) -> dict[str, str]:
    """Render the parts of the web UI page `name` that are updated live, keyed by element ID.

    Raises PageError.
    """
    templates, values = _jinja_environment(_web_directory()), _common_values(page, name) | view_values(page, name)
    template = templates.get_template(f"{name}.html")
    blocks, context = templates.get_template("base.html").blocks | template.blocks, template.new_context(values)
    return {block: "".join(blocks[block](context)) for block in LIVE_BLOCKS}


def render_status_blocks(page: PageRequest) -> dict[str, str]:
    """Render the `STATUS_BLOCKS` for a page whose data is unavailable."""
    template = _jinja_environment(_web_directory()).get_template("base.html")
    context = template.new_context(_common_values(page, "error"))
    return {block: "".join(template.blocks[block](context)) for block in STATUS_BLOCKS}


def login_name(page: PageRequest) -> str:
    """Return the name of the logged-in user, or "" for an anonymous request."""
    return page.user.name if page.user else ""


async def static_file(page: PageRequest) -> Response:
    """Serve a stylesheet, script or icon. Browsers may cache it if the URL has its current digest."""
    name = page.request.path_params["name"]
    if (content := _load_static_files(_web_directory()).get(name)) is None:
        raise PageError(404, "File not found")
    cache_headers = {"Cache-Control": "max-age=31536000, immutable"} if page.query.get("v") == _digest(content) else {}
    return Response(content, media_type=MEDIA_TYPES[Path(name).suffix], headers=cache_headers)


def _web_directory() -> Path:
    """Return the running release's `flurm.web` directory, which can change without a reload of this module."""
    return Path(web.__path__[0])


def _page_module(name: str) -> ModuleType:
    """Import and return the module that implements the web UI page `name`."""
    return importlib.import_module(f"flurm.web.pages.{name}")


def _common_values(page: PageRequest, name: str) -> dict[str, Any]:
    """Return the values that every template receives."""
    env = page.site.system.env
    return {
        "page_name": name,
        "page": page,
        "form_id": "",  # The script gives the forms in an update the ID of their document.
        "query": page.query,
        "now_s": page.context.now_s,
        "user": login_name(page),
        "is_operator": is_operator(page.context.cluster, page.context.uid),
        "is_administrator": is_administrator(page.context.cluster, page.context.uid),
        "login_enabled": page.site.fixed_uid is None and not page.is_from_gateway,
        "config": env.config,
        "health": page.viewer.filter_health(env.published.health),
        "lacks_majority": env.published.is_alone,
        "other_controllers": list_other_controllers(page),
        "closed_reason": page.context.cluster.closed,
        "version": env.release,
    }


@lru_cache(1)
def _jinja_environment(directory: Path) -> jinja2.Environment:
    """Return the cached, autoescaping Jinja environment for `directory`/templates."""
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(directory / "templates"), autoescape=True, undefined=jinja2.StrictUndefined,
        finalize=_sanitize_value, trim_blocks=True, lstrip_blocks=True, auto_reload=False,
    )  # fmt: skip
    environment.filters |= {name: getattr(filters, name) for name in filters.__all__}
    environment.globals["static"] = lambda name: f"/static/{name}?v={_digest(_load_static_files(directory)[name])}"
    environment.globals["verbatim"] = escape  # Text that is put back into a form must keep every character.
    environment.globals["macros"] = environment.get_template("macros.html").module
    return environment


def _sanitize_value(value: object) -> object:
    """Replace control characters in a template's output value, and render None as ""."""
    if isinstance(value, str) and not isinstance(value, Markup):
        return sanitize_text(value, multiline=True)
    return "" if value is None else value


@lru_cache(1)
def _load_static_files(directory: Path) -> dict[str, bytes]:
    """Return the cached contents of the CSS, JS and SVG files in `directory`/static, by name."""
    return {path.name: path.read_bytes() for path in (directory / "static").iterdir() if path.suffix in MEDIA_TYPES}


def _digest(content: bytes) -> str:
    """Return a short SHA-256 hash that identifies a static file's version in its URL."""
    return hashlib.sha256(content).hexdigest()[:12]
