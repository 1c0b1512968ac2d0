"""The protocol between the gateway and its clients, apart from the routes in `flurm.controller.gateway.routes`.

A host of the cluster proves its user with `Authorization: Slurm FRAME`. The frame is signed like any Slurm request, and
its body names the HTTP method and path. No Slurm message has such a body, so neither kind of credential can be replayed
as the other. A computer outside the cluster sends its personal credential as `Authorization: Bearer SECRET`.
"""

from typing import Annotated

import msgspec

from protocol.constants import HeaderFlag
from protocol.frame import Frame, encode_frame
from protocol.personal_credentials import Label

DEFAULT_PORT = 6814
SOCKET_NAME = "gateway.sock"
"""The gateway's socket in the state directory of a controller that has no `gateway_port`."""
COMPRESSION = "deflate"
"""The content encoding in which a client can ask for long replies of the controller and of accounting."""
KEEP_ALIVE_S = 120
"""How long a gateway keeps an idle connection open."""
SERVER_NAME = "gateway.flurm.invalid"
"""The name in the certificate of every gateway. Clients trust only the cluster's CA, so any address can be used."""
CLUSTER_SCHEME, PERSONAL_SCHEME = "Slurm", "Bearer"
REQUEST_ID_HEADER = "Idempotency-Key"
REPEATED_HEADER = "Flurm-Repeated"
"""Marks a request that another gateway may have executed."""
CONTROLLERS_HEADER = "Flurm-Controllers"
"""Lists the gateways of all controllers in a response."""
UI_PATH = "/v1/ui"
"""A WebSocket that carries one HTTP connection to the web UI, in the messages of `protocol.tunnels`."""
CODE_PAGE = "/login/code"
SIGN_ON_PATH = f"/login/oidc?back={CODE_PAGE}"
"""The path in the web UI at which single sign-on ends with a login code instead of a session."""


class GatewayLocation(msgspec.Struct, frozen=True):
    """Where the gateways of a cluster listen, as "host:port" or a socket's path, and the CA in PEM format."""

    endpoints: tuple[str, ...]
    authority: str = ""
    allows_remote_access: bool = False


class Failure(msgspec.Struct, frozen=True):
    """The body of a response with an error status."""

    error: str


class Greeting(msgspec.Struct, frozen=True):
    """The cluster's CA in PEM format. With single sign-on, also the web UI's URL or its HTTPS port."""

    authority: str
    web_url: str = ""
    web_port: int = 0


class Login(msgspec.Struct, frozen=True):
    """A one-time code, the secret that the client has chosen for its credential, and the client's host name."""

    code: str
    secret: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_-]{32,128}\Z")]
    label: Label = ""


class Account(msgspec.Struct, frozen=True):
    """The caller's account on the cluster."""

    cluster: str
    user: str
    uid: int
    gid: int
    home: str
    has_slurm_conf: bool = False


def signed_text(method: str, target: str) -> bytes:
    """Return the body of the frame that authenticates a request for `target`, which is a path with its query."""
    return f"flurm gateway\0{method}\0{target}".encode()


def unsigned_frame(msg_type: int, version: int, body: bytes) -> bytes:
    """Return a Slurm message as it travels in an HTTP body: without length prefix or credential."""
    return encode_frame(Frame(msg_type, version, HeaderFlag.NO_AUTH_CRED, body))[4:]
