"""Tests of how the scheduler keeps jobs off the nodes on which they have failed."""

import random

import pytest

from flurm.core import commands as c
from flurm.core.records.enums import JobState
from flurm.core.records.storage import JobInput
from flurm.sched.avoidance import RETRY_WAIT_S
from flurm.sched.diagnostics.explain import explain_job
from flurm.sched.incremental.planner import IncrementalPlanner
from flurm.sched.queue import queue_order
from protocol import earlier_nodes
from tests.support.core.quarantine import EXIT_3, TWO_RETRIES, QuarantineWorld
from tests.support.core.world import ALICE, BOB, ROOT


def settle(world, planner):
    """Run the cycles that the planner asks for at once, and return the time at which it wants to be woken."""
    for _ in range(20):
        result = planner.plan(world.cluster, queue_order(world.cluster, world.now_s), world.now_s, depth=3)
        world.do(result.command(world.cluster, world.now_s))
        if result.progress.resume_in_s != 0:
            break
    return result.wake_s


def play(world, outcome_on):
    """Run all jobs in virtual time and return the number of failed runs. `outcome_on(node)` is (seconds, status)."""
    planner, ends, failed = IncrementalPlanner(lambda: 0.0), {}, 0
    while world.cluster.pending or ends:
        wake_s = settle(world, planner)
        for job in world.cluster.active_jobs():
            if job.id not in ends:
                duration_s, status = outcome_on(job.batch_host)
                ends[job.id] = world.now_s + duration_s, status
        world.tick(min(filter(None, [wake_s, *(end_s for end_s, _ in ends.values())])) - world.now_s)
        for job_id in [job_id for job_id, (end_s, _) in ends.items() if end_s <= world.now_s]:
            failed += bool(ends[job_id][1])
            world.end(job_id, ends.pop(job_id)[1])
    return failed


@pytest.mark.parametrize("task_s", [1, 60, 900, 3600])
@pytest.mark.parametrize("seed", [1, 2])
def test_array_completes_beside_a_bad_node(seed, task_s):
    rng, world = random.Random(seed), QuarantineWorld()
    bad = rng.choice(world.cluster.node_order)
    world.submit(array="1-40", fault_tolerance=TWO_RETRIES.with_(retry_delay_s=rng.randrange(10)))
    failed = play(world, lambda node: (0, EXIT_3) if node == bad else (round(task_s * rng.uniform(0.6, 1.4)), 0))
    assert [job.state for job in world.cluster.jobs.values()] == [JobState.COMPLETED] * 40
    assert 3 <= failed <= 6


def test_jobs_that_always_fail_are_not_delayed_and_drain_nothing():
    world = QuarantineWorld()
    for user in (ALICE, BOB):
        world.submit(user=user, array="1-12", fault_tolerance=TWO_RETRIES)
    start_s = world.now_s
    assert play(world, lambda node: (0, EXIT_3)) == 72
    assert world.drained() == [] and world.now_s - start_s < RETRY_WAIT_S


def waiting_retry(**options):
    """Return a cluster without quarantine in which a job has failed on n1 and n2 is busy, and both jobs."""
    world = QuarantineWorld(nodes=2, is_on=False)
    retry, other = world.start(fault_tolerance=TWO_RETRIES, **options), world.start(user=BOB)
    world.end(retry, EXIT_3)
    world.tick(2)
    return world, retry, other


@pytest.mark.parametrize("options", [{}, {"time_limit_min": 20, "time_min_min": 5}])
def test_retry_waits_a_bounded_time_for_another_node(options):
    world, retry, _ = waiting_retry(**options)
    wake_s = settle(world, planner := IncrementalPlanner(lambda: 0.0))
    assert world.job(retry).is_pending and wake_s <= world.now_s + RETRY_WAIT_S
    expected = f"waiting for other nodes: it avoids n1 for another {wake_s - world.now_s} seconds because it failed"
    assert expected in explain_job(world.cluster, retry, world.now_s).sentences[1]
    world.tick(wake_s - world.now_s)
    settle(world, planner)
    assert world.job(retry).node_names == ("n1",)


def test_retry_still_prefers_another_node_after_its_wait():
    world, retry, other = waiting_retry()
    world.tick(RETRY_WAIT_S)
    world.end(other)
    assert world.schedule() == [retry] and world.job(retry).node_names == ("n2",)


def test_retry_does_not_wait_for_a_node_that_is_out_of_service():
    world, retry, _ = waiting_retry()
    settle(world, planner := IncrementalPlanner(lambda: 0.0))
    world.do(c.UpdateNode(ROOT, "n2", "drain", "repair", now_s=world.now_s))
    settle(world, planner)
    assert world.job(retry).node_names == ("n1",)


def test_waiting_retry_does_not_hold_back_an_equal_job():
    world, retry, _ = waiting_retry()
    world.submit(user=BOB, required_nodes="n2", nice=-100)
    fresh = world.submit(fault_tolerance=TWO_RETRIES, begin_s=world.job(retry).spec.begin_s)
    assert world.schedule() == [fresh]


def test_avoidance_applies_to_one_user_and_never_to_a_node_that_a_job_needs():
    world = QuarantineWorld()
    world.fail_on("n1", times=3)
    for options, host in (({}, "n2"), ({"user": BOB}, "n1"), ({"min_nodes": 4}, "n1")):
        job_id = world.start(**options)
        assert world.job(job_id).batch_host == host
        world.end(job_id)


@pytest.mark.parametrize("is_resumed", [True, False])
def test_long_queue_uses_a_node_as_soon_as_avoidance_ends(is_resumed):
    world = QuarantineWorld(nodes=2)
    world.fail_on("n1", times=3)
    jobs = [world.submit() for _ in range(20)]
    wake_s = settle(world, planner := IncrementalPlanner(lambda: 0.0))
    assert "its owner's jobs keep failing there" in explain_job(world.cluster, jobs[5], world.now_s).sentences[1]
    if is_resumed:
        world.do(c.UpdateNode(ROOT, "n1", "resume", now_s=world.now_s))
    else:
        world.tick(wake_s - world.now_s)
    settle(world, planner)
    assert world.node("n1").jobs == (jobs[1],)


def submit_continuation(world, entry, **options):
    for name, node in world.cluster.nodes.items():
        world.do(c.RecordInputSupport(name, node.facts.daemon_start_s, now_s=world.now_s))
    inputs = (JobInput(".", "1", first_job_id=1),)
    return world.submit(inputs=inputs, spank_environment=(entry,), **options)


def test_continuation_prefers_the_node_with_its_files_but_does_not_wait_for_it():
    world, entry = QuarantineWorld(nodes=3), earlier_nodes.format_entry({"n2": ""})
    first, second = (submit_continuation(world, entry) for _ in range(2))
    world.schedule()
    assert [world.job(job).node_names for job in (first, second)] == [("n2",), ("n1",)]


def test_each_continued_task_prefers_its_own_node():
    world = QuarantineWorld(nodes=3)
    submit_continuation(world, earlier_nodes.format_entry({"n3": "1,5-6", "n2": "2"}), array="1-2")
    world.schedule()
    assert {job.array.task_id: job.node_names for job in world.cluster.active_jobs()} == {1: ("n3",), 2: ("n2",)}


@pytest.mark.parametrize("text", ["", "gone", "n[1-999999999]", ":: n2:9-1", "x" * 5000 + " n2"], ids=len)
def test_malformed_earlier_nodes_are_ignored(text):
    job = submit_continuation(world := QuarantineWorld(nodes=3), earlier_nodes.PREFIX + text)
    assert world.schedule() == [job] and world.job(job).node_names == ("n1",)
