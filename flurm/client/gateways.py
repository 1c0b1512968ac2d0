"""How a command on a host of the cluster finds the gateways."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from flurm.client.errors import CommandError, RpcError
from flurm.config.records import Config
from flurm.net.gateway_client import (
    AUTHORITIES_FILE,
    GatewayClient,
    GatewayError,
    cluster_authorization,
    split_certificates,
    trust_only,
)
from protocol.auth.identity import FrameSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.gateway import LOCATION_ADDRESS, GatewayLocation
from protocol.messages import BatchScript, ForwardData
from protocol.schema import Record


def fetch_location(send_request: Callable[[MessageType, Record], Record], config: Config) -> GatewayLocation:
    """Return the gateways' addresses and CA. Raises CommandError or RpcError.

    A controller's reply is not authenticated, so the CA that this host got when it joined takes precedence.
    """
    try:
        reply = send_request(MessageType.REQUEST_FORWARD_DATA, ForwardData(LOCATION_ADDRESS))
    except RpcError as error:
        if error.message or error.number not in (Errno.ESLURM_NOT_SUPPORTED, errno.EINVAL):
            raise
        raise CommandError("the controller has no gateway; it is Slurm or an older release of FLURM") from error
    if not isinstance(reply, BatchScript):
        raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
    location = msgspec.json.decode(reply.data or "", type=GatewayLocation)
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
