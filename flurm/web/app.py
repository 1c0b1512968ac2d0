"""The controller's HTTP applications: the public one, the one on the control socket, and the gateway's.

The gateway's has only the web UI. The others also serve `/metrics`, `/health`, and the JSON endpoints `/api/status`,
`/api/tree` and `/api/trace` (recent spans of requests, scheduling cycles and node RPCs). Routes that change the
controller or evaluate code are under `/control/` and exist only on the control socket, which also shows private data.
"""

import contextlib
from collections.abc import Callable
from typing import Any

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from actors.tracer import TRACER, GetRecentSpans
from flurm.config.reconfigure import keys_needing_restart
from flurm.config.records import bracket_ipv6
from flurm.console.unavailable_nodes import conditions_in, summarize
from flurm.controller.environment import ControllerSystem
from flurm.controller.health import with_stuck_actors
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.net.server.http_callers import caller_of, groups_of
from flurm.otp import OtpError
from flurm.web import console, control
from flurm.web import routes as web_routes
from flurm.web.access import AccessControl, may_view
from flurm.web.auth import HttpUser
from flurm.web.headers import SecurityHeadersMiddleware
from flurm.web.limits import CallerLimiter, RequestLimits
from flurm.web.metrics import ControllerCollector
from flurm.web.rest_api import routes as rest
from flurm.web.viewer import ADMIN_UID, ANONYMOUS_UID, Viewer
from protocol import native


def create_public_app(system: ControllerSystem) -> Starlette:
    """Create the HTTP application that any user can reach."""
    routes = [
        *web_routes.web_ui_routes(system),
        *_monitoring_routes(system, Viewer(system, ANONYMOUS_UID)),
        *rest.routes(system),
    ]
    middleware = [Middleware(SecurityHeadersMiddleware), Middleware(RequestLimits), Middleware(AccessControl, system)]
    return Starlette(routes=routes, middleware=middleware)


def create_gateway_app(system: ControllerSystem) -> Starlette:
    """Create the application for `flurm ui`. It has no login and no REST API, so it issues no credential."""
    routes = [route for route in web_routes.web_ui_routes(system) if not route.path.startswith(("/login", "/logout"))]
    return Starlette(routes=routes, middleware=[Middleware(SecurityHeadersMiddleware), Middleware(RequestLimits)])


def create_control_app(system: ControllerSystem) -> Starlette:
    """Create the control socket's application, with an administrator's view and the `/control/` routes."""
    read_only = [
        *web_routes.web_ui_routes(system, fixed_uid=ADMIN_UID),
        *_monitoring_routes(system, Viewer(system, ADMIN_UID)),
    ]
    return Starlette(routes=[*read_only, *control.routes(system), *console.routes(system)])


def _monitoring_routes(system: ControllerSystem, viewer: Viewer) -> list[Route]:
    """Return the read-only routes for metrics, health, status, the supervision tree and traces."""

    def viewer_of(request: Request) -> Viewer:
        """Return the PrivateData filter for the request's authenticated user, or else the default one.

        An administrator's default is always kept.
        """
        user = None if viewer.is_administrator else HttpUser.try_authenticate(system, request)
        return Viewer(system, user.uid) if user else viewer

    def metrics(request: Request) -> Response:
        """Serve `/metrics`: the Prometheus metrics that the requester may see."""
        return Response(
            generate_latest(ControllerCollector(system, viewer_of(request))), media_type=CONTENT_TYPE_LATEST
        )

    def check_health() -> dict[str, Any]:
        """Return a new health report, or an unhealthy one if the health checker does not answer."""
        try:
            report: dict[str, Any] = system.call("flurm_health_checker", "health", 2.0)
        except OtpError as error:
            return with_stuck_actors({"status": "unhealthy", "ready": False, "reason": str(error)}, system.env.watchdog)
        return report

    async def liveness(request: Request) -> Response:
        """Respond with status 503 if the controller needs a restart. This needs no actor and no worker thread."""
        is_live = system.env.watchdog is None or system.env.watchdog.is_live
        return JSONResponse({"live": is_live}, status_code=200 if is_live else 503)

    def readiness(request: Request) -> Response:
        """Respond with status 200 if the controller can serve clients, whatever the state of the nodes."""
        is_ready = check_health()["ready"] and system.env.listener.is_open
        return JSONResponse({"ready": is_ready}, status_code=200 if is_ready else 503)

    def health(request: Request) -> Response:
        """Run the health check, and respond with status 200 if healthy or 503 otherwise."""
        state = check_health()
        is_visible = viewer.is_administrator or may_view(system, request)
        body = viewer_of(request).filter_health(state) if is_visible else {"status": state["status"]}
        return JSONResponse(body, status_code=200 if state["status"] == "healthy" else 503)

    def build_status() -> dict[str, Any]:
        """Return the body of `/api/status`, with additional fields for administrators."""
        config, (host, port) = system.env.config, system.env.listener.address
        page, cluster = system.env.published.page, system.env.published.known_cluster
        admin_fields = {
            "state_dir": config.state_dir,
            "native_core": native.native_status(),
            "page": page.address,
            "page_failure": page.failure,
            "closed": cluster.closed if cluster is not None else None,
            "unavailable_nodes": summarize(conditions_in(cluster) if cluster and viewer.is_administrator else ()),
            "serves": system.env.listener.is_open,
            "awaits_own_node": _is_awaiting_registration(cluster, config.embedded_node_name),
            "certificate_until_s": system.env.peers.certificate_until_s if system.env.peers else None,
            "distrust": system.env.peers.certificate_errors() if system.env.peers else {},
            "unsupported_clients": system.env.service.unsupported_clients.recent(),
            "awaits_restart": keys_needing_restart(config, system.env.reading.config) if system.env.reading else [],
            "waits_for": system.env.published.not_ready_reason(config.member_name),
            "members": system.env.published.members.addresses,
        }
        return {
            "version": system.env.release,
            "cluster": config.cluster_name,
            "controller": config.controller_name,
            "address": f"{bracket_ipv6(host)}:{port}",
            **({"page_https": True} if config.uses_https else {}),
            **({"page_url": config.http_url} if config.http_url else {}),
            "pid": system.env.control.pid,
            "uptime_s": round(system.env.uptime_s, 1),
            **(admin_fields if viewer.is_administrator else {"page": None if page.failure else page.address}),
            **viewer.filter_health(with_stuck_actors(system.env.published.health, system.env.watchdog)),
        }

    def api_status(request: Request) -> Response:
        """Serve the controller's status as JSON; with `?now`, run a health check first."""
        if "now" in request.query_params:  # Otherwise use the health checker's cached result.
            with contextlib.suppress(OtpError):
                system.call("flurm_health_checker", "health", 2.0)
        return JSONResponse(build_status())

    def api_tree(request: Request) -> Response:
        """Serve the controller's supervision tree as JSON."""
        return JSONResponse(system.tree())

    def api_trace(request: Request) -> Response:
        """Serve recent tracing spans as JSON, selected by the `limit` and `name` query parameters."""
        try:
            query = GetRecentSpans(int(request.query_params.get("limit", 100)), request.query_params.get("name"))
        except ValueError:
            return JSONResponse({"error": "limit: expected a number"}, status_code=400)
        return JSONResponse([viewer.filter_span(span) for span in system.call(TRACER, query)])

    return [
        _limited_route("/metrics", metrics),
        _limited_route("/health", health),
        Route("/health/live", liveness),
        _limited_route("/health/ready", readiness),
        _limited_route("/api/status", api_status),
        _limited_route("/api/tree", api_tree),
        _limited_route("/api/trace", api_trace),
    ]


def _limited_route(path: str, handler: Callable[[Request], Response]) -> Route:
    """Return a route with its own threads and CPU budgets, so that no other route can keep a probe waiting."""
    limiter = CallerLimiter()

    async def endpoint(request: Request) -> Response:
        return await limiter.run(groups_of(caller_of(request.scope)), lambda: handler(request))

    return Route(path, endpoint)


def _is_awaiting_registration(cluster: Cluster | None, name: str | None) -> bool:
    """Return whether the named node exists but its daemon has not registered or is not responding."""
    node = cluster.nodes.get(name) if cluster is not None and name is not None else None
    return node is not None and (node.state is NodeState.UNKNOWN or NodeFlag.NO_RESPOND in NodeFlag(node.flags))
