"""Tests for `--signal`, which warns a job before its time limit."""

import pytest

from flurm.core import commands as c
from flurm.core.effects import SignalJob
from flurm.core.jobs.timers import find_due_work
from tests.support.core.world import ROOT, World

USR1 = 10


def collect_warnings(world, duration_s):
    """Advance the clock by `duration_s` and return the signals sent, keyed by elapsed seconds."""
    signals_by_time = {}
    begin_s = world.now_s
    while world.now_s < begin_s + duration_s:
        world.now_s += 10
        ids = find_due_work(world.cluster, world.now_s).reminders
        if ids:
            world.do(c.SendTimeLimitWarnings(now_s=world.now_s, ids=ids))
            signals_by_time[world.now_s - begin_s] = [
                effect for effect in world.effects if isinstance(effect, SignalJob)
            ]
    return signals_by_time


@pytest.mark.parametrize(
    ("flags", "nodes", "scope"),
    ((1, ("n1",), {"batch_only": True}), (0, ("n1", "n2"), {"steps_only": True})),
    ids=("batch shell", "steps"),
)
def test_warning_is_sent_once_to_batch_shell_or_steps(flags, nodes, scope):
    world = World()
    job = world.start(time_limit_min=2, min_nodes=2, warn_signal=USR1, warn_time_s=100, warn_flags=flags)
    assert collect_warnings(world, 110) == {20: [SignalJob(job, nodes, USR1, **scope)]}


def test_overdue_warning_waits_for_launch():
    world = World()
    job = world.submit(time_limit_min=1, warn_signal=USR1, warn_time_s=3600)
    world.schedule()
    assert collect_warnings(world, 20) == {}
    world.do(c.LaunchDone(now_s=world.now_s, job_id=job, restarts=0))
    assert list(collect_warnings(world, 30)) == [10]


@pytest.mark.parametrize("notice_s", [60, 3600])
def test_warning_leaves_script_time_to_set_trap(notice_s):
    world = World()
    world.start(time_limit_min=1, warn_signal=USR1, warn_time_s=notice_s)
    assert list(collect_warnings(world, 50)) == [20]


def test_extended_job_is_warned_again():
    world = World()
    job = world.start(time_limit_min=2, warn_signal=USR1, warn_time_s=60)
    assert list(collect_warnings(world, 70)) == [60]
    world.update(job, user=ROOT, time_limit_min=4)
    assert list(collect_warnings(world, 160)) == [110]


def test_requeued_job_is_warned_again():
    world = World()
    job = world.start(time_limit_min=1, warn_signal=USR1, warn_time_s=30)
    assert list(collect_warnings(world, 50)) == [30]
    world.requeue(job)
    world.finish_epilogs(job)
    world.schedule()
    world.do(c.LaunchDone(now_s=world.now_s, job_id=job, restarts=1))
    assert list(collect_warnings(world, 50)) == [30]


def test_no_warning_without_time_limit_or_signal():
    world = World(max_time_min=0xFFFFFFFF)
    world.start(warn_signal=USR1, warn_time_s=60)
    world.start(time_limit_min=1)
    assert collect_warnings(world, 50) == {}
