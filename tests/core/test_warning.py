"""--signal: the jobs' own warning before their time is up."""

from __future__ import annotations

import pytest

from flurm.core import commands as c
from flurm.core.effects import SignalJob
from flurm.core.jobs.deadlines import due
from tests.core.world import ROOT, World

USR1 = 10


def warnings(world, until_s):
    """By the second after the start: signals that are sent until then."""
    found = {}
    begin_s = world.now_s
    while world.now_s < begin_s + until_s:
        world.now_s += 10
        ids = due(world.cluster, world.now_s).reminders
        if ids:
            world.do(c.RemindJobs(now_s=world.now_s, ids=ids))
            found[world.now_s - begin_s] = [each for each in world.effects if isinstance(each, SignalJob)]
    return found


@pytest.mark.parametrize(
    ("flags", "nodes", "scope"),
    ((1, ("n1",), {"batch_only": True}), (0, ("n1", "n2"), {"steps_only": True})),
    ids=("batch shell", "steps"),
)
def test_it_comes_once_at_its_time_to_the_shell_or_to_the_steps(flags, nodes, scope):
    world = World()
    job = world.start(time_limit_min=2, min_nodes=2, warn_signal=USR1, warn_time_s=100, warn_flags=flags)
    assert warnings(world, 110) == {20: [SignalJob(job, nodes, USR1, **scope)]}


def test_who_asks_for_more_time_than_there_is_is_warned_as_soon_as_the_script_runs():
    world = World()
    job = world.submit(time_limit_min=1, warn_signal=USR1, warn_time_s=3600)
    world.schedule()
    assert warnings(world, 20) == {}
    world.do(c.LaunchDone(now_s=world.now_s, job_id=job, restarts=0))
    assert list(warnings(world, 30)) == [10]


@pytest.mark.parametrize("notice_s", [60, 3600])
def test_a_script_is_not_killed_by_its_warning_before_it_has_set_its_trap(notice_s):
    world = World()
    world.start(time_limit_min=1, warn_signal=USR1, warn_time_s=notice_s)
    assert list(warnings(world, 50)) == [20]


def test_a_job_that_gets_more_time_is_warned_of_the_later_end_too():
    world = World()
    job = world.start(time_limit_min=2, warn_signal=USR1, warn_time_s=60)
    assert list(warnings(world, 70)) == [60]
    world.update(job, user=ROOT, time_limit_min=4)
    assert list(warnings(world, 160)) == [110]


def test_each_run_of_a_job_has_its_own():
    world = World()
    job = world.start(time_limit_min=1, warn_signal=USR1, warn_time_s=30)
    assert list(warnings(world, 50)) == [30]
    world.requeue(job)
    world.clean(job)
    world.schedule()
    world.do(c.LaunchDone(now_s=world.now_s, job_id=job, restarts=1))
    assert list(warnings(world, 50)) == [30]


def test_a_job_without_a_limit_or_a_wish_hears_nothing():
    world = World(max_time_min=0xFFFFFFFF)
    world.start(warn_signal=USR1, warn_time_s=60)
    world.start(time_limit_min=1)
    assert warnings(world, 50) == {}
