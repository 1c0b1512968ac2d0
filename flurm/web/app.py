"""The HTTP applications: one for everybody, and one for who may use the control socket.

`/metrics` and `/health` are as documented, `/` is the first of the pages (`flurm.web.page`), `/api/tree`, `/api/status`
and `/api/trace` (the last spans: requests, scheduling cycles, messages to nodes) are JSON. Whatever changes the
controller itself or evaluates anything lies under `/control/` (`flurm.web.control`, `flurm.web.console`), and there is
no such route where strangers can connect: the control socket has an application of its own, which also shows what a
site keeps private (`flurm.web.viewer`).
"""

from __future__ import annotations

import contextlib
from typing import Any

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from actors.environment import ControllerSystem
from actors.tracer import TRACER, Recent
from flurm.config.reconfigure import awaiting_restart
from flurm.config.records import bracketed
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.otp import OtpError
from flurm.web import console, control, page, rest
from flurm.web.access import AccessControl, may_view
from flurm.web.asking import Asker
from flurm.web.headers import Careful
from flurm.web.metrics import TreeCollector
from flurm.web.viewer import ADMINISTRATOR, STRANGER, Viewer
from protocol import native


def create(system: ControllerSystem) -> Starlette:
    """The application for everybody, over a running system."""
    routes = [*page.routes(system), *_reading(system, Viewer(system, STRANGER)), *rest.routes(system)]
    return Starlette(routes=routes, middleware=[Middleware(Careful), Middleware(AccessControl, system)])


def create_control(system: ControllerSystem) -> Starlette:
    """The application for the control socket: the same, and what changes the system."""
    reading = [*page.routes(system, shown_to=ADMINISTRATOR), *_reading(system, Viewer(system, ADMINISTRATOR))]
    return Starlette(routes=[*reading, *control.routes(system), *console.routes(system)])


def _reading(system: ControllerSystem, viewer: Viewer) -> list[Route]:
    def viewer_of(request: Request) -> Viewer:
        """Who shows a token is shown what its user sees."""
        asker = None if viewer.is_administrator else Asker.known(system, request)
        return Viewer(system, asker.uid) if asker else viewer

    def metrics(request: Request) -> Response:
        return Response(generate_latest(TreeCollector(system, viewer_of(request))), media_type=CONTENT_TYPE_LATEST)

    def health(request: Request) -> Response:
        try:
            state = system.call("flurm_health_checker", "health", 2.0)
        except OtpError as error:
            state = {"status": "unhealthy", "reason": str(error)}
        is_visible = viewer.is_administrator or may_view(system, request)
        shown = viewer_of(request).health(state) if is_visible else {"status": state["status"]}
        return JSONResponse(shown, status_code=200 if state["status"] == "healthy" else 503)

    def status() -> dict[str, Any]:
        config, (host, port) = system.env.config, system.env.listener.address
        page, cluster = system.env.published.page, system.env.published.known_cluster
        own = {
            "state_dir": config.state_dir,
            "native_core": native.state(),
            "page": page.address,
            "page_failure": page.failure,
            "closed": cluster.closed if cluster is not None else None,
            "serves": system.env.listener.is_open,
            "awaits_own_node": _is_awaited(cluster, config.embedded_node_name),
            "certificate_until_s": system.env.peers.certificate_until_s if system.env.peers else None,
            "distrust": system.env.peers.distrust() if system.env.peers else {},
            "awaits_restart": awaiting_restart(config, system.env.reading.config) if system.env.reading else [],
            "waits_for": system.env.published.waits_for(config.member_name),
            "members": system.env.published.members.addresses,
        }
        return {
            "version": system.env.release,
            "cluster": config.cluster_name,
            "controller": config.controller_name,
            "address": f"{bracketed(host)}:{port}",
            "pid": system.env.control.pid,
            "uptime_s": round(system.env.uptime_s, 1),
            **(own if viewer.is_administrator else {"page": None if page.failure else page.address}),
            **viewer.health(system.env.published.health),
        }

    def api_status(request: Request) -> Response:
        if "now" in request.query_params:  # else as at the health checker's last look, which costs nothing
            with contextlib.suppress(OtpError):
                system.call("flurm_health_checker", "health", 2.0)
        return JSONResponse(status())

    def api_tree(request: Request) -> Response:
        return JSONResponse(system.tree())

    def api_trace(request: Request) -> Response:
        try:
            asked = Recent(int(request.query_params.get("limit", 100)), request.query_params.get("name"))
        except ValueError:
            return JSONResponse({"error": "limit: expected a number"}, status_code=400)
        return JSONResponse([viewer.span(span) for span in system.call(TRACER, asked)])

    return [
        Route("/metrics", metrics),
        Route("/health", health),
        Route("/api/status", api_status),
        Route("/api/tree", api_tree),
        Route("/api/trace", api_trace),
    ]


def _is_awaited(cluster: Cluster | None, name: str | None) -> bool:
    """Whether there is such a node, and its daemon has yet to be heard."""
    node = cluster.nodes.get(name) if cluster is not None and name is not None else None
    return node is not None and (node.state is NodeState.UNKNOWN or NodeFlag.NO_RESPOND in NodeFlag(node.flags))
