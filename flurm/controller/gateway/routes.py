"""The gateway's routes. A handler takes the request and the verified `Caller`, and returns a response."""

from enum import Enum
from typing import NamedTuple

from protocol import code_snapshots as code
from protocol import tunnels
from protocol.gateway import UI_PATH

WEBSOCKET = "WEBSOCKET"
"""The method of a route whose handler is an async context manager, which yields an object with `relay`."""
_PACKAGE = "flurm.controller.gateway"
_CODE = "flurm.controller.code_snapshots.routes"


class Access(Enum):
    """The callers that may use a route."""

    ANYONE = "anyone, while remote access is on"
    """The handler gets no `Caller`."""
    USER = "a user with the cluster's credential or a personal one"
    DAEMON = "root or SlurmUser with the cluster's credential"


class GatewayRoute(NamedTuple):
    """A method and Starlette path, the handler as "module:function", and who may use it."""

    method: str
    path: str
    handler: str
    access: Access


ROUTES = (
    GatewayRoute("GET", "/v1/greeting", f"{_PACKAGE}.accounts:greet", Access.ANYONE),
    GatewayRoute("POST", "/v1/login", f"{_PACKAGE}.accounts:log_in", Access.ANYONE),
    GatewayRoute("GET", "/v1/users", f"{_PACKAGE}.accounts:describe_user", Access.USER),
    GatewayRoute("POST", "/v1/controller", f"{_PACKAGE}.relay:to_controller", Access.USER),
    GatewayRoute("POST", "/v1/nodes/{name}", f"{_PACKAGE}.relay:to_node", Access.USER),
    GatewayRoute("POST", "/v1/accounting", f"{_PACKAGE}.relay:to_accounting", Access.USER),
    GatewayRoute("GET", "/v1/account", f"{_PACKAGE}.accounts:describe_caller", Access.USER),
    GatewayRoute(WEBSOCKET, tunnels.PATH, f"{_PACKAGE}.tunnels:open_tunnel", Access.USER),
    GatewayRoute(WEBSOCKET, UI_PATH, f"{_PACKAGE}.tunnels:open_web_ui", Access.USER),
    GatewayRoute("GET", code.LIMITS_PATH, f"{_CODE}:get_limits", Access.USER),
    GatewayRoute("PUT", code.SNAPSHOT_PATH, f"{_CODE}:put_manifest", Access.USER),
    GatewayRoute("POST", code.UPLOAD_PATH, f"{_CODE}:upload_chunks", Access.USER),
    GatewayRoute("POST", code.COMMIT_PATH, f"{_CODE}:commit", Access.USER),
    GatewayRoute("GET", code.SNAPSHOT_PATH, f"{_CODE}:get_manifest", Access.USER),
    GatewayRoute("POST", code.DOWNLOAD_PATH, f"{_CODE}:download_chunks", Access.USER),
    GatewayRoute("POST", code.MAINTENANCE_PATH, f"{_CODE}:maintain", Access.DAEMON),
)  # fmt: skip
