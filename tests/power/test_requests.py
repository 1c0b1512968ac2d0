"""What daemons and administrators send under power saving, and what history and health make of it."""

from __future__ import annotations

import dataclasses
from types import SimpleNamespace

import pytest

from actors.health_checker import census
from flurm.bridge.nodes.power_saving import config_in_force
from flurm.bridge.shown.nodes import nodes_response, one_node_response
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.power import IS_OFF, PowerSaving
from flurm.rest.tables.words import NODE_STATE
from protocol import messages as wire
from protocol.constants import MessageType, NodeStateFlag, RegistrationFlag
from protocol.field_constants import UpdateMode
from protocol.versions import NEWEST
from tests.accounting.ledger import ANN, Ledger
from tests.bridge.sent import ALICE, ROOT, ask, context
from tests.power.site import SAVING, Cloud


def at(site, uid=ROOT):
    return dataclasses.replace(context(uid), cluster=site.cluster, config=site.config, peer=("10.0.0.7", 4000))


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
def test_where_a_cloud_node_is_reached(address, parameter, up, down):
    lines = (f"NodeName=far State=CLOUD {address}", parameter and f"SlurmctldParameters={parameter}")
    site = Cloud(*lines)
    record = wire.NodeRegistration(node_name="far", hostname="vm", cpus=1, real_memory=1)
    site.do(ask(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, at(site)).command.with_(now_s=site.now_s))
    site.configure(*SAVING, *lines, "MinJobAge=5")
    assert site.node("far").address == up
    site.after(100), site.after(30)
    assert site.node("far").address == down


def test_a_slurmd_that_starts_says_what_instance_it_is_and_an_administrator_has_the_last_word():
    site = Cloud()

    def register(**told):
        record = wire.NodeRegistration(node_name="c1", cpus=1, real_memory=1, instance_id="i-1", extra="spot", **told)
        site.do(ask(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, at(site)).command.with_(now_s=site.now_s))
        return site.node("c1").instance_id, site.node("c1").instance_type, site.node("c1").extra

    site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names="c1", changes={"instance_type": "small"}))
    assert register(flags=int(RegistrationFlag.RESP), instance_type="") == ("i-1", "small", "spot")
    site.do(c.UpdateNode(now_s=site.now_s, user_id=ROOT, names="c1", changes={"extra": "kept"}))
    assert register() == ("i-1", "small", "kept")


def test_a_node_is_taken_out_of_what_is_excluded_for_all_controllers():
    site = Cloud("SuspendExcNodes=n[1-2],c[1-4]:2")
    record = wire.SuspendExcUpdate("n2", int(UpdateMode.REMOVE))
    assert ask(MessageType.REQUEST_SET_SUSPEND_EXC_NODES, record, at(site, ALICE)) == Rejected(Refusal.PERMISSION)
    site.do(ask(MessageType.REQUEST_SET_SUSPEND_EXC_NODES, record, at(site)).command)
    assert config_in_force(at(site)).suspend_exc_nodes == ("n1", "c[1-4]:2")
    assert site.after(100) == ["/down n2"]


def test_without_power_saving_an_administrator_is_told_what_it_takes():
    record = wire.NodeUpdate(node_names="n1", node_state=int(NodeStateFlag.POWER_DOWN))
    assert ask(MessageType.REQUEST_UPDATE_NODE, record, context(ROOT)) == Rejected(Refusal.INVALID_NODE_STATE, IS_OFF)


def test_a_node_is_down_for_the_health_of_the_cluster_only_if_it_has_not_come():
    site = Cloud()
    site.order("c1", "power_up"), site.order("n1", "power_down"), site.after()
    assert census(site.cluster)["nodes"]["down"] == 0
    site.after(61)
    assert census(site.cluster)["nodes"]["down"] == 1


def test_the_history_does_not_count_the_wait_for_nodes(tmp_path):
    ledger = Ledger(tmp_path)
    ledger.cluster = ledger.cluster.with_(settings=ledger.cluster.settings.with_(power=PowerSaving("/up", "/down")))
    ledger.do(c.UpdateNode(now_s=1000, user_id=ROOT, names="n1", state="power_down"))
    ledger.do(c.LookAtPower(now_s=1000)), ledger.do(c.ProgramDone(now_s=1000, id=1))
    ledger.do(c.LookAtPower(now_s=1030))
    ledger.now_s = 1030
    job = ledger.submit(user=ANN, required_nodes="n1", digest="script")
    ledger.schedule(), ledger.do(c.LookAtPower(now_s=1030))
    ledger.now_s = 1080
    ledger.register("n1"), ledger.do(c.LookAtPower(now_s=1080))
    ledger.now_s = 1085
    ledger.end(job)
    (told,) = ledger.sacct()
    assert (told.elapsed, [step.elapsed for step in told.steps]) == (5, [5])


@pytest.mark.parametrize("order", ["power_down_asap", "power_down_force"])
def test_rest_has_the_words_of_scontrol(order):
    state = NODE_STATE.read([order.upper()], SimpleNamespace(version=45))
    record = wire.NodeUpdate(node_names="n1", node_state=state)
    assert ask(MessageType.REQUEST_UPDATE_NODE, record, at(Cloud())).command.state == order


def test_a_node_is_shown_with_the_suspend_time_that_holds_for_it():
    site = Cloud(
        "NodeName=far State=CLOUD", "NodeName=other State=CLOUD", "PartitionName=far Nodes=far SuspendTime=500"
    )
    listed = nodes_response(site.cluster, NEWEST, 0, site.now_s, lambda _: None).node_array
    shown = {info.name: info.suspend_time for info in listed}
    assert (shown["far"], shown["other"]) == (500, site.cluster.settings.power.suspend_time_s)
    assert one_node_response(site.cluster, "far", NEWEST, site.now_s, lambda _: None).node_array[0].suspend_time == 500


@pytest.mark.keys("SlurmctldParameters.node_reg_mem_percent")
@pytest.mark.parametrize(
    ("state", "percent", "least_mib"),
    [("CLOUD", "", 900), ("UNKNOWN", "", 1000), ("CLOUD", "100", 1000), ("CLOUD", "75", 750), ("UNKNOWN", "97.5", 975)],
)
def test_how_little_of_its_memory_a_node_may_register_with(state, percent, least_mib):
    line = percent and f"SlurmctldParameters=node_reg_mem_percent={percent}"
    site = Cloud(f"NodeName=far State={state} RealMemory=1000", line)

    def reason_with(memory_mib):
        record = wire.NodeRegistration(node_name="far", cpus=1, real_memory=memory_mib)
        site.do(ask(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, record, at(site)).command.with_(now_s=site.now_s))
        return site.node("far").reason

    assert reason_with(least_mib) is None
    low = f"Low RealMemory (reported:{least_mib - 1} < {least_mib / 10:.2f}% of configured:1000)"
    assert reason_with(least_mib - 1) == low


@pytest.mark.parametrize("state", ["resume", "undrain", "idle"])
@pytest.mark.parametrize("waited_s", [0, 30])
def test_a_node_that_was_powered_down_while_invalid_is_resumed_and_gets_jobs_for_its_cards(state, waited_s):
    site = Cloud("GresTypes=gpu", "NodeName=far CPUs=2 RealMemory=1000 Gres=gpu:1 State=CLOUD")
    site.comes("far", cpus=1)
    site.order("far", "power_down")
    site.after(), site.after(waited_s)
    assert not isinstance(site.order("far", state), Rejected)
    site.after(30)
    assert (site.shown("far"), site.node("far").reason) == ("idle~", None)
    site.place("far", tres_per_node="gres/gpu:1")
    site.after()
    site.comes("far", cpus=1)
    assert site.shown("far") == "inval"


@pytest.mark.parametrize("by_file", [False, True])
@pytest.mark.parametrize(("cpus", "shown"), [(1, "inval"), (2, "idle")])
def test_an_invalid_node_that_was_made_future_is_resumed_and_judged_anew(by_file, cpus, shown):
    site = Cloud("NodeName=far CPUs=2")
    site.comes("far", cpus=1)
    site.configure(*SAVING, "NodeName=far CPUs=2 State=FUTURE") if by_file else site.order("far", "future")
    assert by_file or not site.node("far").flags
    assert not isinstance(site.order("far", "resume"), Rejected)
    assert not site.node("far").is_schedulable
    site.comes("far", cpus=cpus)
    assert site.shown("far") == shown
