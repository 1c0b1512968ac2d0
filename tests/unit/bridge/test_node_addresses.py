"""Tests of REQUEST_NODE_ALIAS_ADDRS and its access control."""

import pytest

from flurm.bridge.context import Context
from flurm.config.records import Config
from flurm.core.records.tables import put_node
from protocol import messages as wire
from protocol.auth import Authenticator, MungeKey, Signer
from protocol.constants import MessageType
from protocol.credential import verify_net_credential
from protocol.errno import Errno
from protocol.versions import Version
from protocol.wire import Address
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.core.world import ALICE, BOB, World

KEY, NOW_S = MungeKey(bytes(range(64))), 1_800_000_000


def query_addresses(uid, names, private_data=""):
    """Return the addresses of the named nodes, or the error code. Alice has a job on n1."""
    world = World(nodes=2)
    world.start()
    for n in (1, 2):
        world.cluster = put_node(world.cluster, world.node(f"n{n}").with_(address=f"127.0.0.{n}", port=7000 + n))
    signer, config = Signer(KEY, 0, 0), Config(slurm={"PrivateData": private_data} if private_data else {})
    authority = Authenticator(signer, launch_signer=signer)
    context = Context(world.cluster, Version.V24_11, uid, uid, NOW_S, config, authority=authority)
    _, body = dispatch_request(MessageType.REQUEST_NODE_ALIAS_ADDRS, wire.NodeAliasAddrs(node_list=names), context)
    if isinstance(body, wire.ReturnCode):
        return body.return_code
    return verify_net_credential(body.net_cred, Version.V24_11, KEY, NOW_S, signer_uids={0}).node_addrs


def test_addresses_are_signed_and_in_requested_order():
    assert query_addresses(BOB, "n2,n1") == [Address("127.0.0.2", 7002), Address("127.0.0.1", 7001)]


def test_private_nodes_limit_addresses_to_nodes_of_own_jobs():
    assert query_addresses(ALICE, "n1", "nodes") == [Address("127.0.0.1", 7001)]
    assert (
        query_addresses(ALICE, "n[1-2]", "nodes") == query_addresses(BOB, "n1", "nodes") == Errno.ESLURM_ACCESS_DENIED
    )


@pytest.mark.parametrize("names", [None, "n9", "n[1-", "n[1-99999999]"])
def test_invalid_node_names_are_rejected(names):
    assert query_addresses(ALICE, names) == Errno.ESLURM_INVALID_NODE_NAME
