"""Tests of node failure records, avoidance periods, and the rules that drain and return nodes."""

import pytest

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done, Rejected
from flurm.core.nodes.health.avoidance import EVIDENCE_LIFETIME_S, MAX_NODES_PER_USER
from flurm.core.nodes.health.failures import MAX_FAILURES_PER_NODE
from tests.support.core.quarantine import EXIT_3, HOLD_S, QuarantineWorld
from tests.support.core.world import ALICE, BOB, ROOT


@pytest.fixture
def world():
    return QuarantineWorld()


def update_n1(world, state, reason=None, user=ROOT):
    return world.do(c.UpdateNode(user, "n1", state, reason, now_s=world.now_s))


def test_failures_are_recorded_without_quarantine_and_one_user_cannot_displace_another():
    world = QuarantineWorld(is_on=False)
    world.fail_on("n1", BOB)
    world.fail_on("n1", ALICE, times=20)
    users = [failure.user_id for failure in world.cluster.node_failures["n1"]]
    assert users == [BOB] + [ALICE] * (MAX_FAILURES_PER_NODE - 1)
    assert not world.cluster.avoided_nodes


def test_cancelled_run_is_not_a_failure(world):
    world.kill(world.start())
    assert not world.cluster.node_failures


def test_period_without_success_elsewhere_grows_to_ten_minutes(world):
    world.fail_on("n1", times=2)
    assert world.avoided_for_s() == {}
    for period_s in (60, 600, 600):
        world.fail_on("n1", times=2)
        assert world.avoided_for_s() == {"n1": period_s}
        world.tick(period_s)


def test_period_keeps_growing_for_work_that_succeeds_elsewhere(world):
    world.fail_on("n1", times=2)
    for period_s in (60, 600, 6000, 60_000):
        world.fail_then_succeed(ALICE)
        assert world.cluster.avoided_nodes[ALICE][0].duration_s == period_s
        world.tick(period_s)
    assert world.drained() == []


def test_success_clears_only_that_users_evidence(world):
    for user in (ALICE, BOB):
        world.fail_on("n1", user, times=3)
    world.end(world.start(required_nodes="n1"))
    world.fail_on("n1")
    assert (world.avoided_for_s(ALICE), world.avoided_for_s(BOB)) == ({}, {"n1": 60})


def test_avoided_nodes_are_bounded():
    world = QuarantineWorld(nodes=80)
    for first in range(1, 80, 16):
        for _ in range(3):
            world.end(world.start(required_nodes=f"n[{first}-{first + 15}]", min_nodes=16), EXIT_3)
    assert len(world.avoided_for_s()) == MAX_NODES_PER_USER


def test_confirmed_failures_of_two_users_drain_a_node(world):
    for user in (ALICE, ALICE, ALICE, BOB):
        assert world.drained() == []
        world.fail_then_succeed(user)
    assert world.node("n1").reason == "Quarantine: 4 runs of 2 users failed here but succeed elsewhere (exit code 3)"
    assert snapshot.load(snapshot.dump(world.cluster)) == world.cluster
    assert update_n1(world, "resume") == Done()
    world.tick()
    assert (world.drained(), world.avoided_for_s()) == ([], {})


def test_array_tasks_confirm_each_other_without_retries(world):
    for user in (ALICE, BOB):
        world.submit(user=user, array="1-8")
        while world.schedule() or world.cluster.active:
            job = min(world.cluster.active_jobs(), key=lambda job: job.batch_host)
            world.end(job.id, EXIT_3 * (job.batch_host == "n1"))
    world.tick()
    assert world.drained() == ["n1"]


def test_unconfirmed_and_old_failures_drain_nothing(world):
    world.fail_then_succeed(BOB)
    world.tick(EVIDENCE_LIFETIME_S)
    world.fail_on("n1", BOB, times=5)
    for _ in range(3):
        world.fail_then_succeed(ALICE)
    assert world.drained() == []


def test_only_an_administrator_resumes_a_node_that_is_merely_avoided(world):
    world.fail_on("n1", times=3)
    assert isinstance(update_n1(world, "resume", user=ALICE), Rejected) and world.avoided_for_s()
    assert update_n1(world, "resume") == Done() and not world.avoided_for_s()


@pytest.mark.parametrize(("nodes", "fraction", "cap"), [(1, 0.9, 0), (4, 0.0, 0), (4, 0.1, 1), (5, 0.5, 2)])
def test_concurrent_drains_respect_the_cap(nodes, fraction, cap):
    world = QuarantineWorld(nodes, max_fraction=fraction)
    for name in (*world.cluster.node_order, "unknown"):
        world.do(c.QuarantineNode(name, "bad", now_s=world.now_s))
    assert len(world.drained()) == cap


def test_hold_time_doubles_until_the_node_has_served_for_a_day(world):
    for pause_s, hold_s in ((0, HOLD_S), (0, 2 * HOLD_S), (0, 4 * HOLD_S), (86400, HOLD_S)):
        world.tick(pause_s)
        world.report_health("n1", "disk /tmp:\nfull")
        world.tick(hold_s - 1)
        world.do(c.ReleaseNode("n1", now_s=world.now_s))
        assert world.node("n1").reason == "Quarantine: health check failed: disk /tmp: full"
        world.tick(1)
        world.report_health("n1")
        assert (world.drained(), world.node("n1").reason) == ([], None)


@pytest.mark.parametrize("is_first", [True, False])
def test_administrators_drain_is_neither_replaced_nor_undone(world, is_first):
    if not is_first:
        world.do(c.QuarantineNode("n1", "bad", now_s=world.now_s))
    update_n1(world, "drain", "bad fan")
    world.do(c.QuarantineNode("n1", "bad", now_s=world.now_s))
    world.do(c.ReleaseNode("n1", now_s=world.now_s + 86400))
    assert (world.drained(), world.node("n1").reason) == (["n1"], "bad fan")


def test_rejected_update_does_not_make_a_quarantine_permanent(world):
    world.start()
    world.report_health("n1", "bad")
    assert isinstance(update_n1(world, "idle"), Rejected)
    world.tick(HOLD_S)
    world.report_health("n1")
    assert world.drained() == []


def test_epilog_failure_outlasts_a_quarantine(world):
    world.kill(job_id := world.start())
    world.report_health("n1", "bad")
    world.do(c.EpilogDone(job_id, "n1", return_code=1, now_s=world.now_s))
    world.tick(HOLD_S)
    world.report_health("n1")
    assert world.node("n1").reason == "Epilog error"


def test_invalid_registration_does_not_make_a_quarantine_permanent():
    world = QuarantineWorld(cpus=2)
    world.report_health("n1", "bad")
    world.register("n1", cpus=1)
    world.register("n1", cpus=2)
    assert world.drained() == []


def test_removed_node_leaves_no_records(world):
    world.fail_on("n1", times=3)
    world.report_health("n1", "bad")
    world.do(world.log[0].with_(nodes=world.log[0].nodes[1:], fingerprint="2"))
    assert not (world.cluster.node_failures or world.cluster.avoided_nodes or world.cluster.quarantines)
