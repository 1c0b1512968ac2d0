"""One user can neither fill the job table, nor keep a node through retries, nor drain a healthy node."""

import pytest
from msgspec.structs import replace

from flurm.bridge.jobs.fault_tolerance import with_fault_tolerance
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records import tables
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import Refusal
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.core.records.jobs import JobSpec
from flurm.core.records.scheduling import PrioritySettings, PriorityWeights
from protocol.messages import JobDescription
from tests.support.core.quarantine import EXIT_3, QuarantineWorld
from tests.support.core.world import ALICE, BOB, ROOT, World
from tests.support.scheduling.site import SchedulingSite

CAROL = 1003


def world_with(**settings):
    return World(1, 1, Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, min_job_age_s=0, **settings))


def fill(world, user):
    """Submit jobs until one is rejected. Return their number and the rejection."""
    count = 0
    while not isinstance(reply := world.try_submit(user=user), Rejected):
        count += 1
    return count, reply


def test_each_user_gets_a_share_of_what_the_others_leave():
    world = world_with(max_job_count=40, max_job_share=0.5)
    assert [fill(world, user)[0] for user in (ALICE, BOB, CAROL, ROOT)] == [20, 10, 5, 5]


def test_rejection_names_the_share():
    _, reply = fill(world_with(max_job_count=40, max_job_share=0.5), ALICE)
    assert (reply.code, reply.text.startswith("you may have at most 20 jobs")) == (Refusal.MAX_JOBS, True)


def test_one_user_may_fill_the_table_without_the_setting():
    assert fill(world_with(max_job_count=40), ALICE)[0] == 40


def test_counts_follow_array_tasks_from_submission_to_purge():
    world = world_with(max_job_count=40, max_job_share=0.5)
    assert world.submit_rejected(array="0-20") is Refusal.MAX_JOBS
    array = world.submit(array="0-19")
    (task,) = world.schedule()
    loaded = tables.rebuild_indexes(Cluster(settings=world.cluster.settings), [*world.cluster.jobs.values()])
    assert dict(world.cluster.jobs_by_user) == dict(loaded.jobs_by_user) == {ALICE: 20}
    world.kill(array)
    world.finish_epilogs(task)
    assert not tables.remove_jobs(world.cluster, [*world.cluster.jobs.values()]).jobs_by_user


def test_jobs_from_before_the_setting_count():
    world = world_with(max_job_count=40)
    world.submit(array="0-14")
    world.do(world.log[0].with_(settings=world.cluster.settings.with_(max_job_share=0.5)))
    assert fill(world, ALICE)[0] == 5


@pytest.mark.parametrize(("retries", "is_accepted"), [(20, True), (21, False)])
def test_retries_are_capped(retries, is_accepted):
    site = SchedulingSite()
    site.config = replace(site.config, max_retries=20)
    record = JobDescription(script=f"#!/bin/sh\n#FLURM --retries={retries}\ntrue\n")
    result = with_fault_tolerance(JobSpec(), record, site.context(ALICE))
    assert result.fault_tolerance.retries == 20 if is_accepted else "at most 20" in result.text


def runs_before_bob(world, fail):
    """Return how often alice's failing job runs before bob's later job gets the only node, up to six times."""
    failing = world.start(fault_tolerance=FaultTolerance(retries=10, retry_delay_s=0))
    world.now_s += 100
    waiting = world.submit(user=BOB)
    for runs in range(1, 7):
        world.now_s += 100
        fail(world, failing)
        world.now_s += 1
        if world.schedule() == [waiting]:
            return runs
        world.do(c.LaunchDone(now_s=world.now_s, job_id=failing, restarts=world.job(failing).restarts))
    return None


def exit_with_error(world, job_id):
    world.end(job_id, EXIT_3)


def fail_node(world, job_id):
    for state in ("down", "resume"):
        world.do(c.UpdateNode(ROOT, "n1", state, reason="test" if state == "down" else None, now_s=world.now_s))
    world.register("n1", cpus=1)
    world.finish_epilogs(job_id)


@pytest.mark.parametrize(
    ("allowed", "fail", "expected"), [(2, exit_with_error, 3), (None, exit_with_error, None), (2, fail_node, None)]
)
def test_job_that_keeps_failing_by_its_own_fault_loses_its_place(allowed, fail, expected):
    assert runs_before_bob(world_with(retries_keeping_priority=allowed), fail) == expected


def test_job_that_loses_its_place_loses_its_age():
    world = world_with(retries_keeping_priority=0)
    weighted = PrioritySettings(PriorityWeights(age=10_000), max_age_s=1000)
    world.do(world.log[0].with_(scheduling=world.cluster.scheduling.with_(priorities=weighted)))
    job = world.start(fault_tolerance=FaultTolerance(retries=1))
    world.now_s += 500
    world.end(job, EXIT_3)
    assert world.job(job).accrue_s == world.now_s


def weighing_world():
    world = QuarantineWorld()
    settings = world.cluster.settings
    world.cluster = world.cluster.with_(
        settings=settings.with_(quarantine=settings.quarantine.with_(weighs_successes=True))
    )
    return world


@pytest.mark.parametrize(("successes", "drained"), [(0, ["n1"]), (1, [])])
def test_successes_of_other_users_outweigh_staged_failures(successes, drained):
    world = weighing_world()
    for _ in range(2):
        world.fail_then_succeed(ALICE)
    for _ in range(successes):
        world.end(world.start(user=CAROL, required_nodes="n1"))
    world.fail_then_succeed(BOB)
    assert world.drained() == drained


def test_earlier_successes_do_not_protect_a_node_that_has_gone_bad():
    world = weighing_world()
    world.fail_then_succeed(ALICE)
    for _ in range(20):
        world.end(world.start(user=CAROL, required_nodes="n1"))
    for user in (ALICE, BOB, BOB):
        world.fail_then_succeed(user)
    assert world.drained() == ["n1"]


def test_retried_job_keeps_a_priority_that_an_administrator_has_set():
    world = world_with(retries_keeping_priority=0)
    job = world.submit(fault_tolerance=FaultTolerance(retries=1))
    world.update(job, ROOT, priority=77)
    assert world.schedule() == [job]
    world.do(c.LaunchDone(now_s=world.now_s, job_id=job, restarts=0))
    world.end(job, EXIT_3)
    assert (world.job(job).retries_used, world.job(job).priority) == (1, 77)
