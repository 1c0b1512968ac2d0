"""Tests of a daemon that keeps running on a machine that another has replaced as a node."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.nodes.heartbeats.daemon_identity import reply_to_unverified
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.nodes import NodeFacts
from tests.support.core.running_job import RunningJob
from tests.support.simulation.suspect_nodes_helpers import NodeManagerHarness

OTHER_ADDRESS = ("10.0.0.9", "elsewhere")


@pytest.mark.parametrize("lost_contact", [True, False], ids=["it hears of nobody", "it answers an old question"])
def test_replaced_instance_does_not_reclaim_cloud_node(lost_contact):
    harness = NodeManagerHarness()
    address = harness.node.address
    harness.run_heartbeats(3, no_controller_contact=lost_contact, start_s=2, jobs=(), reached_at=OTHER_ADDRESS)
    job = harness.core.cluster.jobs[harness.job_id]
    assert (harness.node.address, job.state, job.restarts) == (address, JobState.RUNNING, 0)


@pytest.mark.parametrize(
    ("fields", "responds"),
    [
        ({"no_controller_contact": True}, True),
        ({"startup": True, "start_s": 2}, True),
        ({"no_controller_contact": True, "start_s": 2}, False),
    ],
    ids=["its own daemon", "one that begins with its jobs", "another, while its own is silent"],
)
def test_a_cloud_node_follows_a_daemon_to_another_address(fields, responds):
    harness = NodeManagerHarness()
    harness.responds = responds
    harness.run_heartbeats(2, reached_at=OTHER_ADDRESS, **fields)
    assert harness.node.address == OTHER_ADDRESS[0]


def test_instance_starting_after_its_successor_does_not_take_over():
    harness = NodeManagerHarness()
    address = harness.node.address
    harness.run_heartbeats(1, startup=True, start_s=2, jobs=(), reached_at=OTHER_ADDRESS)
    harness.run_heartbeats(2)
    job = harness.core.cluster.jobs[harness.job_id]
    assert (harness.node.address, job.state, job.restarts) == (address, JobState.RUNNING, 0)
    assert "a second daemon at 10.0.0.9" in harness.health_problem


def test_new_instance_takes_over_once_old_address_is_unreachable():
    harness = NodeManagerHarness()
    harness.responds = False
    harness.send_registration(startup=True, start_s=2, jobs=(), reached_at=OTHER_ADDRESS)
    harness.system.sleep(0.1)
    harness.responds, harness.registration_fields = True, {"start_s": 2, "jobs": ()}
    assert harness.run_heartbeats(1) == [True]
    assert (harness.node.address, harness.health_problem) == (OTHER_ADDRESS[0], "")


def test_machine_with_stopped_daemon_keeps_node_and_jobs():
    harness = NodeManagerHarness()
    address, second_daemon = harness.node.address, {"start_s": 2, "jobs": (), "reached_at": OTHER_ADDRESS}
    harness.responds, harness.extra_result_fields = False, {"is_host_up": True}
    harness.run_heartbeats(1, startup=True, **second_daemon)
    harness.run_heartbeats(1, no_controller_contact=True, **second_daemon)
    harness.responds = True
    assert harness.run_heartbeats(2, no_controller_contact=True, **second_daemon)[-1]
    job = harness.core.cluster.jobs[harness.job_id]
    assert (harness.node.address, job.state, job.restarts) == (address, JobState.RUNNING, 0)


@pytest.mark.parametrize(("is_host_up", "heartbeats"), [(False, 2), (True, 6)])
def test_second_instance_takes_over_if_machine_is_gone_or_node_is_down(is_host_up, heartbeats):
    harness = NodeManagerHarness()
    harness.responds, harness.extra_result_fields = False, {"is_host_up": is_host_up}
    harness.run_heartbeats(heartbeats, no_controller_contact=True, start_s=2, jobs=(), reached_at=OTHER_ADDRESS)
    assert harness.node.address == OTHER_ADDRESS[0]


def test_second_instance_takes_over_if_address_now_serves_another_node():
    harness = NodeManagerHarness()
    address, second_daemon = harness.node.address, {"start_s": 2, "jobs": (), "reached_at": OTHER_ADDRESS}
    harness.registers = False
    harness.run_heartbeats(1, startup=True, **second_daemon)
    assert harness.node.address == address
    harness.run_heartbeats(6, no_controller_contact=True, **second_daemon)
    assert harness.node.address == OTHER_ADDRESS[0]
    assert harness.core.cluster.jobs[harness.job_id].restarts == 1


@pytest.mark.parametrize("current_has_step", [False, True])
def test_expected_step_is_spared_if_only_duplicate_daemon_runs_it(current_has_step):
    job = RunningJob()
    steps = ((job.id, job.step(tasks=2, nodes=2).id),)
    current = c.RegisterNode("n2", job.cluster.nodes["n2"].facts, now_s=0, steps=steps if current_has_step else ())
    facts = NodeFacts(cpus=2, real_memory_mib=1000, daemon_start_s=77)
    duplicate = c.RegisterNode(
        "n2", facts, now_s=0, jobs=(job.id, 99), steps=(*steps, (99, 0)), no_controller_contact=True
    )
    spared = None if current_has_step else str(job.id)
    assert reply_to_unverified(duplicate, current, job.cluster) == Rejected(Refusal.DUPLICATE_JOB_ID, spared)
