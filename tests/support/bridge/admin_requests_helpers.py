"""Helpers that `unit/bridge/test_admin_requests.py` shares with other test modules."""

from flurm.core.records.enums import NodeFlag
from protocol import messages as wire
from protocol.constants import MessageType as M
from protocol.constants import NodeStateFlag


def update(site, names="n1", **fields):
    return site.send_rpc(M.REQUEST_UPDATE_NODE, wire.NodeUpdate(node_names=names, **fields), 0)


def drain(site, names="n1", **fields):
    return update(site, names, node_state=NodeStateFlag.DRAIN, reason="test", **fields)


def nodes_with_flag(site, flag=NodeFlag.DRAIN):
    return sorted(name for name, node in site.cluster.nodes.items() if node.flags & flag)


def partition_nodes(site, name):
    return site.cluster.names_in(site.cluster.partitions[name].node_mask)
