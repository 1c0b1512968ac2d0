"""Tests for node and administrator RPCs under power saving, and their effect on accounting and health."""

import dataclasses
from types import SimpleNamespace

import pytest

from actors.health_checker import count_nodes_and_jobs
from flurm.bridge.info.nodes import nodes_response, one_node_response
from flurm.bridge.nodes.power_saving import effective_config
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.power import POWER_SAVING_OFF, PowerSaving
from flurm.rest.tables.enums import NODE_STATE
from protocol import messages as wire
from protocol.constants import MessageType, NodeStateFlag, RegistrationFlag
from protocol.field_constants import UpdateMode
from protocol.versions import NEWEST
from tests.support.accounting.harness import ANN, AccountingHarness
from tests.support.bridge.request_helpers import ALICE, ROOT, dispatch_request, make_request_context
from tests.support.power.site import POWER_SAVING, CloudSite


def rpc_context(site, uid=ROOT):
    return dataclasses.replace(
        make_request_context(uid), cluster=site.cluster, config=site.config, peer=("10.0.0.7", 4000)
    )


@pytest.mark.keys("SlurmctldParameters.cloud_reg_addrs", "SlurmctldParameters.cloud_dns")
@pytest.mark.parametrize(
    ("address", "parameter", "up", "down"),
    [
        ("", "", "10.0.0.7", "far"),
        ("", "cloud_dns", "far", "far"),
        ("NodeAddr=10.9.9.9", "", "10.9.9.9", "10.9.9.9"),
        ("NodeAddr=10.9.9.9", "cloud_reg_addrs", "10.0.0.7", "far"),
    ],
)
def test_cloud_node_address_while_up_and_after_power_down(address, parameter, up, down):
    lines = (f"NodeName=far State=CLOUD {address}", parameter and f"SlurmctldParameters={parameter}")
    site = CloudSite(*lines)
    record = wire.NodeRegistration(node_name="far", hostname="vm", cpus=1, real_memory=1)
    site.do(
        dispatch_request(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, rpc_context(site)).command.with_(
            now_s=site.now_s
        )
    )
    site.configure(*POWER_SAVING, *lines, "MinJobAge=5")
    assert site.node("far").address == up
    site.advance(100), site.advance(30)
    assert site.node("far").address == down


def test_only_startup_registration_overwrites_instance_fields():
    site = CloudSite()

    def register(**fields):
        record = wire.NodeRegistration(node_name="c1", cpus=1, real_memory=1, instance_id="i-1", extra="spot", **fields)
        site.do(
            dispatch_request(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, rpc_context(site)).command.with_(
                now_s=site.now_s
            )
        )
        return site.node("c1").instance_id, site.node("c1").instance_type, site.node("c1").extra

    site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names="c1", changes={"instance_type": "small"}))
    assert register(flags=int(RegistrationFlag.RESP), instance_type="") == ("i-1", "small", "spot")
    site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names="c1", changes={"extra": "kept"}))
    assert register() == ("i-1", "small", "kept")


def test_suspend_exc_nodes_update_changes_replicated_state():
    site = CloudSite("SuspendExcNodes=n[1-2],c[1-4]:2")
    record = wire.SuspendExcUpdate("n2", int(UpdateMode.REMOVE))
    assert dispatch_request(MessageType.REQUEST_SET_SUSPEND_EXC_NODES, record, rpc_context(site, ALICE)) == Rejected(
        Refusal.PERMISSION
    )
    site.do(dispatch_request(MessageType.REQUEST_SET_SUSPEND_EXC_NODES, record, rpc_context(site)).command)
    assert effective_config(rpc_context(site)).suspend_exc_nodes == ("n1", "c[1-4]:2")
    assert site.advance(100) == ["/down n2"]


def test_power_down_without_power_saving_is_rejected_with_advice():
    record = wire.NodeUpdate(node_names="n1", node_state=int(NodeStateFlag.POWER_DOWN))
    assert dispatch_request(MessageType.REQUEST_UPDATE_NODE, record, make_request_context(ROOT)) == Rejected(
        Refusal.INVALID_NODE_STATE, POWER_SAVING_OFF
    )


def test_health_counts_cloud_node_as_down_only_after_resume_timeout():
    site = CloudSite()
    site.set_node_state("c1", "power_up"), site.set_node_state("n1", "power_down"), site.advance()
    assert count_nodes_and_jobs(site.cluster)["nodes"]["down"] == 0
    site.advance(61)
    assert count_nodes_and_jobs(site.cluster)["nodes"]["down"] == 1


def test_accounted_elapsed_time_excludes_node_boot(tmp_path):
    ledger = AccountingHarness(tmp_path)
    ledger.cluster = ledger.cluster.with_(settings=ledger.cluster.settings.with_(power=PowerSaving("/up", "/down")))
    ledger.do(c.UpdateNode(now_s=1000, user_id=ROOT, names="n1", state="power_down"))
    ledger.do(c.PowerSaveTick(now_s=1000)), ledger.do(c.ProgramDone(now_s=1000, id=1))
    ledger.do(c.PowerSaveTick(now_s=1030))
    ledger.now_s = 1030
    job = ledger.submit(user=ANN, required_nodes="n1", digest="script")
    ledger.schedule(), ledger.do(c.PowerSaveTick(now_s=1030))
    ledger.now_s = 1080
    ledger.register("n1"), ledger.do(c.PowerSaveTick(now_s=1080))
    ledger.now_s = 1085
    ledger.end(job)
    (record,) = ledger.sacct()
    assert (record.elapsed, [step.elapsed for step in record.steps]) == (5, [5])


@pytest.mark.parametrize("state_name", ["power_down_asap", "power_down_force"])
def test_rest_accepts_scontrol_power_states(state_name):
    state = NODE_STATE.read([state_name.upper()], SimpleNamespace(version=45))
    record = wire.NodeUpdate(node_names="n1", node_state=state)
    assert (
        dispatch_request(MessageType.REQUEST_UPDATE_NODE, record, rpc_context(CloudSite())).command.state == state_name
    )


def test_node_info_shows_effective_suspend_time():
    site = CloudSite(
        "NodeName=far State=CLOUD", "NodeName=other State=CLOUD", "PartitionName=far Nodes=far SuspendTime=500"
    )
    infos = nodes_response(site.cluster, NEWEST, 0, site.now_s, lambda _: None).node_array
    suspend_times = {info.name: info.suspend_time for info in infos}
    assert (suspend_times["far"], suspend_times["other"]) == (500, site.cluster.settings.power.suspend_time_s)
    assert one_node_response(site.cluster, "far", NEWEST, site.now_s, lambda _: None).node_array[0].suspend_time == 500


@pytest.mark.keys("SlurmctldParameters.node_reg_mem_percent")
@pytest.mark.parametrize(
    ("state", "percent", "min_mib"),
    [("CLOUD", "", 900), ("UNKNOWN", "", 1000), ("CLOUD", "100", 1000), ("CLOUD", "75", 750), ("UNKNOWN", "97.5", 975)],
)
def test_node_reg_mem_percent_sets_minimum_memory(state, percent, min_mib):
    line = percent and f"SlurmctldParameters=node_reg_mem_percent={percent}"
    site = CloudSite(f"NodeName=far State={state} RealMemory=1000", line)

    def reason_with(memory_mib):
        record = wire.NodeRegistration(node_name="far", cpus=1, real_memory=memory_mib)
        site.do(
            dispatch_request(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, rpc_context(site)).command.with_(
                now_s=site.now_s
            )
        )
        return site.node("far").reason

    assert reason_with(min_mib) is None
    low = f"Low RealMemory (reported:{min_mib - 1} < {min_mib / 10:.2f}% of configured:1000)"
    assert reason_with(min_mib - 1) == low


@pytest.mark.parametrize("state", ["resume", "undrain", "idle"])
@pytest.mark.parametrize("waited_s", [0, 30])
def test_invalid_node_can_be_resumed_after_power_down_and_gets_gpu_jobs(state, waited_s):
    site = CloudSite("GresTypes=gpu", "NodeName=far CPUs=2 RealMemory=1000 Gres=gpu:1 State=CLOUD")
    site.boot_node("far", cpus=1)
    site.set_node_state("far", "power_down")
    site.advance(), site.advance(waited_s)
    assert not isinstance(site.set_node_state("far", state), Rejected)
    site.advance(30)
    assert (site.node_states("far"), site.node("far").reason) == ("idle~", None)
    site.allocate("far", tres_per_node="gres/gpu:1")
    site.advance()
    site.boot_node("far", cpus=1)
    assert site.node_states("far") == "inval"


@pytest.mark.parametrize("by_file", [False, True])
@pytest.mark.parametrize(("cpus", "expected"), [(1, "inval"), (2, "idle")])
def test_invalid_node_set_to_future_is_revalidated_after_resume(by_file, cpus, expected):
    site = CloudSite("NodeName=far CPUs=2")
    site.boot_node("far", cpus=1)
    site.configure(*POWER_SAVING, "NodeName=far CPUs=2 State=FUTURE") if by_file else site.set_node_state(
        "far", "future"
    )
    assert by_file or not site.node("far").flags
    assert not isinstance(site.set_node_state("far", "resume"), Rejected)
    assert not site.node("far").is_schedulable
    site.boot_node("far", cpus=cpus)
    assert site.node_states("far") == expected
