"""Who is told where nodes are."""

import pytest

from flurm.bridge.context import Context
from flurm.config.records import Config
from flurm.core.records.tables import put_node
from protocol import messages as wire
from protocol.auth import Authority, MungeKey, Signer
from protocol.constants import MessageType
from protocol.credential import open_net_credential
from protocol.errno import Errno
from protocol.versions import Version
from protocol.wire import Address
from tests.bridge.sent import ask
from tests.core.world import ALICE, BOB, World

KEY, NOW_S = MungeKey(bytes(range(64))), 1_800_000_000


def told(uid, names, private=""):
    """The addresses, or the error number; alice has a job on n1."""
    world = World(nodes=2)
    world.start()
    for n in (1, 2):
        world.cluster = put_node(world.cluster, world.node(f"n{n}").with_(address=f"127.0.0.{n}", port=7000 + n))
    signer, config = Signer(KEY, 0, 0), Config(slurm={"PrivateData": private} if private else {})
    authority = Authority(signer, launch_signer=signer)
    context = Context(world.cluster, Version.V24_11, uid, uid, NOW_S, config, authority=authority)
    _, body = ask(MessageType.REQUEST_NODE_ALIAS_ADDRS, wire.NodeAliasAddrs(node_list=names), context)
    if isinstance(body, wire.ReturnCode):
        return body.return_code
    return open_net_credential(body.net_cred, Version.V24_11, KEY, NOW_S, signer_uids={0}).node_addrs


def test_addresses_come_signed_and_in_the_order_asked_for():
    assert told(BOB, "n2,n1") == [Address("127.0.0.2", 7002), Address("127.0.0.1", 7001)]


def test_where_nodes_are_private_a_user_is_told_of_those_that_he_has_a_job_on():
    assert told(ALICE, "n1", "nodes") == [Address("127.0.0.1", 7001)]
    assert told(ALICE, "n[1-2]", "nodes") == told(BOB, "n1", "nodes") == Errno.ESLURM_ACCESS_DENIED


@pytest.mark.parametrize("names", [None, "n9", "n[1-", "n[1-99999999]"])
def test_what_names_no_nodes_is_refused(names):
    assert told(ALICE, names) == Errno.ESLURM_INVALID_NODE_NAME
