"""Rendering a page in the read replica if it shows nothing but the cluster state, and otherwise here.

Such a page's module sets `SHOWS_ONLY_STATE`. The controller authenticates the request and runs any `gather`, and the
replica runs the same view and template for that user. The functions here block, so they belong in
`PageRequest.compute`.
"""

import threading
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from starlette.requests import Request

from flurm.controller.environment import ControllerSystem
from flurm.controller.read_replica.view import ReplicaView
from flurm.web.auth import HttpUser
from flurm.web.pages import render
from flurm.web.pages.request import PageError, PageRequest
from flurm.web.pages.site import Site
from protocol.auth import Identity

_SCOPE_KEYS = ("type", "method", "path", "path_params", "query_string")
_lock = threading.Lock()
"""A site's caches expect one page at a time, and several HTTP servers share the replica."""


class _Visit(NamedTuple):
    """A page request without its headers and credentials."""

    scope: dict[str, Any]
    identity: Identity | None
    fixed_uid: int | None
    gathered: dict[str, Any]
    is_from_gateway: bool
    may_administer: bool


def render_anywhere[T](renderer: Callable[[PageRequest, str], T], page: PageRequest, name: str) -> T:
    """Return `renderer(page, name)`, computed by the read replica if possible. Raises PageError."""
    replica = page.site.system.env.read_replica
    if render.shows_only_state(name) and replica.is_available():
        scope, user = {key: page.request.scope[key] for key in _SCOPE_KEYS}, page.user
        identity = Identity(user.uid, user.gid) if user else None
        visit = _Visit(scope, identity, page.site.fixed_uid, page.gathered, page.is_from_gateway, page.may_administer)
        if (answer := replica.ask(_render_in_replica, renderer, visit, name)) is not None and not answer.has_failed:
            if isinstance(answer.value, PageError):
                raise answer.value
            return cast(T, answer.value)
    return renderer(page, name)


def _render_in_replica(view: ReplicaView, renderer: Callable[[PageRequest, str], Any], visit: _Visit, name: str) -> Any:
    """Return the rendered page, or the PageError that it raised."""
    system = cast(ControllerSystem, view)
    with _lock:
        if (site := view.kept.get(key := (Site, visit.fixed_uid))) is None:
            site = view.kept[key] = Site(system, visit.fixed_uid)
        user = HttpUser(system, visit.identity) if visit.identity else None
        page = PageRequest(site, Request(visit.scope), user)
        page.gathered = visit.gathered
        page.is_from_gateway, page.may_administer = visit.is_from_gateway, visit.may_administer
        try:
            return renderer(page, name)
        except PageError as error:
            return error
