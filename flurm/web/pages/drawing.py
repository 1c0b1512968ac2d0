"""Templates become pages. Every value in them is escaped, and has no character that acts on the text around it."""

from __future__ import annotations

import hashlib
import importlib
from functools import lru_cache
from pathlib import Path
from types import ModuleType
from typing import Any

import jinja2
from markupsafe import Markup, escape
from starlette.responses import HTMLResponse, Response

from flurm import web
from flurm.console.visible import visible
from flurm.web.pages import words
from flurm.web.pages.visit import Trouble, Visit

__all__ = ["document", "gather", "is_restless", "parts", "static_file", "user_of", "values_of"]

PARTS = ("title", "health", "main", "output", "more")
"""Blocks of the templates that are kept current, each within the element of that id."""
MEDIA_TYPES = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


async def gather(visit: Visit, name: str) -> None:
    """Have a page ask for what it needs of others. Raises Trouble."""
    if (asks := getattr(_module(name), "gather", None)) is not None:
        await asks(visit)


def values_of(visit: Visit, name: str) -> dict[str, Any]:
    """What a page's template is given. Raises Trouble."""
    return _module(name).view(visit)


def is_restless(name: str) -> bool:
    """Whether a page changes though the cluster does not."""
    return getattr(_module(name), "IS_RESTLESS", False)


def document(visit: Visit, name: str, values: dict[str, Any], status: int = 200) -> Response:
    """A whole page."""
    text = _templates(_folder()).get_template(f"{name}.html").render(_common(visit, name) | values)
    return HTMLResponse(text.encode(errors="replace"), status)


def parts(visit: Visit, name: str) -> dict[str, str]:
    """The HTML of a page's parts, by their ids. Raises Trouble."""
    templates, values = _templates(_folder()), _common(visit, name) | values_of(visit, name)
    template = templates.get_template(f"{name}.html")
    blocks, context = templates.get_template("base.html").blocks | template.blocks, template.new_context(values)
    return {part: "".join(blocks[part](context)) for part in PARTS}


def user_of(visit: Visit) -> str:
    """Whose login a page was drawn for."""
    return visit.asker.name if visit.asker else ""


async def static_file(visit: Visit) -> Response:
    """Style, script and icon. Pages name them with their digest, so browsers may keep them."""
    name = visit.request.path_params["name"]
    if (content := _static(_folder()).get(name)) is None:
        raise Trouble(404, "File not found")
    kept = {"Cache-Control": "max-age=31536000, immutable"} if visit.query.get("v") == _digest(content) else {}
    return Response(content, media_type=MEDIA_TYPES[Path(name).suffix], headers=kept)


def _folder() -> Path:
    """That of the release that runs, which may change while this module stays."""
    return Path(web.__path__[0])


def _module(name: str) -> ModuleType:
    return importlib.import_module(f"flurm.web.pages.{name}")


def _common(visit: Visit, name: str) -> dict[str, Any]:
    env = visit.site.system.env
    return {
        "page": name,
        "visit": visit,
        "query": visit.query,
        "now_s": visit.context.now_s,
        "user": user_of(visit),
        "has_logins": visit.site.shown_to is None,
        "config": env.config,
        "health": visit.viewer.health(env.published.health),
        "closed": visit.context.cluster.closed,
        "version": env.release,
    }


@lru_cache(1)
def _templates(folder: Path) -> jinja2.Environment:
    made = jinja2.Environment(
        loader=jinja2.FileSystemLoader(folder / "templates"), autoescape=True, undefined=jinja2.StrictUndefined,
        finalize=_harmless, trim_blocks=True, lstrip_blocks=True, auto_reload=False,
    )  # fmt: skip
    made.filters |= {name: getattr(words, name) for name in words.__all__}
    made.globals["static"] = lambda name: f"/static/{name}?v={_digest(_static(folder)[name])}"
    made.globals["as_typed"] = escape  # what goes back into a form keeps every character
    made.globals["show"] = made.get_template("show.html").module
    return made


def _harmless(value: object) -> object:
    if isinstance(value, str) and not isinstance(value, Markup):
        return visible(value, lines=True)
    return "" if value is None else value


@lru_cache(1)
def _static(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (folder / "static").iterdir() if path.suffix in MEDIA_TYPES}


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:12]
