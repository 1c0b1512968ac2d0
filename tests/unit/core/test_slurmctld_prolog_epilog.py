"""Tests for how PrologSlurmctld and EpilogSlurmctld delay jobs, and for their failures."""

import pytest

from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import LaunchBatch, ProgramsChanged
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.snapshot import dump, load
from tests.support.core.controller_scripts import (
    EPILOG,
    PROLOG,
    finish_script,
    start_configuring_job,
    world_with_scripts,
)
from tests.support.core.world import EMPTY_CLUSTER


def pending_scripts(world):
    """Return (kind, job ID) for each unfinished script, oldest first."""
    return [(run.kind, run.job.id) for _, run in sorted(world.cluster.programs.items())]


def test_a_job_is_configuring_until_the_prolog_is_done():
    world = world_with_scripts(prolog=PROLOG)
    job_id = start_configuring_job(world)
    assert world.job(job_id).flags & JobFlag.CONFIGURING
    assert (pending_scripts(world), LaunchBatch(job_id) in world.effects) == ([("prolog", job_id)], False)
    assert ProgramsChanged() in world.effects
    finish_script(world)
    assert not world.job(job_id).flags & JobFlag.CONFIGURING
    assert (pending_scripts(world), LaunchBatch(job_id) in world.effects, world.job(job_id).launch) == (
        [],
        True,
        "wanted",
    )


def test_prolog_failure_requeues_job():
    world = world_with_scripts(prolog=PROLOG)
    job_id = start_configuring_job(world)
    finish_script(world, status=256)
    world.finish_epilogs(job_id)
    job = world.job(job_id)
    assert (job.state, job.restarts, job.priority > 0, job.flags) == (JobState.PENDING, 1, True, JobFlag.NONE)


def test_prolog_error_cancels_no_requeue_job():
    world = world_with_scripts(prolog=PROLOG)
    job_id = start_configuring_job(world, requeue=False)
    finish_script(world, error="cannot run /etc/before")
    assert world.state(job_id) is JobState.CANCELLED


def test_the_prolog_of_a_job_that_is_cancelled_is_killed():
    world = world_with_scripts(prolog=PROLOG)
    job_id = start_configuring_job(world)
    prolog_id = min(world.cluster.programs)
    world.kill(job_id)
    assert (world.state(job_id), pending_scripts(world)) == (JobState.CANCELLED, [])
    world.do(c.ProgramDone(now_s=world.now_s, id=prolog_id))
    assert (world.state(job_id), LaunchBatch(job_id) in world.effects) == (JobState.CANCELLED, False)


def test_configuring_job_survives_registration_that_omits_it():
    world = world_with_scripts(prolog=PROLOG)
    job_id = start_configuring_job(world)
    world.now_s += 1000
    world.register("n1", since_s=world.now_s)
    assert world.state(job_id) is JobState.RUNNING


def test_a_job_is_completing_until_the_epilog_is_done_though_its_nodes_are_free():
    world = world_with_scripts(epilog=EPILOG)
    job_id = world.start()
    world.end(job_id)
    assert (world.state(job_id), world.job(job_id).completing, world.node("n1").jobs) == (JobState.COMPLETED, 0, ())
    assert world.job(job_id).flags & JobFlag.COMPLETING
    finish_script(world, status=256)
    assert (world.job(job_id).flags, job_id in world.cluster.ended) == (JobFlag.NONE, True)


@pytest.mark.parametrize("first", ["epilog", "nodes"])
def test_completion_needs_both_epilog_and_node_cleanup(first):
    world = world_with_scripts(epilog=EPILOG)
    job_id = world.start()
    world.do(c.BatchEnded(now_s=world.now_s, job_id=job_id, node="n1", exit_status=0))
    steps = [lambda: finish_script(world), lambda: world.finish_epilogs(job_id)]
    for step in steps if first == "epilog" else steps[::-1]:
        assert world.job(job_id).flags & JobFlag.COMPLETING
        step()
    assert world.job(job_id).flags is JobFlag.NONE


def test_a_requeued_job_waits_for_the_epilog_before_it_starts_again():
    world = world_with_scripts(epilog=EPILOG)
    job_id = world.start()
    world.requeue(job_id)
    world.finish_epilogs(job_id)
    assert world.schedule() == []
    assert world.cluster.programs[1].job.restarts == 1
    finish_script(world)
    assert world.schedule() == [job_id]


def test_a_dependent_job_starts_after_the_epilog():
    world = world_with_scripts(epilog=EPILOG)
    first = world.start()
    second = world.submit(dependency=f"afterok:{first}")
    world.end(first)
    assert world.schedule() == []
    finish_script(world)
    assert world.schedule() == [second]


def test_pending_scripts_survive_replay_and_snapshot():
    world = world_with_scripts(prolog=PROLOG, epilog=EPILOG)
    job_id = world.submit()
    world.schedule()
    finish_script(world)
    world.do(c.LaunchDone(now_s=world.now_s, job_id=job_id, restarts=0))
    world.end(job_id)
    start_configuring_job(world)
    assert [kind for kind, _ in pending_scripts(world)] == ["epilog", "prolog"]
    replayed = EMPTY_CLUSTER
    for command in world.log:
        replayed = apply(replayed, c.decode(c.encode(command))).cluster
    assert dump(replayed) == dump(world.cluster)
    assert load(dump(world.cluster)).programs == world.cluster.programs


def test_no_scripts_are_queued_unless_configured():
    world = world_with_scripts()
    world.end(world.start())
    assert (world.cluster.next_program, pending_scripts(world)) == (1, [])


def test_a_job_that_depends_on_an_array_waits_for_the_epilogs_of_its_tasks():
    world = world_with_scripts(epilog=EPILOG)
    array = world.submit(array="1")
    (task,) = world.schedule()
    second = world.submit(dependency=f"afterok:{array}")
    world.end(task)
    assert world.schedule() == []
    finish_script(world)
    assert world.schedule() == [second]
