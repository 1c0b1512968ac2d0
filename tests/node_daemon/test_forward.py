"""Requests that are handed on to further nodes."""

import contextlib
import time

import pytest

from actors.net.user_pool import UserPool
from actors.node_daemon.forward import FanOut
from actors.node_daemon.lingering import CONNECTIONS_FOR_USERS, Lingering
from actors.node_daemon.settings import Settings
from flurm.net import rpc
from protocol.auth import Signer
from protocol.constants import HeaderFlag, MessageType
from protocol.credential import net_credential
from protocol.errors import DecodeError
from protocol.exchange import make_request
from protocol.frame import Forward, Frame
from protocol.messages.nodes import NodeAliasAddrs
from protocol.wire import Address
from tests.node_daemon.conftest import Cluster, free_port
from tests.thorough import thorough_only


@pytest.fixture
def cluster_pair():
    first, second = Cluster(), Cluster()
    second.share_key(first)
    second.name = "n2"
    ports = {"n1": first.port, "n2": second.port, "n3": free_port(), "n4": free_port()}
    with contextlib.ExitStack() as started:
        for cluster in (first, second):
            declare(cluster, ports)
            cluster.start()
            started.callback(cluster.close)
        yield first, second


def declare(cluster, ports):
    tables = "".join(f'[[flurm.nodes]]\nname = "{name}"\naddress = "127.0.0.1"\nport = {port}\ncpus = 2\nmemory = 512\n'
                     for name, port in ports.items())  # fmt: skip
    cluster.config.write_text(cluster.config.read_text() + tables)


def ask_all(cluster, others, signed=None):
    forward = Forward(nodes=others, timeout_ms=5000, tree_width=2, count=others.count(",") + 1, net_cred=signed)
    flags = HeaderFlag.PACK_ADDRS if signed else 0
    request = make_request(
        MessageType.REQUEST_PING, None, 0x2A00, cluster.signer, time.time(), forward=forward, flags=flags
    )
    answer = rpc.send(cluster.node.address, request)
    return answer, {item.node_name: item.msg_type for item in answer.frame.ret_list}


def test_the_answers_of_further_nodes_come_back_with_ours(cluster_pair):
    first, _ = cluster_pair
    answer, others = ask_all(first, "n2")
    assert answer.msg_type == MessageType.RESPONSE_PING_SLURMD
    assert others == {"n2": MessageType.RESPONSE_PING_SLURMD}


@thorough_only
def test_a_node_that_is_not_there_is_named_and_those_behind_it_are_asked(cluster_pair):
    first, _ = cluster_pair
    _, others = ask_all(first, "n3,n4,n2")
    assert others == {
        "n2": MessageType.RESPONSE_PING_SLURMD,
        "n3": MessageType.RESPONSE_FORWARD_FAILED,
        "n4": MessageType.RESPONSE_FORWARD_FAILED,
    }


def test_a_dynamic_node_is_where_the_controller_has_signed_that_it_is_and_nobody_else(cluster_pair):
    first, second = cluster_pair
    where = NodeAliasAddrs(node_addrs=[Address(*second.node.address)], node_cnt=1, node_list="dyn1")
    for uid, expected in ((0, MessageType.RESPONSE_PING_SLURMD), (4711, MessageType.RESPONSE_FORWARD_FAILED)):
        signed = net_credential(where, 0x2A00, Signer(first.signer.key, uid, uid), time.time())
        assert ask_all(first, "dyn1", signed)[1] == {"dyn1": expected}


@pytest.mark.parametrize("nodes", ("n[1-", "n[0-65535],x", "n[0-999999]"))
def test_a_list_that_is_none_or_too_long_is_refused_before_anybody_is_asked(nodes):
    settings = Settings(node_name="m", hostname="m", spool_dir="", controllers=())
    frame = Frame(MessageType.REQUEST_PING, forward=Forward(nodes, count=1))
    with pytest.raises(DecodeError, match=r"forward\.nodes"):
        FanOut(frame, ("127.0.0.1", 1), settings, {}, UserPool(1), 0)


def test_one_user_cannot_take_all_connections_for_forwarding():
    connections_for = Lingering({0}).connections_for
    granted = [sum(connections_for(uid).acquire(uid, timeout_s=0) for _ in range(100)) for uid in (1, 2)]
    assert granted == [CONNECTIONS_FOR_USERS, 4]
