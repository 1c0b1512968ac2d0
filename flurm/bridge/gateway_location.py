"""The request that tells a command where the cluster's gateways are."""

from pathlib import Path

from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.net.gateway_client import gateway_endpoints
from protocol.extensions import LocateGateways, encode_reply
from protocol.gateway import GatewayLocation


def handle_request(request: LocateGateways, context: Context) -> RpcResponse | Rejected:
    """Reply with the `GatewayLocation`."""
    config = context.config
    try:
        authority = Path(config.raft_ca).read_text(errors="replace") if config.gateway_port else ""
    except OSError as error:
        return Rejected(Refusal.UNSPECIFIED, f"the gateway has no CA certificate: {error}")
    return encode_reply(GatewayLocation(gateway_endpoints(config), authority, config.remote_access))
