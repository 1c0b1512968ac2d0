"""Queries for node records and node daemon addresses."""

from contextlib import suppress
from typing import TYPE_CHECKING

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.config.discovery import has_lab_defaults
from flurm.config.records import NodeConfig
from flurm.net.hosts import local_address_for
from flurm.slurm.state_names import format_node_state, with_cpu_usage
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno
from protocol.messages.nodes import NodeInfo, NodeInfoRequest, NodeInfoResponse, NodeInfoSingleRequest

if TYPE_CHECKING:
    from protocol.job_copies import Holders


def load_nodes(controller: ControllerClient, flags: int = int(ShowFlag.ALL)) -> list[NodeInfo]:
    """Fetch all visible nodes, with their state adjusted for allocated CPUs. Raises RpcError."""
    request = NodeInfoRequest(show_flags=flags | ShowFlag.MIXED | ShowFlag.BLOCKED)
    records = controller.fetch(NodeInfoResponse, MessageType.REQUEST_NODE_INFO, request).node_array
    nodes = [node for node in records if node is not None and node.name]
    for node in nodes:
        node.node_state = with_cpu_usage(node.node_state, node.select_nodeinfo.alloc_cpus, node.cpus_efctv or node.cpus)
    return nodes


def resolve_node_address(controller: ControllerClient, name: str, *, for_bcast: bool = False) -> tuple[str, int]:
    """Return a node daemon's (host, port), preferring BcastAddr if `for_bcast` is set. Raises RpcError."""
    node = None if controller.is_remote else controller.config.node(name)
    if node is not None and node.state.upper() not in ("CLOUD", "FUTURE"):
        return _configured_host(node, for_bcast), node.port
    info = fetch_node(controller, name)
    host, config = (for_bcast and info.bcast_address) or info.node_addr or info.node_hostname or name, controller.config
    if (
        not controller.is_remote
        and (config.host_role == "node" or config.is_automatic_host)
        and name == config.slurmd.node_name
    ):
        # Behind port forwarding, a node often cannot reach itself at the address that the cluster sees.
        host = local_address_for(host) or host
    return host, info.port


def describe_unreachable(controller: ControllerClient, name: str) -> str:
    """Name a node that does not answer, with its state if the controller tells it."""
    state = ""
    with suppress(RpcError):
        state = f" (state {format_node_state(fetch_node(controller, name).node_state).lower()})"
    return f"node {name}, which is off or unreachable{state}"


def find_holders(controller: ControllerClient, node: str) -> Holders:
    """Return the nodes that may have a node's copies. A cluster that makes none, or does not tell, has no such node."""
    from flurm.client.extensions import ask  # Most commands that list nodes need none of this.
    from protocol.job_copies import FindHolders, Holders

    if not has_lab_defaults(controller.config):
        return Holders()
    try:
        return ask(controller.request, FindHolders(node))
    except CommandError, RpcError:
        return Holders()


def fetch_node(controller: ControllerClient, name: str) -> NodeInfo:
    """Fetch one node's record. Raises RpcError."""
    request = NodeInfoSingleRequest(name, int(ShowFlag.ALL))
    records = controller.fetch(NodeInfoResponse, MessageType.REQUEST_NODE_INFO_SINGLE, request).node_array
    if not records or records[0] is None:
        raise RpcError(Errno.ESLURM_INVALID_NODE_NAME)
    return records[0]


def _configured_host(node: NodeConfig, for_bcast: bool) -> str:
    """Return the first that is set of BcastAddr (if `for_bcast`), NodeAddr, hostname and name."""
    return (for_bcast and node.bcast_address) or node.address or node.hostname or node.name
