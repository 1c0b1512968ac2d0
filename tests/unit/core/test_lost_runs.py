"""Without a slurm.conf, a job that is not fenced starts again only when its previous run is known to be gone."""

import pytest

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done, ScheduleSoon, TerminateJob
from flurm.core.policy.preempt_rules import REQUEUE
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import JobState, NodeFlag, Refusal
from flurm.core.records.fault_tolerance import FaultTolerance, RunCause
from flurm.core.records.nodes import Node
from flurm.core.records.power import PowerSaving
from flurm.core.records.scheduling import PreemptSettings
from flurm.core.recovery import outstanding_effects
from flurm.sched.diagnostics.pending_reason import explain_pending
from tests.support.core.world import ALICE, BOB, ROOT, World, rejection_code, spec_and_script

LAB = Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, has_lab_defaults=True)
RETRIES = FaultTolerance(retries=3)


def lab(settings=LAB):
    return World(nodes=4, settings=settings)


def set_down(world, name="n1"):
    assert world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names=name, state="down", reason="test")) == Done()


def time_out(world, name="n1"):
    world.do(c.NodesMissing((name,), down=True, now_s=world.now_s))


def confirm(world, job_id, name="n1"):
    world.do(c.EpilogDone(now_s=world.now_s, job_id=job_id, node=name))


def starts(world, job_id):
    """Let the reachable nodes clean up and all delays pass, and return whether the job then starts."""
    for job in world.cluster.components_of(world.job(job_id)):
        world.finish_epilogs(job.id)
    world.now_s += 600
    world.do(c.WakeJobs(now_s=world.now_s))
    return job_id in world.schedule()


def heartbeat_timeout(world):
    job_id = world.start()
    time_out(world)
    return job_id


def administrator_sets_down(world):
    job_id = world.start()
    set_down(world)
    return job_id


def retry(world):
    job_id = world.start(fault_tolerance=RETRIES)
    time_out(world)
    return job_id


def requeue_while_silent(world):
    world.requeue(job_id := world.start())
    time_out(world)
    return job_id


def preempt_while_silent(world):
    job_id = world.start()
    scheduling = world.cluster.scheduling.with_(preemption=PreemptSettings("partition_prio", (REQUEUE,)))
    world.cluster = world.cluster.with_(scheduling=scheduling)
    preemption = c.Preemption(job_id=job_id, restarts=0, preemptor_id=world.submit(), mode=REQUEUE)
    world.do(c.ApplyPlan(now_s=world.now_s, preemptions=(preemption,)))
    assert world.job(job_id).runs[-1].cause is RunCause.PREEMPTED
    time_out(world)
    return job_id


def requeue_after_cancel(world):
    world.kill(job_id := heartbeat_timeout(world))
    assert world.requeue(job_id) == Done()
    return job_id


def requeue_after_node_fail(world):
    job_id = world.start(fault_tolerance=FaultTolerance(retries=1))
    world.end(job_id, 256)
    assert starts(world, job_id)
    time_out(world, world.job(job_id).batch_host)
    assert world.state(job_id) is JobState.NODE_FAIL and not world.job(job_id).is_completing
    assert world.requeue(job_id) == Done()
    return job_id


def array_task(world):
    world.submit(array="1-2")
    job_id, _ = world.schedule()
    time_out(world)
    return job_id


PATHS = [
    heartbeat_timeout, administrator_sets_down, retry, requeue_while_silent, preempt_while_silent,
    requeue_after_cancel, requeue_after_node_fail, array_task,
]  # fmt: skip


@pytest.mark.parametrize("lose_run", PATHS)
def test_job_waits_until_the_silent_node_confirms_its_cleanup(lose_run):
    job_id = lose_run(world := lab())
    assert not starts(world, job_id)
    confirm(world, job_id, *world.job(job_id).node_names)
    assert ScheduleSoon() in world.effects
    assert starts(world, job_id)


@pytest.mark.parametrize("lose_run", PATHS)
def test_job_starts_at_once_under_a_slurm_conf(lose_run):
    job_id = lose_run(world := lab(LAB.with_(has_lab_defaults=False)))
    assert starts(world, job_id)


@pytest.mark.parametrize("lose_run", PATHS)
def test_owner_can_end_the_wait(lose_run):
    job_id = lose_run(world := lab())
    assert world.requeue(job_id, stops_waiting=True) == Done()
    assert starts(world, job_id)


def test_job_with_no_fence_starts_at_once():
    job_id = (world := lab()).start(fault_tolerance=FaultTolerance(fence=False))
    time_out(world)
    assert starts(world, job_id)


def test_job_waits_for_each_of_its_silent_nodes():
    job_id = (world := lab()).start(min_nodes=2)
    time_out(world, "n2")
    time_out(world, "n1")
    confirm(world, job_id, "n2")
    assert not starts(world, job_id)
    confirm(world, job_id, "n1")
    assert starts(world, job_id)


def test_job_waits_for_a_node_that_it_survived():
    job_id = (world := lab()).start(min_nodes=2, kill_on_node_fail=False)
    time_out(world, "n2")
    assert world.job(job_id).node_names == ("n1",)
    world.requeue(job_id)
    assert not starts(world, job_id)
    confirm(world, job_id, "n2")
    assert starts(world, job_id)


def test_retry_waits_for_a_node_that_missed_the_probe():
    job_id = (world := lab()).start(min_nodes=2, fault_tolerance=RETRIES)
    world.do(c.BatchEnded(now_s=world.now_s, job_id=job_id, node="n1", exit_status=256, probe_nodes=True))
    world.do(c.NodesProbed(job_id, 0, ("n2",), (), now_s=world.now_s))
    assert not starts(world, job_id)
    confirm(world, job_id, "n2")
    assert starts(world, job_id)


def test_heterogeneous_job_waits_as_a_whole():
    world = lab()
    component = c.SubmitJob(now_s=world.now_s, **spec_and_script(user_id=ALICE, min_cpus=2))
    leader = world.do(component.with_(other_components=(component,))).job_id
    _, follower = world.schedule()
    time_out(world, world.job(follower).node_names[0])
    assert not starts(world, leader)
    assert world.requeue(f"{leader}+1", stops_waiting=True) == Done()
    assert starts(world, leader)


def test_node_that_answers_with_the_old_run_is_told_to_end_it_first():
    job_id = heartbeat_timeout(world := lab())
    world.register("n1", jobs=(job_id,))
    assert TerminateJob(job_id, ("n1",)) in world.effects
    assert not starts(world, job_id)


def test_new_leader_keeps_waiting_and_repeats_the_termination():
    job_id = administrator_sets_down(world := lab())
    world.cluster = snapshot.load(snapshot.dump(world.cluster))
    assert TerminateJob(job_id, ("n1",)) in outstanding_effects(world.cluster)
    assert not starts(world, job_id)


def test_requeue_from_the_old_run_does_not_end_the_wait():
    job_id = heartbeat_timeout(world := lab())
    assert rejection_code(world.requeue(job_id)) is Refusal.JOB_PENDING
    assert not starts(world, job_id)


def test_other_user_cannot_end_the_wait():
    job_id = heartbeat_timeout(world := lab())
    assert rejection_code(world.requeue(job_id, BOB, stops_waiting=True)) is Refusal.ACCESS_DENIED


def test_ending_the_wait_never_requeues_a_running_job():
    job_id = (world := lab()).start()
    assert rejection_code(world.requeue(job_id, stops_waiting=True)) is Refusal.DISABLED
    assert world.state(job_id) is JobState.RUNNING


def test_deleting_the_node_ends_the_wait():
    job_id = heartbeat_timeout(world := lab())
    assert world.do(c.DeleteNodes(now_s=world.now_s, user_id=ROOT, names="n1")) == Done()
    assert starts(world, job_id)


def test_removing_the_node_from_the_configuration_ends_the_wait():
    job_id = heartbeat_timeout(world := lab())
    nodes = tuple(Node(name=f"n{i + 2}", index=i, cpus=2, real_memory_mib=1000) for i in range(3))
    world.do(world.log[0].with_(nodes=nodes, fingerprint="2"))
    assert starts(world, job_id)


def test_powering_the_node_down_ends_the_wait():
    job_id = heartbeat_timeout(world := lab(LAB.with_(power=PowerSaving("resume", "suspend"))))
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="power_down"))
    for _ in range(2):
        assert world.job(job_id).is_completing
        for run_id in world.cluster.programs:
            world.cluster = world.cluster.with_(programs=world.cluster.programs.delete(run_id))
        world.now_s += 600
        world.do(c.PowerSaveTick(now_s=world.now_s))
    assert world.node("n1").flags & NodeFlag.POWERED_DOWN
    assert starts(world, job_id)


def test_job_that_was_never_launched_does_not_wait():
    world = lab(LAB.with_(prolog_slurmctld=("/prolog",)))
    job_id = world.submit()
    world.schedule()
    time_out(world)
    assert world.job(job_id).is_pending


def test_cancelled_job_ends_without_its_node():
    world = lab()
    world.kill(job_id := heartbeat_timeout(world))
    assert job_id in world.cluster.ended


def test_explanation_names_the_node_and_the_command():
    job_id = heartbeat_timeout(world := lab())
    text = explain_pending(world.cluster, world.job(job_id), {}, world.now_s)
    assert "may still be running: n1 has not confirmed its end" in text
    assert f"`flurm retry --force {job_id}`" in text
