"""Tests of forwarding requests to other nodes."""

import contextlib
import time

import pytest

from flurm.net import rpc
from flurm.net.server.user_pool import UserPool
from flurm.node.daemon.forward import FanOut
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.daemon.slow_requests import MAX_USER_CONNECTIONS, SlowRequestPool
from protocol.auth import Signer
from protocol.constants import HeaderFlag, MessageType
from protocol.credential import sign_net_credential
from protocol.errors import DecodeError
from protocol.exchange import make_request
from protocol.frame import Forward, Frame
from protocol.messages.nodes import NodeAliasAddrs
from protocol.wire import Address
from tests.support.flurmd.cluster import FlurmdCluster, free_port
from tests.thorough import thorough_only


@pytest.fixture
def cluster_pair():
    """Yield two running daemons, n1 and n2, whose configuration also lists unreachable n3 and n4."""
    first, second = FlurmdCluster(), FlurmdCluster()
    second.share_key(first)
    second.name = "n2"
    ports = {"n1": first.port, "n2": second.port, "n3": free_port(), "n4": free_port()}
    with contextlib.ExitStack() as stack:
        for cluster in (first, second):
            declare_nodes(cluster, ports)
            cluster.start()
            stack.callback(cluster.close)
        yield first, second


def declare_nodes(cluster, ports):
    """Add nodes to the configuration file, given their ports by name."""
    tables = "".join(f'[[flurm.nodes]]\nname = "{name}"\naddress = "127.0.0.1"\nport = {port}\ncpus = 2\nmemory = 512\n'
                     for name, port in ports.items())  # fmt: skip
    cluster.config.write_text(cluster.config.read_text() + tables)


def ping_with_forwarding(cluster, nodes, net_cred=None):
    """Ping a daemon with forwarding to `nodes`, and return its response and their reply types by name."""
    forward = Forward(nodes=nodes, timeout_ms=5000, tree_width=2, count=nodes.count(",") + 1, net_cred=net_cred)
    flags = HeaderFlag.PACK_ADDRS if net_cred else 0
    request = make_request(
        MessageType.REQUEST_PING, None, 0x2A00, cluster.signer, time.time(), forward=forward, flags=flags
    )
    response = rpc.send(cluster.node.address, request)
    return response, {item.node_name: item.msg_type for item in response.frame.ret_list}


@thorough_only
def test_response_includes_replies_of_forwarded_nodes(cluster_pair):
    first, _ = cluster_pair
    response, reply_types = ping_with_forwarding(first, "n2")
    assert response.msg_type == MessageType.RESPONSE_PING_SLURMD
    assert reply_types == {"n2": MessageType.RESPONSE_PING_SLURMD}


@thorough_only
def test_unreachable_node_is_reported_and_its_subtree_is_still_reached(cluster_pair):
    first, _ = cluster_pair
    _, reply_types = ping_with_forwarding(first, "n3,n4,n2")
    assert reply_types == {
        "n2": MessageType.RESPONSE_PING_SLURMD,
        "n3": MessageType.RESPONSE_FORWARD_FAILED,
        "n4": MessageType.RESPONSE_FORWARD_FAILED,
    }


def test_dynamic_node_address_is_trusted_only_if_signed_by_controller(cluster_pair):
    first, second = cluster_pair
    aliases = NodeAliasAddrs(node_addrs=[Address(*second.node.address)], node_cnt=1, node_list="dyn1")
    for uid, expected in ((0, MessageType.RESPONSE_PING_SLURMD), (4711, MessageType.RESPONSE_FORWARD_FAILED)):
        net_cred = sign_net_credential(aliases, 0x2A00, Signer(first.signer.key, uid, uid), time.time())
        assert ping_with_forwarding(first, "dyn1", net_cred)[1] == {"dyn1": expected}


@pytest.mark.parametrize("nodes", ("n[1-", "n[0-65535],x", "n[0-999999]"))
def test_malformed_or_oversized_forward_list_is_rejected(nodes):
    settings = FlurmdSettings(node_name="m", hostname="m", spool_dir="", controllers=())
    frame = Frame(MessageType.REQUEST_PING, forward=Forward(nodes, count=1))
    with pytest.raises(DecodeError, match=r"forward\.nodes"):
        FanOut(frame, ("127.0.0.1", 1), settings, {}, UserPool(1), 0)


def test_one_user_cannot_take_all_connections_for_forwarding():
    connections_for = SlowRequestPool({0}).connections_for
    granted = [sum(connections_for(uid).acquire(uid, timeout_s=0) for _ in range(100)) for uid in (1, 2)]
    assert granted == [MAX_USER_CONNECTIONS, 4]
