"""What a daemon says of a node that nobody configured, and what administrators write to create and delete nodes."""

import dataclasses

import pytest
from msgspec.structs import replace

from flurm.bridge.nodes.reports import OF_FLURM, UNHEARD
from flurm.config import load
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from protocol import messages as wire
from protocol.constants import DynamicNode, MessageType
from tests.bridge.sent import ALICE, CONFIG, ROOT, ask, cluster, context

LINE = "NodeName=d1 CPUs=2 Boards=1 SocketsPerBoard=1 CoresPerSocket=2 RealMemory=500 Feature=x,y Weight=7 Gres=gpu:2"


SITE = """SlurmctldHost=ctl
NodeName=DEFAULT CPUs=8 Sockets=2 CoresPerSocket=4 RealMemory=1000 Feature=usual Weight=7
NodeName=n1
NodeName=DEFAULT Weight=9 Gres=nic:2 Port=17001 State=CLOUD
PartitionName=p Nodes=ALL
"""


@pytest.fixture
def site(tmp_path):
    (tmp_path / "slurm.conf").write_text(SITE)
    (tmp_path / "flurm.toml").write_text('[flurm]\nslurm_conf = "slurm.conf"\n')
    return load(str(tmp_path / "flurm.toml"))


def mapped(message, record, uid=ROOT, **where):
    return ask(MessageType[message], record, context(uid, **where))


def joins(*what, **how):
    return registers(*what, **how).joins


def registers(line=LINE, kind=DynamicNode.NORM, feature=None, **where):
    record = wire.NodeRegistration(
        node_name="d1", hostname="host", cpus=4, boards=1, sockets=1, cores=4, threads=1, real_memory=9000,
        dynamic_type=kind, dynamic_conf=line, dynamic_feature=feature,
    )  # fmt: skip
    return mapped("MESSAGE_NODE_REGISTRATION_STATUS", record, **where).command


def created(line, uid=ROOT, **where):
    return mapped("REQUEST_CREATE_NODE", wire.NodeUpdate(extra=line), uid, **where)


def test_a_dynamic_node_is_its_line_on_the_hardware_that_it_registers():
    node = joins()
    assert (node.name, node.hostname, node.cpus, node.cores_per_socket) == ("d1", "host", 4, 4)
    assert (node.real_memory_mib, node.features, node.weight, node.gres) == (500, ("x", "y"), 7, "gpu:2")
    assert (node.state, node.flags, node.declared) == (NodeState.UNKNOWN, NodeFlag.DYNAMIC_NORM, LINE)
    assert joins("NodeName=d1 Port=17009").real_memory_mib == 9000
    assert joins("NodeName=d1 Port=17009").port == 17009


def test_a_line_that_is_refused_is_told_what_is_wrong_with_it():
    told = created("NodeName=d1 State=CLOUD CPUs=2 Sockets=2 CoresPerSocket=2 ThreadsPerCore=2").text
    assert told.endswith("the CPU count must equal the node's number of cores (4) or threads (8)")
    assert created("NodeName=d1 State=CLOUD Socketz=2").text.endswith("did you mean Sockets?")


def test_a_node_may_join_as_down_or_drained():
    assert joins("NodeName=d1 State=DOWN").state is NodeState.DOWN
    drained = joins("NodeName=d1 State=DRAIN Reason=new")
    assert (drained.state, drained.flags) == (NodeState.UNKNOWN, NodeFlag.DYNAMIC_NORM | NodeFlag.DRAIN)
    assert drained.reason == "new"


def test_a_node_names_the_partitions_that_it_belongs_to():
    assert joins(feature="Partitions=a,b").partitions == ("a", "b")
    assert joins().partitions == joins(feature="a,b").partitions == ()


def test_a_node_that_does_not_say_so_is_not_dynamic():
    assert joins(kind=DynamicNode.NONE) is None


@pytest.mark.parametrize(
    "line",
    [
        "",
        "nonsense",
        "Include /etc/passwd",
        "NodeName=d1 Bogus=3",
        "NodeName=d1 Weight=x",
        "NodeName=d1\nSlurmUser=bob",
    ],
)
def test_of_a_line_that_makes_no_sense_nothing_is_taken(line):
    node = joins(line)
    assert (node.name, node.cpus, node.real_memory_mib, node.features, node.weight) == ("d1", 4, 9000, (), 1)


def test_the_name_in_the_line_does_not_count():
    assert joins("NodeName=n1 Feature=x").name == "d1"


def test_nodes_are_created_as_a_line_of_slurm_conf_has_them():
    call = created("nodename=c[1-2] cpus=4 realmemory=800 feature=x state=cloud")
    assert isinstance(call.command, c.CreateNodes)
    assert [(node.name, node.cpus, node.real_memory_mib) for node in call.command.nodes] == [
        ("c1", 4, 800),
        ("c2", 4, 800),
    ]
    assert call.command.nodes[0].flags == NodeFlag.CLOUD | NodeFlag.POWERED_DOWN
    assert created("nodename=f1 state=future").command.nodes[0].state is NodeState.FUTURE
    assert c.decode(c.encode(call.command)) == call.command


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("nodename=c1 cpus=4", Refusal.INVALID_NODE_STATE),
        ("nodename=c1 state=idle", Refusal.INVALID_NODE_STATE),
        ("nodename=c1 state=bogus", Refusal.INVALID_NODE_STATE),
        ("nodename=c1 state=future bogus=1", Refusal.UNSPECIFIED),
        ("nodename=DEFAULT state=future", Refusal.UNSPECIFIED),
        ("nodename=c[1- state=future", Refusal.UNSPECIFIED),
        ("state=future nodename=c1", Refusal.UNSPECIFIED),
        ("include /etc/passwd", Refusal.UNSPECIFIED),
        ("", Refusal.UNSPECIFIED),
    ],
)
def test_a_line_that_creates_no_node_is_refused(line, code):
    refused = created(line)
    assert isinstance(refused, Rejected) and refused.code is code


def test_users_create_and_delete_no_nodes():
    assert created("nodename=f1 state=future", ALICE) == Rejected(Refusal.USER_ID_MISSING)
    record = wire.NodeUpdate(node_names="n1")
    assert mapped("REQUEST_DELETE_NODE", record, ALICE) == Rejected(Refusal.USER_ID_MISSING)
    assert mapped("REQUEST_DELETE_NODE", record).command.names == "n1"


@pytest.mark.parametrize("hardware", ["Sockets=300 CoresPerSocket=300", "RealMemory=UNLIMITED"])
def test_no_node_is_created_that_is_larger_than_clients_can_be_told(hardware):
    assert isinstance(created(f"NodeName=d1 State=CLOUD {hardware}"), Rejected)


@pytest.mark.parametrize("hardware", [{"cpus": 0}, {"cores": 0}, {"real_memory": 1 << 63}])
def test_no_node_joins_with_hardware_that_there_cannot_be(hardware):
    usual = {"cpus": 4, "boards": 1, "sockets": 1, "cores": 4, "threads": 1, "real_memory": 9000}
    record = wire.NodeRegistration(node_name="d1", dynamic_type=DynamicNode.NORM, **usual | hardware)
    assert mapped("MESSAGE_NODE_REGISTRATION_STATUS", record) == Rejected(Refusal.INVALID_ARGUMENT)


def test_a_created_node_has_the_sites_last_defaults_where_its_line_says_nothing(site):
    (node,) = created("nodename=d1 feature=own", config=site).command.nodes
    assert (node.cpus, node.sockets, node.real_memory_mib, node.port) == (8, 2, 1000, 17001)
    assert (node.features, node.weight, node.gres) == (("own",), 9, "nic:2")
    assert node.flags & NodeFlag.CLOUD


def test_a_node_that_joins_has_the_sites_defaults_but_for_its_hardware_and_place(site):
    node = joins("NodeName=d1 CPUs=2", config=site)
    assert (node.features, node.weight, node.gres) == (("usual",), 9, "nic:2")
    assert (node.cpus, node.real_memory_mib, node.port, node.flags) == (4, 9000, 6818, NodeFlag.DYNAMIC_NORM)


@pytest.mark.parametrize("word", ["future", "cloud"])
def test_a_created_node_has_its_reason_until_it_comes(word):
    state = apply(
        cluster().with_(machine_version=2), created(f"nodename=d1 state={word} reason=ordered").command
    ).cluster
    assert state.nodes["d1"].reason == "ordered"
    assert apply(state, registers("NodeName=d1", state=state)).cluster.nodes["d1"].reason is None


def test_a_created_node_keeps_what_its_daemons_line_does_not_name(site):
    state = apply(cluster(), created("nodename=d1 state=future feature=big weight=50 gres=fpga:1").command).cluster
    for line, weight in (("RealMemory=900", 50), ("RealMemory=901", 50), ("Weight=3", 3)):
        state = apply(state, registers(f"NodeName=d1 {line}", state=state, config=site)).cluster
        node = state.nodes["d1"]
        assert (node.features, node.weight, node.gres) == (("big",), weight, "fpga:1")


def said_from(state, address, started_s=50):
    """The registration of a flurmd that has joined, and hears of no controller."""
    record = wire.NodeRegistration(
        node_name="d1", hostname="host", cpus=4, boards=1, sockets=1, cores=4, threads=1, real_memory=9000,
        flags=OF_FLURM | UNHEARD, slurmd_start_time=started_s,
    )  # fmt: skip
    asked = dataclasses.replace(context(ROOT, state=state), peer=(address, 40000))
    return ask(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, asked).command


@pytest.mark.parametrize(
    ("is_silent", "started_s", "address"),
    [(True, 50, "10.0.0.6"), (False, 50, "10.0.0.5"), (True, 60, "10.0.0.5")],
    ids=["its own daemon", "not while it answers", "not to another daemon"],
)
def test_a_dynamic_node_follows_its_daemon_to_another_address(is_silent, started_s, address):
    state = cluster().with_(machine_version=2)
    state = apply(state, said_from(state, "10.0.0.5").with_(joins=joins().with_(address="10.0.0.5"))).cluster
    if is_silent:
        state = apply(state, c.NodesMissing(("d1",), now_s=0)).cluster
    assert apply(state, said_from(state, "10.0.0.6", started_s)).cluster.nodes["d1"].address == address


@pytest.mark.parametrize("flags", [0, OF_FLURM])
@pytest.mark.parametrize("less", [{"cpus": 1}, {"real_memory": 1}, {"tmp_disk": 1}])
@pytest.mark.parametrize(("overrides", "is_drained"), [(True, False), (False, True)])
def test_with_config_overrides_a_daemon_may_have_less_than_its_node(overrides, is_drained, less, flags):
    before = cluster()
    node = before.nodes["n1"].with_(tmp_disk_mib=100)
    before = before.with_(nodes=before.nodes.set("n1", node))
    has = {"cpus": node.cpus, "real_memory": node.real_memory_mib, "tmp_disk": node.tmp_disk_mib} | less
    record = wire.NodeRegistration(node_name="n1", flags=flags, **has)
    config = replace(CONFIG, config_overrides=overrides)
    command = mapped("MESSAGE_NODE_REGISTRATION_STATUS", record, state=before, config=config).command
    assert bool(apply(before, command).cluster.nodes["n1"].flags & NodeFlag.INVALID_REG) is is_drained
