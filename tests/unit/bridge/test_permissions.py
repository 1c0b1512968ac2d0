"""Tests of the RPC permission table against the observed responses of slurmctld 22.05."""

import pytest

from flurm.bridge.authorization import Role
from flurm.bridge.context import Context
from flurm.bridge.replies import errno_for
from flurm.bridge.requests import TABLE, authorize_rpc
from flurm.config.records import Config
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.nodes import Node, Partition
from protocol import messages as wire
from protocol.codec import body_class
from protocol.constants import MessageType
from tests.support.bridge.recorded_permissions import USER_RETURN_CODES
from tests.support.bridge.request_helpers import dispatch_request

ALICE, SLURM, ROOT = 1001, 64030, 0

SLURM_USER_RETURN_CODES = {"REQUEST_TRIGGER_CLEAR": 3, "REQUEST_TRIGGER_PULL": 3, "REQUEST_UPDATE_FRONT_END": 2018}


def context_for(uid: int, private_data: str = "") -> Context:
    cluster = Cluster(settings=Settings(slurm_user_id=SLURM))
    config = Config(slurm={"PrivateData": private_data} if private_data else {})
    return Context(cluster=cluster, version=0x2600, uid=uid, gid=uid, now_s=1_800_000_000, config=config)


def return_code_for(uid: int, name: str) -> int:
    """Return the signed return code for an empty request of type `name` from `uid`."""
    msg_type = MessageType[name]
    record_class = body_class(msg_type)
    result = dispatch_request(msg_type, record_class() if record_class else None, context_for(uid))
    code = errno_for(result.code) if isinstance(result, Rejected) else result[1].return_code
    return code - (1 << 32) if code >= 1 << 31 else code


@pytest.mark.parametrize("name", USER_RETURN_CODES)
def test_ordinary_user_gets_same_return_code_as_from_slurmctld(name):
    assert return_code_for(ALICE, name) == USER_RETURN_CODES[name]


@pytest.mark.parametrize("name", SLURM_USER_RETURN_CODES)
def test_slurm_user_gets_same_return_code_as_from_slurmctld(name):
    assert return_code_for(SLURM, name) == SLURM_USER_RETURN_CODES[name]


@pytest.mark.parametrize(
    "msg_type", [n for n, row in TABLE.items() if row.permission.role in (Role.OPERATORS, Role.DAEMONS)]
)
def test_privileged_requests_allow_root_and_slurm_user_only(msg_type):
    assert isinstance(authorize_rpc(msg_type, context_for(ALICE)), Rejected)
    assert (authorize_rpc(msg_type, context_for(ROOT)), authorize_rpc(msg_type, context_for(SLURM))) == (None, None)


@pytest.mark.parametrize("setting,name,code", [
    ("nodes", "REQUEST_NODE_INFO", 2002), ("jobs,Partitions", "REQUEST_PARTITION_INFO", 2002),
])  # fmt: skip
def test_private_data_hides_listing_from_ordinary_users(setting, name, code):
    def query(uid: int, private_data: str) -> object:
        return dispatch_request(MessageType[name], body_class(MessageType[name])(), context_for(uid, private_data))

    assert errno_for(query(ALICE, setting).code) == code
    assert query(ROOT, setting)[0] == query(ALICE, "users")[0] != MessageType.RESPONSE_SLURM_RC


def test_nodes_of_restricted_partitions_are_hidden_without_show_all():
    cluster = Cluster(settings=Settings(slurm_user_id=SLURM), node_order=("n1",))
    restricted = Partition(name="theirs", allow_groups="no-such-group", node_mask=0b1)
    cluster = cluster.with_(
        nodes=cluster.nodes.set("n1", Node(name="n1", index=0)),
        partitions=cluster.partitions.set("theirs", restricted),
    )

    def visible_node_names(uid: int, flags: int) -> list[list[str | None]]:
        request_context = Context(cluster=cluster, version=0x2600, uid=uid, gid=uid, now_s=1_800_000_000)
        listing = dispatch_request(
            MessageType.REQUEST_NODE_INFO, wire.NodeInfoRequest(show_flags=flags), request_context
        )[1]
        request = wire.NodeInfoSingleRequest(node_name="n1", show_flags=flags)
        single = dispatch_request(MessageType.REQUEST_NODE_INFO_SINGLE, request, request_context)[1]
        return [[node.name for node in response.node_array] for response in (listing, single)]

    assert visible_node_names(ALICE, 0) == [[None], []]
    assert (
        visible_node_names(ALICE, 1) == visible_node_names(ROOT, 0) == visible_node_names(SLURM, 0) == [["n1"], ["n1"]]
    )


def test_restricted_partitions_are_hidden_without_show_all():
    restricted = Partition(name="theirs", allow_groups="no-such-group")
    base_context = context_for(ALICE)
    cluster = base_context.cluster.with_(partitions=base_context.cluster.partitions.set("theirs", restricted))

    def visible_partition_names(uid: int, flags: int) -> list[str]:
        request_context = Context(cluster=cluster, version=0x2600, uid=uid, gid=uid, now_s=1_800_000_000)
        request = wire.PartitionInfoRequest(last_update=0, show_flags=flags)
        response = dispatch_request(MessageType.REQUEST_PARTITION_INFO, request, request_context)[1]
        return [partition.name for partition in response.partition_array]

    assert (visible_partition_names(ALICE, 0), visible_partition_names(ALICE, 1), visible_partition_names(ROOT, 0)) == (
        [],
        ["theirs"],
        ["theirs"],
    )
