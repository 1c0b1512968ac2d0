"""Loading nodes: the controller's records, with the state that their use gives them."""

from __future__ import annotations

from flurm.bridge.states import with_use
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.config.records import NodeConfig
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno
from protocol.messages import NodeInfo, NodeInfoRequest, NodeInfoResponse, NodeInfoSingleRequest

__all__ = ["address_of", "load_nodes", "told_of"]


def load_nodes(controller: Controller, flags: int = int(ShowFlag.ALL)) -> list[NodeInfo]:
    """Every node that may be shown. Raises Refused."""
    asked = NodeInfoRequest(show_flags=flags | ShowFlag.MIXED)
    found = controller.fetch(NodeInfoResponse, MessageType.REQUEST_NODE_INFO, asked).node_array
    nodes = [node for node in found if node is not None and node.name]
    for node in nodes:
        node.node_state = with_use(node.node_state, node.select_nodeinfo.alloc_cpus, node.cpus_efctv or node.cpus)
    return nodes


def address_of(controller: Controller, name: str, *, for_files: bool = False) -> tuple[str, int]:
    """Where a node's daemon listens; `for_files`: at its BcastAddr, if it has one. Raises Refused."""
    node = None if controller.is_remote else controller.config.node(name)
    if node is not None and node.state.upper() not in ("CLOUD", "FUTURE"):
        return _host_of(node, for_files), node.port
    told = told_of(controller, name)
    return (for_files and told.bcast_address) or told.node_addr or told.node_hostname or name, told.port


def told_of(controller: Controller, name: str) -> NodeInfo:
    """One node. Raises Refused."""
    asked = NodeInfoSingleRequest(name, int(ShowFlag.ALL))
    found = controller.fetch(NodeInfoResponse, MessageType.REQUEST_NODE_INFO_SINGLE, asked).node_array
    if not found or found[0] is None:
        raise Refused(Errno.ESLURM_INVALID_NODE_NAME)
    return found[0]


def _host_of(node: NodeConfig, for_files: bool) -> str:
    return (for_files and node.bcast_address) or node.address or node.hostname or node.name
