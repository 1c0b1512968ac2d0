"""How a command on a host of the cluster finds the gateways."""

import contextlib
from functools import partial
from pathlib import Path

import msgspec

from flurm.client.errors import CommandError
from flurm.client.extensions import SendRequest, ask
from flurm.config.records import Config
from flurm.net.gateway_client import (
    GatewayClient,
    GatewayError,
    cluster_authorization,
    split_certificates,
    trust_only,
)
from flurm.net.transport import AUTHORITIES_FILE
from protocol.auth.identity import FrameSigner
from protocol.extensions import LocateGateways
from protocol.gateway import GatewayLocation


def fetch_location(send_request: SendRequest, config: Config) -> GatewayLocation:
    """Return the gateways' addresses and CA. Raises CommandError or RpcError.

    A controller's reply is not authenticated, so the CA that this host got when it joined takes precedence.
    """
    location = ask(send_request, LocateGateways())
    if location.authority and config.host_role in ("node", "login"):
        with contextlib.suppress(OSError):  # A host that joined under an earlier release may have no such file.
            authority = Path(config.state_dir, AUTHORITIES_FILE).read_text(errors="replace")
            trusted = split_certificates(authority)
            confirmed = "".join(pem for der, pem in split_certificates(location.authority).items() if der in trusted)
            return msgspec.structs.replace(location, authority=confirmed or authority)
    return location


def connect_to_gateways(location: GatewayLocation, signer: FrameSigner) -> GatewayClient:
    """Return a client that proves the user with the cluster's credential. Raises CommandError."""
    try:
        context = trust_only(location.authority) if location.authority else None
    except GatewayError as error:
        raise CommandError(str(error)) from error
    return GatewayClient(location.endpoints, context, partial(cluster_authorization, signer))
