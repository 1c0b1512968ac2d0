"""A state out of a backup, whose nodes and jobs have gone on since."""

from flurm.core import commands as c
from flurm.core.effects import PauseJob, TerminateJob
from flurm.core.jobs.targets import Target
from flurm.core.records.steps import StepSpec
from flurm.core.recovery import outstanding
from flurm.core.restoring import restored
from tests.core.world import ALICE, ROOT, World


def test_a_node_gets_no_job_before_it_has_told_what_runs_there():
    world = World(nodes=1)
    waiting = world.submit()
    world.cluster = restored(world.cluster, 0)
    assert world.schedule() == []
    world.register("n1", jobs=(99,))
    assert TerminateJob(99, ("n1",)) in world.effects
    assert world.schedule() == [waiting]


def test_nodes_are_told_once_more_which_jobs_are_suspended_and_which_are_not():
    world = World()
    running, suspended = world.start(required_nodes="n1"), world.start(required_nodes="n2")
    world.do(c.SuspendJob(ROOT, Target(suspended), now_s=world.now_s))
    world.do(c.PauseTold(suspended, "n2", 1, now_s=world.now_s))
    assert outstanding(world.cluster) == ()
    assert set(outstanding(restored(world.cluster, 0))) == {PauseJob(running, ("n1",)), PauseJob(suspended, ("n2",))}


def test_a_step_that_has_ended_since_keeps_the_next_one_back_no_longer_than_until_its_node_has_told():
    world = World(nodes=1)
    job = world.start()
    world.do(c.CreateStep(ALICE, job, StepSpec(), now_s=world.now_s))
    world.now_s += 60
    world.register("n1", jobs=(job,), since_s=world.now_s - 10)
    assert world.cluster.steps[job].running, "it may be waiting for its prolog"
    world.cluster = restored(world.cluster, 0)
    world.register("n1", jobs=(job,), since_s=world.now_s - 10)
    assert not world.cluster.steps[job].running
