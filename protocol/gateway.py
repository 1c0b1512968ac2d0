"""What the gateway and its clients agree on, apart from the routes in `flurm.controller.gateway.routes`.

A host of the cluster proves its user with `Authorization: Slurm FRAME`. The frame is signed like any Slurm request, and
its body names the HTTP method and path. No Slurm message has such a body, so neither kind of credential can be replayed
as the other.
"""

from __future__ import annotations

import msgspec

LOCATION_ADDRESS = "/dev/null/flurm-gateway"
"""The REQUEST_FORWARD_DATA address that asks a controller for the `GatewayLocation`."""
DEFAULT_PORT = 6814
SOCKET_NAME = "gateway.sock"
"""The gateway's socket in the state directory of a controller that has no `gateway_port`."""
SERVER_NAME = "gateway.flurm.invalid"
"""The name in the certificate of every gateway. Clients trust only the cluster's CA, so any address can be used."""
CLUSTER_SCHEME = "Slurm"


class GatewayLocation(msgspec.Struct, frozen=True):
    """Where the gateways of a cluster listen, as "host:port" or a socket's path, and the CA in PEM format."""

    endpoints: tuple[str, ...]
    authority: str = ""
    allows_remote_access: bool = False


class Failure(msgspec.Struct, frozen=True):
    """The body of a response with an error status."""

    error: str


class Account(msgspec.Struct, frozen=True):
    """The caller's account on the cluster."""

    cluster: str
    user: str
    uid: int
    gid: int
    home: str


def signed_text(method: str, target: str) -> bytes:
    """Return the body of the frame that authenticates a request for `target`, which is a path with its query."""
    return f"flurm gateway\0{method}\0{target}".encode()
