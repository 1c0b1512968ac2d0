"""Tests for PowerAction lines and the SuspendTime of single nodes."""

import dataclasses

import pytest

from flurm.bridge.jobs.script_environment import build_script_request
from flurm.bridge.nodes.control_messages import build_reboot
from flurm.client.scontrol.reboot import parse_reboot
from flurm.config import ConfigError
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import NodeFacts
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.versions import Version
from tests.support.bridge.node_requests import registration_command
from tests.support.bridge.request_helpers import dispatch_request, make_request_context
from tests.support.power.site import CloudSite

ACTIONS = (
    'PowerAction=Bmc Location=slurmctld Program="/site/bmc --quiet"',
    "PowerAction=local Location=slurmd Program=/site/local",
)


def request_reboot(site, line):
    context = dataclasses.replace(make_request_context(0), cluster=site.cluster, config=site.config, now_s=site.now_s)
    action = dispatch_request(MessageType.REQUEST_REBOOT_NODES, parse_reboot(line.split()), context)
    return action if isinstance(action, Rejected) else site.do(action.command)


def queued_commands(site, after_s=0):
    site.advance(after_s, finish_programs=False)
    return [build_script_request(run, 0, site.cluster, site.config)["argv"] for run in site.cluster.programs.values()]


@pytest.mark.keys("PowerAction.Program")
@pytest.mark.parametrize(("default", "option"), [("bmc", ""), ("local", "action=BMC")])
def test_controller_action_gets_its_arguments_and_the_nodes(default, option):
    site = CloudSite(*ACTIONS, f"RebootProgram={default}")
    request_reboot(site, f"{option} n1,n2")
    assert queued_commands(site) == [["/site/bmc", "--quiet", "n[1-2]"]]


@pytest.mark.parametrize(("default", "option", "sent"), [("local", "", None), ("bmc", "action=LOCAL", "local")])
def test_location_overrides_reboot_from_controller(default, option, sent):
    site = CloudSite(*ACTIONS, f"RebootProgram={default}", "SlurmctldParameters=reboot_from_controller")
    request_reboot(site, f"{option} n1")
    assert queued_commands(site) == []
    assert build_reboot(site.cluster.nodes["n1"]).power_action_name == sent


def test_power_saving_programs_may_name_actions():
    site = CloudSite(*ACTIONS, "SuspendProgram=bmc", "ResumeProgram=bmc", "ResumeFailProgram=bmc")
    site.allocate("c1")
    assert queued_commands(site) == [["/site/bmc", "--quiet", "c1"]]
    assert sorted(queued_commands(site, 101)) == [["/site/bmc", "--quiet", nodes] for nodes in ("c1", "n[1-2]")]


def test_name_of_a_deleted_action_is_not_run_as_a_command():
    site = CloudSite(*ACTIONS)
    request_reboot(site, "action=bmc n1")
    site.configure()
    assert queued_commands(site) == [["PowerAction=bmc", "n1"]]


def test_unknown_action_is_rejected():
    assert request_reboot(CloudSite(*ACTIONS), "action=/site/local n1").code is Refusal.INVALID_POWER_ACTION


def test_action_is_rejected_for_an_older_node_daemon():
    site = CloudSite(*ACTIONS)
    site.boot_node("n1", facts=NodeFacts(cpus=2, real_memory_mib=1000, protocol_version=int(Version.V24_11)))
    assert "too old" in request_reboot(site, "action=local n1").text


@pytest.mark.parametrize(
    "line", ["PowerAction=x Program=/x", "PowerAction=x Location=slurmd", ACTIONS[1], "SuspendProgram=local"]
)
def test_unusable_action_is_a_configuration_error(line):
    with pytest.raises(ConfigError, match="power action"):
        CloudSite(*ACTIONS, line)


@pytest.mark.keys("NodeName.SuspendTime")
def test_suspend_time_of_a_node_overrides_its_partition():
    nodes = ("NodeName=a SuspendTime=10", "NodeName=b SuspendTime=INFINITE", "NodeName=d")
    site = CloudSite(*nodes, "PartitionName=p Nodes=a,b,d SuspendTime=50")
    for name in "abd":
        site.boot_node(name)
    assert [site.advance(10), site.advance(40)] == [["/down a"], ["/down d"]]


def test_suspend_time_of_a_node_enables_power_saving_on_reconfiguration():
    site = CloudSite("SuspendTime=INFINITE", "NodeName=a")
    site.boot_node("a")
    site.configure("ResumeProgram=/up", "SuspendProgram=/down", "NodeName=a SuspendTime=10")
    assert site.advance(10) == ["/down a"]


def test_dynamic_node_has_its_suspend_time():
    context = make_request_context(0, state=CloudSite().cluster)
    line = "NodeName=d State=CLOUD SuspendTime=10"
    created = dispatch_request(MessageType.REQUEST_CREATE_NODE, wire.NodeUpdate(extra=line), context)
    assert created.command.nodes[0].suspend_time_s == 10
    assert registration_command(line, state=context.cluster).dynamic_node.suspend_time_s == 10
