"""The leader's decisions on the results of the GPU health check, with and without quarantine."""

import pytest
from msgspec.structs import replace

from flurm.bridge.handler_results import ManagerCall
from flurm.bridge.nodes.health_reports import checks_for
from flurm.core import commands as c
from flurm.core.nodes.health.quarantine import GPU_REASON, quarantined_nodes
from flurm.core.records.gres import Device
from flurm.core.records.nodes import Node
from protocol.extensions import encode_request
from protocol.node_health import HealthChecks, HealthReport
from tests.support.bridge.node_requests import dispatch
from tests.support.bridge.request_helpers import CONFIG
from tests.support.core.quarantine import QuarantineWorld

GPU_CONFIG = replace(CONFIG, gpu_health_check=True, quarantine_check_mounts=("/data",))
LOST, FULL = "GPUs: GPU 0 is lost", "disk /: no free inodes"
GPUS = (Device("gpu", 0, "t4"), Device("gpu", 1, "a100"))


def report(world, name, *problems, was_in_service=True):
    request = encode_request(HealthReport(name, problems, was_in_service))
    result = dispatch("REQUEST_FORWARD_DATA", request, state=world.cluster, config=GPU_CONFIG)
    if isinstance(result, ManagerCall):
        world.do(result.command)


def test_only_the_scheduled_gpus_are_checked():
    node = Node("n1", 0, gres="gpu:a100:1", reported_gres=GPUS)
    assert checks_for(node, GPU_CONFIG) == HealthChecks(gpus=1, gpu_indexes=(1,))


def test_only_node_is_drained_without_quarantine_and_returns_at_once():
    world = QuarantineWorld(nodes=1, is_on=False)
    report(world, "n1", FULL)
    assert world.drained() == []
    report(world, "n1", FULL, LOST)
    assert (world.drained(), world.node("n1").reason) == (["n1"], "GPU health check failed: GPU 0 is lost")
    report(world, "n1", FULL)
    assert (world.drained(), world.node("n1").reason) == ([], None)


def test_gpu_drains_do_not_count_towards_the_cap_of_quarantine():
    world = QuarantineWorld(nodes=4)
    for name, problem in (("n1", LOST), ("n2", FULL), ("n3", LOST), ("n4", FULL)):
        report(world, name, problem)
    assert (world.drained(), quarantined_nodes(world.cluster)) == (["n1", "n2", "n3"], ["n2"])
    report(world, "n1", FULL)
    report(world, "n3")
    assert world.drained() == ["n1", "n2"]


def test_drain_of_an_administrator_is_left_alone():
    world = QuarantineWorld(nodes=1, is_on=False)
    report(world, "n1", LOST)
    world.do(c.UpdateNode(0, "n1", "drain", "repair", now_s=world.now_s))
    report(world, "n1", LOST)
    report(world, "n1")
    assert (world.drained(), world.node("n1").reason) == (["n1"], "repair")


def test_check_that_began_before_a_resume_does_not_drain_the_node_again():
    world = QuarantineWorld(nodes=1, is_on=False)
    report(world, "n1", LOST, was_in_service=False)
    assert world.drained() == []


def test_node_that_registered_without_gpus_returns_only_with_all_of_them():
    world = QuarantineWorld(nodes=1, is_on=False)
    for gpus, drained in ((GPUS, []), ((), ["n1"]), (GPUS[:1], ["n1"]), (GPUS, [])):
        world.register("n1")
        world.do(world.log[-1].with_(reported_gres=gpus))
        report(world, "n1")
        assert world.drained() == drained


@pytest.mark.old_machine_version
def test_version_6_drains_only_with_quarantine():
    world = QuarantineWorld(nodes=1, is_on=False)
    world.cluster = world.cluster.with_(machine_version=6)
    world.do(c.QuarantineNode("n1", GPU_REASON, now_s=world.now_s))
    assert world.drained() == []
