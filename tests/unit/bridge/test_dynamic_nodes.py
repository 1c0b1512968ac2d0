"""Tests of dynamic node registration and of `scontrol create` and `delete` for nodes."""

import dataclasses

import pytest
from msgspec.structs import replace

from flurm.config import load
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from protocol import messages as wire
from protocol.constants import DynamicNode, MessageType
from protocol.registration_flags import FLURMD_FLAG, NO_CONTACT_FLAG
from tests.support.bridge.node_requests import NODE_DEFINITION, dispatch, registration_command
from tests.support.bridge.request_helpers import (
    ALICE,
    CONFIG,
    ROOT,
    dispatch_request,
    make_recorded_cluster,
    make_request_context,
)

SLURM_CONF = """SlurmctldHost=ctl
NodeName=DEFAULT CPUs=8 Sockets=2 CoresPerSocket=4 RealMemory=1000 Feature=usual Weight=7
NodeName=n1
NodeName=DEFAULT Weight=9 Gres=nic:2 Port=17001 State=CLOUD
PartitionName=p Nodes=ALL
"""


@pytest.fixture
def site_config(tmp_path):
    (tmp_path / "slurm.conf").write_text(SLURM_CONF)
    (tmp_path / "flurm.toml").write_text('[flurm]\nslurm_conf = "slurm.conf"\n')
    return load(str(tmp_path / "flurm.toml"))


def joining_node(*args, **kwargs):
    """Return the node that a registration would add to the cluster, or None if it is not dynamic."""
    return registration_command(*args, **kwargs).dynamic_node


def create_node(line, uid=ROOT, **context_args):
    return dispatch("REQUEST_CREATE_NODE", wire.NodeUpdate(extra=line), uid, **context_args)


def test_dynamic_node_combines_definition_with_registered_hardware():
    node = joining_node()
    assert (node.name, node.hostname, node.cpus, node.cores_per_socket) == ("d1", "host", 4, 4)
    assert (node.real_memory_mib, node.features, node.weight, node.gres) == (500, ("x", "y"), 7, "gpu:2")
    assert (node.state, node.flags, node.declared) == (NodeState.UNKNOWN, NodeFlag.DYNAMIC_NORM, NODE_DEFINITION)
    assert joining_node("NodeName=d1 Port=17009").real_memory_mib == 9000
    assert joining_node("NodeName=d1 Port=17009").port == 17009


def test_joined_node_has_the_temporary_disk_that_flurmd_reports(site_config):
    def tmp_disk_mib(line="NodeName=d1", flags=FLURMD_FLAG, config=CONFIG):
        record = wire.NodeRegistration(
            node_name="d1", cpus=1, boards=1, sockets=1, cores=1, threads=1, tmp_disk=5000, flags=flags,
            dynamic_type=DynamicNode.NORM, dynamic_conf=line,
        )  # fmt: skip
        return dispatch("MESSAGE_NODE_REGISTRATION_STATUS", record, config=config).command.dynamic_node.tmp_disk_mib

    assert (tmp_disk_mib(), tmp_disk_mib("NodeName=d1 TmpDisk=70")) == (5000, 70)
    assert tmp_disk_mib(flags=0) == tmp_disk_mib(config=site_config) == 0


def test_rejected_node_definition_explains_error():
    message = create_node("NodeName=d1 State=CLOUD CPUs=2 Sockets=2 CoresPerSocket=2 ThreadsPerCore=2").text
    assert message.endswith("the CPU count must equal the node's number of cores (4) or threads (8)")
    assert create_node("NodeName=d1 State=CLOUD Socketz=2").text.endswith("did you mean Sockets?")


def test_a_node_may_join_as_down_or_drained():
    assert joining_node("NodeName=d1 State=DOWN").state is NodeState.DOWN
    drained = joining_node("NodeName=d1 State=DRAIN Reason=new")
    assert (drained.state, drained.flags) == (NodeState.UNKNOWN, NodeFlag.DYNAMIC_NORM | NodeFlag.DRAIN)
    assert drained.reason == "new"


def test_dynamic_node_can_name_its_partitions():
    assert joining_node(feature="Partitions=a,b").partitions == ("a", "b")
    assert joining_node().partitions == joining_node(feature="a,b").partitions == ()


def test_registration_without_dynamic_type_adds_no_node():
    assert joining_node(kind=DynamicNode.NONE) is None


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
def test_invalid_definition_in_registration_is_ignored(line):
    node = joining_node(line)
    assert (node.name, node.cpus, node.real_memory_mib, node.features, node.weight) == ("d1", 4, 9000, (), 1)


def test_node_name_in_definition_is_ignored():
    assert joining_node("NodeName=n1 Feature=x").name == "d1"


def test_create_node_accepts_slurm_conf_syntax():
    call = create_node("nodename=c[1-2] cpus=4 realmemory=800 feature=x state=cloud")
    assert isinstance(call.command, c.CreateNodes)
    assert [(node.name, node.cpus, node.real_memory_mib) for node in call.command.nodes] == [
        ("c1", 4, 800),
        ("c2", 4, 800),
    ]
    assert call.command.nodes[0].flags == NodeFlag.CLOUD | NodeFlag.POWERED_DOWN
    assert create_node("nodename=f1 state=future").command.nodes[0].state is NodeState.FUTURE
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
def test_create_node_rejects_invalid_definition(line, code):
    reply = create_node(line)
    assert isinstance(reply, Rejected) and reply.code is code


def test_users_cannot_create_or_delete_nodes():
    assert create_node("nodename=f1 state=future", ALICE) == Rejected(Refusal.USER_ID_MISSING)
    record = wire.NodeUpdate(node_names="n1")
    assert dispatch("REQUEST_DELETE_NODE", record, ALICE) == Rejected(Refusal.USER_ID_MISSING)
    assert dispatch("REQUEST_DELETE_NODE", record).command.names == "n1"


@pytest.mark.parametrize("hardware", ["Sockets=300 CoresPerSocket=300", "RealMemory=UNLIMITED"])
def test_create_node_rejects_hardware_that_overflows_wire_fields(hardware):
    assert isinstance(create_node(f"NodeName=d1 State=CLOUD {hardware}"), Rejected)


@pytest.mark.parametrize("hardware", [{"cpus": 0}, {"cores": 0}, {"real_memory": 1 << 63}])
def test_registration_with_impossible_hardware_is_rejected(hardware):
    defaults = {"cpus": 4, "boards": 1, "sockets": 1, "cores": 4, "threads": 1, "real_memory": 9000}
    record = wire.NodeRegistration(node_name="d1", dynamic_type=DynamicNode.NORM, **defaults | hardware)
    assert dispatch("MESSAGE_NODE_REGISTRATION_STATUS", record) == Rejected(Refusal.INVALID_ARGUMENT)


def test_created_node_inherits_last_configured_defaults(site_config):
    (node,) = create_node("nodename=d1 feature=own", config=site_config).command.nodes
    assert (node.cpus, node.sockets, node.real_memory_mib, node.port) == (8, 2, 1000, 17001)
    assert (node.features, node.weight, node.gres) == (("own",), 9, "nic:2")
    assert node.flags & NodeFlag.CLOUD


def test_joining_node_inherits_defaults_except_hardware_port_and_state(site_config):
    node = joining_node("NodeName=d1 CPUs=2", config=site_config)
    assert (node.features, node.weight, node.gres) == (("usual",), 9, "nic:2")
    assert (node.cpus, node.real_memory_mib, node.port, node.flags) == (4, 9000, 6818, NodeFlag.DYNAMIC_NORM)


@pytest.mark.parametrize("node_state", ["future", "cloud"])
def test_created_node_keeps_reason_until_it_registers(node_state):
    state = apply(
        make_recorded_cluster(),
        create_node(f"nodename=d1 state={node_state} reason=ordered").command,
    ).cluster
    assert state.nodes["d1"].reason == "ordered"
    assert apply(state, registration_command("NodeName=d1", state=state)).cluster.nodes["d1"].reason is None


def test_created_node_keeps_settings_that_registration_omits(site_config):
    state = apply(
        make_recorded_cluster(), create_node("nodename=d1 state=future feature=big weight=50 gres=fpga:1").command
    ).cluster
    for line, weight in (("RealMemory=900", 50), ("RealMemory=901", 50), ("Weight=3", 3)):
        state = apply(state, registration_command(f"NodeName=d1 {line}", state=state, config=site_config)).cluster
        node = state.nodes["d1"]
        assert (node.features, node.weight, node.gres) == (("big",), weight, "fpga:1")


def reregistration_command(state, address, started_s=50):
    """Return the command for a registration from `address` by a flurmd that no controller has contacted lately."""
    record = wire.NodeRegistration(
        node_name="d1", hostname="host", cpus=4, boards=1, sockets=1, cores=4, threads=1, real_memory=9000,
        flags=FLURMD_FLAG | NO_CONTACT_FLAG, slurmd_start_time=started_s,
    )  # fmt: skip
    request_context = dataclasses.replace(make_request_context(ROOT, state=state), peer=(address, 40000))
    return dispatch_request(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, request_context).command


@pytest.mark.parametrize(
    ("is_silent", "started_s", "address"),
    [(True, 50, "10.0.0.6"), (False, 50, "10.0.0.5"), (True, 60, "10.0.0.5")],
    ids=["its own daemon", "not while it answers", "not to another daemon"],
)
def test_a_dynamic_node_follows_its_daemon_to_another_address(is_silent, started_s, address):
    state = make_recorded_cluster()
    state = apply(
        state, reregistration_command(state, "10.0.0.5").with_(dynamic_node=joining_node().with_(address="10.0.0.5"))
    ).cluster
    if is_silent:
        state = apply(state, c.NodesMissing(("d1",), now_s=0)).cluster
    assert apply(state, reregistration_command(state, "10.0.0.6", started_s)).cluster.nodes["d1"].address == address


@pytest.mark.parametrize("flags", [0, FLURMD_FLAG])
@pytest.mark.parametrize("shortfall", [{"cpus": 1}, {"real_memory": 1}, {"tmp_disk": 1}])
@pytest.mark.parametrize(("overrides", "is_drained"), [(True, False), (False, True)])
def test_config_overrides_accepts_less_hardware_than_configured(overrides, is_drained, shortfall, flags):
    before = make_recorded_cluster()
    node = before.nodes["n1"].with_(tmp_disk_mib=100, gres=None)
    before = before.with_(nodes=before.nodes.set("n1", node))
    hardware = {"cpus": node.cpus, "real_memory": node.real_memory_mib, "tmp_disk": node.tmp_disk_mib} | shortfall
    record = wire.NodeRegistration(node_name="n1", flags=flags, **hardware)
    config = replace(CONFIG, config_overrides=overrides)
    command = dispatch("MESSAGE_NODE_REGISTRATION_STATUS", record, state=before, config=config).command
    assert bool(apply(before, command).cluster.nodes["n1"].flags & NodeFlag.INVALID_REG) is is_drained


@pytest.mark.parametrize("empty", ["Topology=", 'topology="" '])
def test_empty_topology_does_not_invalidate_the_definition(empty):
    command = registration_command(f"NodeName=d1 Features=pods {empty}")
    assert (command.dynamic_node.features, command.topology_fault) == (("pods",), None)
