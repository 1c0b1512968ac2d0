"""Tests for job steps in the state machine: IDs, placement, waiting for resources and completion."""

import functools
import operator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import (
    Done,
    ExpireStep,
    NotifySruns,
    Rejected,
    Reply,
    RequestRegistrationLater,
    SignalJob,
    SrunEvent,
    StepCreated,
    TerminateJob,
    WakeMoreSruns,
)
from flurm.core.jobs.targets import Target
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Refusal
from flurm.core.records.steps import Srun, Step, StepSpec
from flurm.core.records.tables import put_job, put_node
from flurm.core.recovery import outstanding_effects
from flurm.core.steps import distribution as step_distribution
from tests.support.core.running_job import RunningJob
from tests.support.core.world import ALICE, BOB, ROOT, World, rejection_code


def step_layout(step: Step) -> dict[str, tuple[int, int]]:
    """Return (core mask, task count) for each node of a step."""
    return {share.node: (int(share.cores), share.tasks) for share in step.shares}


WHOLE_NODES = {"whole_nodes": True}


def test_srun_deferred_by_suspension_is_woken_on_resume():
    job, srun = RunningJob(), Srun(host="login", port=4001, pid=7)
    job.do(c.SuspendJob(now_s=job.now_s, user_id=ROOT, target=Target(job.id)))
    assert rejection_code(job.request_step(srun=srun)) is Refusal.DISABLED
    job.do(c.SuspendJob(now_s=job.now_s, user_id=ROOT, target=Target(job.id), resumes=True))
    assert NotifySruns(job.id, ((srun, None),)) in job.effects
    job.step(srun=srun)
    assert not job.steps.waiting


def test_steps_are_numbered_from_0():
    job = RunningJob()
    first, second = job.step(), job.step()
    assert (first.id, second.id) == (0, 1)
    job.end_step(second)
    assert job.step().id == 2


def test_default_step_gets_all_job_cpus_on_its_nodes():
    job = RunningJob()
    assert step_layout(job.step(tasks=2, nodes=2, **WHOLE_NODES)) == {"n1": (0b11, 1), "n2": (0b11, 1)}


def test_exact_step_gets_only_needed_cpus_and_prefers_idle_nodes():
    job = RunningJob()
    assert step_layout(job.step()) == {"n1": (0b01, 1)}
    assert step_layout(job.step()) == {"n2": (0b01, 1)}
    assert step_layout(job.step(tasks=2, nodes=2)) == {"n1": (0b10, 1), "n2": (0b10, 1)}
    assert rejection_code(job.request_step()) is Refusal.NODES_BUSY


def test_step_resources_are_freed_only_after_all_nodes_finish():
    job = RunningJob()
    wide = job.step(tasks=4, nodes=2)
    assert rejection_code(job.request_step()) is Refusal.NODES_BUSY
    job.end_step(wide, first=0, last=0)
    assert rejection_code(job.request_step()) is Refusal.NODES_BUSY
    job.end_step(wide, first=1, last=1)
    assert step_layout(job.step()) == {"n1": (0b01, 1)}


def test_overlapping_step_neither_waits_nor_blocks():
    job = RunningJob()
    job.step(tasks=4, nodes=2)
    assert step_layout(job.step(overlap=True, **WHOLE_NODES)) == {"n1": (0b11, 1)}
    job = RunningJob()
    job.step(overlap=True, **WHOLE_NODES)
    assert step_layout(job.step(required_nodes="n1", **WHOLE_NODES)) == {"n1": (0b11, 1)}


@pytest.mark.parametrize(
    "spec,refusal",
    [
        ({"tasks": 5, "nodes": 2}, Refusal.TOO_MANY_REQUESTED_CPUS),
        ({"tasks": 3, "nodes": 1}, Refusal.TOO_MANY_REQUESTED_CPUS),
        ({"cpus": 4}, Refusal.TOO_MANY_REQUESTED_CPUS),
        ({"memory_per_node_mib": 5000}, Refusal.INVALID_TASK_MEMORY),
        ({"memory_per_cpu_mib": 5000}, Refusal.INVALID_TASK_MEMORY),
        ({"required_nodes": "n9"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"required_nodes": "n["}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"excluded_nodes": "n[1-2]"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"nodes": 3, "tasks": 3}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"first_node": 2}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"required_nodes": "n[1-2]"}, Refusal.BAD_TASK_COUNT),
        ({"tasks": 0}, Refusal.BAD_TASK_COUNT),
        ({"tasks": 2**32}, Refusal.BAD_TASK_COUNT),
    ],
)
def test_unsatisfiable_step_is_rejected_without_waiting(spec, refusal):
    job = RunningJob()
    busy = job.step(tasks=4, nodes=2)
    assert rejection_code(job.request_step(**spec)) is refusal
    assert job.steps.waiting == ()
    job.end_step(busy)
    assert rejection_code(job.request_step(**spec)) is refusal


def test_step_honours_node_selection_options():
    job = RunningJob(nodes=3)
    assert step_layout(job.step(required_nodes="n2")).keys() == {"n2"}
    assert step_layout(job.step(excluded_nodes="n1")).keys() == {"n3"}
    assert step_layout(job.step(first_node=1, nodes=2, tasks=2)).keys() == {"n2", "n3"}
    assert step_layout(job.step(required_nodes="n3", nodes=2, tasks=2, overlap=True)).keys() == {"n1", "n3"}


@pytest.mark.parametrize(
    ("options", "nodes"),
    [({"first_node": 0}, {"n1"}), ({"first_node": 1}, {"n2"}), ({}, {"n3"}),
     ({"first_node": 0, "nodes": 2, "tasks": 2}, {"n1", "n2"}), ({"first_node": 0, "whole_nodes": True}, {"n3"})],
)  # fmt: skip
def test_relative_step_starts_at_its_node_if_it_fits(options, nodes):
    job = RunningJob(nodes=3)
    job.step(required_nodes="n[1-2]", nodes=2, tasks=2)
    assert step_layout(job.step(**options)).keys() == nodes


def test_overcommit_allows_more_tasks_than_cpus():
    job = RunningJob()
    assert step_layout(job.step(tasks=8, nodes=2, cpus=2, overcommit=True, **WHOLE_NODES)) == {
        "n1": (0b11, 4),
        "n2": (0b11, 4),
    }


def test_step_memory_is_allocated_from_job_memory():
    job = RunningJob(nodes=1, memory_per_node_mib=400)
    job.step(memory_per_node_mib=100)
    assert rejection_code(job.request_step(memory_per_node_mib=301)) is Refusal.NODES_BUSY
    assert job.step(memory_per_node_mib=300).shares[0].held.memory_mib == 300


def test_step_without_memory_request_sees_job_memory_but_reserves_none():
    job = RunningJob(nodes=1, memory_per_node_mib=400)
    assert job.step().shares[0].held.memory_mib == 400
    job.step(memory_per_node_mib=400)


def test_overlapping_step_is_rejected_if_memory_is_in_use():
    job = RunningJob(nodes=1)
    job.step(memory_per_cpu_mib=100, **WHOLE_NODES)
    assert (
        rejection_code(job.request_step(memory_per_cpu_mib=100, overlap=True, **WHOLE_NODES))
        is Refusal.INVALID_TASK_MEMORY
    )


def test_only_the_owner_runs_steps_in_a_job_and_only_while_it_runs():
    job = RunningJob()
    assert (
        rejection_code(job.request_step(user=BOB))
        is rejection_code(job.request_step(user=ROOT))
        is Refusal.ACCESS_DENIED
    )
    assert rejection_code(job.request_step(job=99)) is Refusal.INVALID_JOB_ID
    waiting = job.submit()
    assert rejection_code(job.request_step(job=waiting)) is Refusal.JOB_PENDING
    job.end(job.id)
    assert rejection_code(job.request_step()) is Refusal.ALREADY_DONE


def make_srun(number: int) -> Srun:
    return Srun(host="n1", pid=number, address="127.0.0.1", port=1000 + number)


def test_waiting_srun_is_woken_when_step_ends():
    job = RunningJob(nodes=1)
    busy = job.step(**WHOLE_NODES)
    assert rejection_code(job.request_step(srun=make_srun(1), **WHOLE_NODES)) is Refusal.NODES_BUSY
    job.end_step(busy)
    assert job.effects == (NotifySruns(job.id, ((make_srun(1), None),)),)
    assert [waiter.is_notified for waiter in job.steps.waiting] == [True]
    assert job.step(srun=make_srun(1), **WHOLE_NODES).id == 1
    assert job.steps.waiting == ()


def test_woken_srun_that_does_not_retry_is_dropped():
    job = RunningJob(nodes=1)
    busy, other = job.step(), job.step()
    job.request_step(srun=make_srun(1))
    job.end_step(busy)
    job.end_step(other)
    assert (job.effects, job.steps.waiting) == ((), ())


def test_unsuccessful_retry_keeps_queue_position():
    job = RunningJob(nodes=1)
    busy = job.step(**WHOLE_NODES)
    for number in (1, 2):
        job.now_s += 1
        job.request_step(srun=make_srun(number), **WHOLE_NODES)
    job.end_step(busy)
    busy = job.step(**WHOLE_NODES)
    job.now_s += 1
    for number in (2, 1):
        job.request_step(srun=make_srun(number), **WHOLE_NODES)
    assert [waiter.srun.pid for waiter in job.steps.waiting] == [1, 2]


def test_waiting_sruns_are_woken_one_then_eight_then_all_after_a_minute():
    job = RunningJob(nodes=1)
    busy = job.step(**WHOLE_NODES)
    for number in range(1000):
        job.request_step(srun=make_srun(number + 1), **WHOLE_NODES)
    job.end_step(busy)
    assert job.effects == (NotifySruns(job.id, ((make_srun(1), None),)), WakeMoreSruns(job.id))
    job.do(c.WakeWaitingSteps(job.id, now_s=job.now_s))
    assert [srun.pid for effect in job.effects for srun, _ in effect.sruns] == list(range(2, 10))
    busy = job.step(**WHOLE_NODES)
    job.now_s += 60
    job.end_step(busy)
    assert [len(effect.sruns) for effect in job.effects] == [991]


def test_end_of_wide_step_wakes_enough_narrow_steps():
    job = RunningJob(nodes=1, cpus=4)
    busy = job.step(tasks=4)
    for number in range(4):
        job.request_step(srun=make_srun(number + 1))
    job.end_step(busy)
    assert [len(effect.sruns) for effect in job.effects] == [4]


def test_immediate_step_is_not_queued():
    job = RunningJob(nodes=1)
    job.step(**WHOLE_NODES)
    assert rejection_code(job.request_step(srun=make_srun(1), immediate=True)) is Refusal.NODES_BUSY
    assert job.steps.waiting == ()


def test_job_end_ends_steps_and_notifies_sruns():
    job = RunningJob(nodes=1)
    job.step(srun=make_srun(1), **WHOLE_NODES)
    job.request_step(srun=make_srun(2), **WHOLE_NODES)
    job.kill(job.id)
    assert job.effects[0] == TerminateJob(job.id, ("n1",))
    assert job.effects[-1] == NotifySruns(job.id, ((make_srun(1), 0), (make_srun(2), None)))
    assert not job.cluster.steps


def test_srun_that_has_released_its_own_allocation_is_not_told_of_its_end():
    job = RunningJob(response_host="login", submit_line="srun true")
    job.step(srun=make_srun(1), submit_line="srun true")
    job.step(srun=make_srun(2), submit_line="srun --jobid 1 true")
    job.do(c.BatchEnded(job.id, "n1", 0, now_s=job.now_s))
    assert [each for each in job.effects if isinstance(each, NotifySruns)] == [
        NotifySruns(job.id, ((make_srun(2), 1),))
    ]


def test_step_ids_restart_after_requeue():
    job = RunningJob()
    job.step()
    job.requeue(job.id, user=ROOT)
    job.finish_epilogs(job.id)
    assert job.schedule() == [job.id]
    assert job.step().id == 0


def test_duplicate_and_late_step_completions_are_accepted():
    job = RunningJob()
    step = job.step()
    other = job.step()
    assert job.end_step(step, status=3 << 8) == job.end_step(step) == Done()
    assert job.job(job.id).derived_exit_status == 3 << 8
    job.do(c.BatchEnded(now_s=job.now_s, job_id=job.id, node="n1", exit_status=0))
    assert job.end_step(other, status=4 << 8) == Done()
    assert job.job(job.id).derived_exit_status == 4 << 8
    job.finish_epilogs(job.id)
    assert job.end_step(other, status=5 << 8) == Done()
    assert job.job(job.id).derived_exit_status == 4 << 8


@pytest.mark.parametrize("first,last", [(5, 9), (-1, 0), (2**32 - 2, 2**32 - 2), (1, 0)])
def test_completion_with_invalid_node_range_does_not_end_step(first, last):
    job = RunningJob()
    step = job.step(tasks=2, nodes=2)
    job.end_step(step, first, last)
    assert job.steps.find(step.id) is not None


def test_a_step_gets_signals_from_its_owner_and_operators():
    job = RunningJob()
    step = job.step(tasks=2, nodes=2, srun=make_srun(1))

    def kill(user: int, **fields: int) -> Reply:
        fields = {"job_id": job.id, "step_id": step.id} | fields
        return job.do(c.KillStep(now_s=job.now_s, user_id=user, **fields))

    assert kill(ALICE, signal=10) == Done()
    assert job.effects == (SignalJob(job.id, ("n1", "n2"), 10, step_id=0),)
    assert kill(ROOT) == Done()
    assert job.effects == (NotifySruns(job.id, ((make_srun(1), 0),)), SignalJob(job.id, ("n1", "n2"), 9, step_id=0))
    assert kill(BOB) == Rejected(Refusal.ACCESS_DENIED)
    assert kill(ALICE, step_id=7) == kill(ALICE, job_id=99) == Rejected(Refusal.INVALID_JOB_ID)


def test_the_same_request_sent_twice_makes_one_step():
    job = RunningJob()
    command = c.CreateStep(now_s=1000, request_id="a", user_id=ALICE, job_id=job.id, spec=StepSpec())
    assert job.do(command) == job.do(command) == StepCreated(job.id, 0)
    assert len(job.steps.running) == 1


def test_steps_survive_snapshot():
    job = RunningJob()
    job.step(srun=make_srun(1))
    job.step(tasks=3, nodes=2, srun=make_srun(2))
    job.request_step(srun=make_srun(3))
    assert snapshot.load(snapshot.dump(job.cluster)) == job.cluster


@pytest.mark.parametrize(
    "tasks,capacities,distribution,plane,layout",
    [
        (4, [2, 2], step_distribution.BLOCK, 0, [[0, 1], [2, 3]]),
        (3, [2, 2], step_distribution.BLOCK, 0, [[0, 1], [2]]),
        (3, [2, 2], step_distribution.CYCLIC, 0, [[0, 2], [1]]),
        (4, [8, 6], step_distribution.BLOCK, 0, [[0, 1], [2, 3]]),
        (4, [8, 6], step_distribution.BLOCK | 0x800000, 0, [[0, 1, 2], [3]]),
        (3, [1, 2], step_distribution.BLOCK, 0, [[0], [1, 2]]),
        (4, [3, 1], step_distribution.BLOCK, 0, [[0, 1, 2], [3]]),
        (8, [2, 2], step_distribution.BLOCK, 0, [[0, 1, 2, 3], [4, 5, 6, 7]]),
        (4, [2, 2], step_distribution.PLANE, 1, [[0, 2], [1, 3]]),
        (5, [4, 4], step_distribution.PLANE, 2, [[0, 1, 4], [2, 3]]),
    ],
)
def test_task_distribution_matches_slurm(tasks, capacities, distribution, plane, layout):
    tasks_per_round = step_distribution.fill_chunk_size(
        StepSpec(num_tasks=tasks, distribution=distribution, plane_size=plane), pack_nodes=False
    )
    assert (
        step_distribution.assign_task_ids(
            step_distribution.distribute_task_counts(tasks, capacities, tasks_per_round),
            step_distribution.distribution_method(distribution),
            plane,
        )
        == layout
    )


@settings(max_examples=200, deadline=None)
@given(
    tasks=st.integers(1, 40),
    capacities=st.lists(st.integers(1, 9), min_size=1, max_size=6),
    distribution=st.integers(1, 4),
    plane=st.integers(0, 5),
)
def test_every_task_has_one_node_and_every_node_a_task(tasks, capacities, distribution, plane):
    tasks = max(tasks, len(capacities))
    layout = step_distribution.assign_task_ids(
        step_distribution.distribute_task_counts(tasks, capacities, plane + 1), distribution, plane
    )
    assert sorted(task for node in layout for task in node) == list(range(tasks))
    assert all(layout)
    if sum(capacities) >= tasks:
        assert all(len(node) <= room for node, room in zip(layout, capacities, strict=True))


@settings(max_examples=60, deadline=None)
@given(st.data())
def test_non_overlapping_steps_never_share_cores_or_memory(data):
    job = RunningJob(nodes=3, cpus=4, memory_per_node_mib=400)
    for _ in range(data.draw(st.integers(1, 15))):
        if job.steps.running and data.draw(st.booleans()):
            job.end_step(data.draw(st.sampled_from(job.steps.running)))
            continue
        nodes = data.draw(st.integers(1, 3))
        job.request_step(
            tasks=data.draw(st.integers(nodes, 12)), nodes=nodes, whole_nodes=data.draw(st.booleans()),
            memory_per_node_mib=data.draw(st.sampled_from([None, 100, 250])), first_node=data.draw(st.integers(0, 1)),
        )  # fmt: skip
        for node in ("n1", "n2", "n3"):
            shares = [(step, share) for step in job.steps.running for share in step.shares if share.node == node]
            all_cores = functools.reduce(operator.or_, (share.cores for _, share in shares), 0)
            assert sum(share.cores.bit_count() for _, share in shares) == all_cores.bit_count()
            assert sum(share.held.memory_mib for step, share in shares if step.spec.memory_per_node_mib) <= 400


def test_step_unknown_to_its_nodes_ends_after_timeout():
    job = RunningJob()
    lost, known = job.step(tasks=2, nodes=2), job.step(tasks=2, nodes=2)

    def register(name: str, after_s: int) -> None:
        facts = c.NodeFacts(cpus=2, real_memory_mib=1000)
        steps = ((job.id, known.id),)
        job.do(c.RegisterNode(now_s=job.now_s + after_s, name=name, facts=facts, jobs=(job.id,), steps=steps))

    register("n1", 600)
    assert not job.steps.running[0].ended
    register("n1", 601)
    assert [step.ended for step in job.steps.running] == [0b01, 0]
    register("n2", 602)
    assert [step.id for step in job.steps.running] == [known.id]
    assert job.end_step(lost) == Done()


def restart_node_daemon(job: RunningJob, after_s: int, jobs: tuple[int, ...] = (), **facts: Any) -> None:
    """Register n2 as newly started and without any steps."""
    now_s, node_facts = job.now_s + after_s, c.NodeFacts(cpus=2, real_memory_mib=1000, **facts)
    job.do(c.RegisterNode(now_s=now_s, name="n2", facts=node_facts, jobs=jobs, since_s=now_s - 10, startup=True))


def test_a_job_whose_step_has_died_in_a_quick_reboot_is_requeued():
    job = RunningJob()
    step = job.step(tasks=2, nodes=2, srun=make_srun(1))
    restart_node_daemon(job, 60, boot_s=job.now_s + 30)
    assert NotifySruns(job.id, ((make_srun(1), step.id),), SrunEvent.NODE_LOST, "n2") in job.effects
    assert job.job(job.id).restarts == 1


def test_no_kill_job_continues_without_rebooted_node():
    job = RunningJob(kill_on_node_fail=False)
    job.step(tasks=2, nodes=2)
    restart_node_daemon(job, 60, boot_s=job.now_s + 30)
    assert (job.job(job.id).restarts, job.job(job.id).node_names) == (0, ("n1",))


@pytest.mark.parametrize(("is_flurm", "knows_job", "restarts"), [(True, False, 1), (True, True, 0), (False, False, 0)])
def test_daemon_restart_requeues_job_only_if_flurmd_lost_it(is_flurm, knows_job, restarts):
    job = RunningJob()
    job.step(tasks=2, nodes=2)
    restart_node_daemon(job, 60, (job.id,) * knows_job, daemon_start_s=job.now_s + 59, is_flurm=is_flurm)
    assert job.job(job.id).restarts == restarts


def test_flurmd_is_queried_again_while_step_launch_may_be_in_flight():
    job = RunningJob()
    job.step(tasks=2, nodes=2)
    restart_node_daemon(job, 3, daemon_start_s=job.now_s + 2, is_flurm=True)
    assert (job.job(job.id).restarts, RequestRegistrationLater("n2", 10) in job.effects) == (0, True)
    restart_node_daemon(job, 13, daemon_start_s=job.now_s + 2, is_flurm=True)
    assert job.job(job.id).restarts == 1


def test_step_timeout_is_sent_to_its_remaining_nodes():
    job = RunningJob()
    job.step()
    step = job.step(tasks=2, nodes=2, time_limit_min=2)
    job.end_step(step, first=0, last=0)
    assert find_due_work(job.cluster, job.now_s + 119).steps == ()
    job.now_s += 120
    assert find_due_work(job.cluster, job.now_s).steps == ((job.id, step.id),)
    assert job.do(c.ExpireSteps(now_s=job.now_s, steps=((job.id, step.id), (job.id, 9), (99, 0)))) == Done()
    effect = ExpireStep(job.id, step.id, ("n2",))
    assert job.effects == (effect,)
    assert find_due_work(job.cluster, job.now_s + 1).steps == ()
    assert effect in outstanding_effects(job.cluster)


def test_the_time_limit_of_steps_is_changed_by_owner_and_operators():
    job = RunningJob()
    for _ in range(2):
        job.step()

    def set_limit(minutes: int | None, user: int = ALICE, **target: int | None) -> Reply:
        target = {"job_id": job.id, "step_id": None} | target
        return job.do(c.UpdateStep(now_s=job.now_s, user_id=user, time_limit_min=minutes, **target))

    assert set_limit(5, step_id=1) == Done()
    assert [step.spec.time_limit_min for step in job.steps.running] == [None, 5]
    assert set_limit(3, ROOT) == Done()
    assert [step.spec.time_limit_min for step in job.steps.running] == [3, 3]
    assert set_limit(3, BOB) == Rejected(Refusal.USER_ID_MISSING)
    assert set_limit(3, step_id=7) == set_limit(3, job_id=99) == Rejected(Refusal.INVALID_JOB_ID)


@pytest.mark.parametrize(
    "spec,cpus,memory_mib,tasks_per_node",
    [
        ({"tasks": 2}, 8, 800, [1, 1]),
        ({"tasks": 2, "exact": True}, 2, 200, [1, 1]),
        ({"tasks": 3}, 8, 800, [2, 1]),
        ({"tasks": 3, "exact": True}, 3, 300, [2, 1]),
        ({"tasks": 5}, 8, 800, [3, 2]),
        ({"tasks": 6}, 8, 800, [3, 3]),
        ({"tasks": 7, "exact": True}, 7, 700, [4, 3]),
        ({"tasks": 8}, 8, 800, [4, 4]),
        ({"tasks": 3, "cpus": 6, "exact": True}, 6, 600, [2, 1]),
        ({"tasks": 2, "cpus": 6, "exact": True}, 6, 600, [1, 1]),
        ({"tasks": 4, "threads_per_core": 1}, 8, 400, [2, 2]),
        ({"tasks": 4, "threads_per_core": 1, "exact": True}, 8, 400, [2, 2]),
        ({"tasks": 2, "cpus": 4, "threads_per_core": 1, "exact": True}, 8, 400, [1, 1]),
        ({"tasks": 4, "tasks_per_core": 1}, 8, 800, [2, 2]),
        ({"tasks": 2, "tasks_per_core": 1, "exact": True}, 4, 400, [1, 1]),
    ],
)
def test_step_allocation_with_smt_matches_slurm(spec, cpus, memory_mib, tasks_per_node):
    """Observed with srun 22.05 and 24.11 in an exclusive two-node job; the last case with 24.11 only."""
    spec = {"nodes": 2, "memory_per_cpu_mib": 100, "whole_nodes": not spec.pop("exact", False)} | spec
    step = job_on_smt_nodes().step(**spec)
    held = [share.held for share in step.shares]
    assert (sum(resources.cpus for resources in held), sum(resources.memory_mib for resources in held)) == (
        cpus,
        memory_mib,
    )
    assert [share.tasks for share in step.shares] == tasks_per_node


@pytest.mark.parametrize(("tasks", "cpus", "cores"), [(2, 2, 0b11), (1, 1, 0b1), (1, 3, 0b11)])
def test_one_task_per_core_allocates_whole_cores(tasks, cpus, cores):
    (share,) = job_on_smt_nodes().step(tasks=tasks, cpus=cpus, tasks_per_core=1).shares
    assert (share.cores, share.held.cpus) == (cores, 2 * cores.bit_count())


def job_on_smt_nodes() -> RunningJob:
    """Start an exclusive job on two nodes that have two cores with two threads each."""
    job = RunningJob(cpus=4, exclusive=0)
    for node in list(job.cluster.nodes.values()):
        job.cluster = put_node(job.cluster, node.with_(threads_per_core=2))
    (allocation,) = (candidate for candidate in [job.job(job.id).allocation] if candidate is not None)
    shares = tuple(share.with_(cores=0b11) for share in allocation.shares)
    job.cluster = put_job(job.cluster, job.job(job.id).with_(allocation=allocation.with_(shares=shares)))
    return job


@pytest.mark.parametrize("limit", ["threads_per_core", "tasks_per_core"])
def test_one_task_per_core_rejects_more_tasks_than_cores(limit):
    assert (
        rejection_code(job_on_smt_nodes().request_step(tasks=5, nodes=2, whole_nodes=True, **{limit: 1}))
        is Refusal.TOO_MANY_REQUESTED_CPUS
    )


def test_concurrent_steps_do_not_share_a_core():
    job = job_on_smt_nodes()
    for _ in range(2):
        job.step(required_nodes="n1")
    assert rejection_code(job.request_step(required_nodes="n1")) is Refusal.NODES_BUSY


def test_steps_wait_for_prolog_and_are_all_woken_after_it():
    world = World(settings=Settings(prolog_slurmctld=("/prolog",)))
    job_id = world.submit()
    world.schedule()

    def request_step(pid: int = 1, **spec: Any) -> Reply:
        return world.do(
            c.CreateStep(now_s=1000, user_id=ALICE, job_id=job_id, spec=StepSpec(srun=make_srun(pid), **spec))
        )

    pids = range(1, 21)
    assert {rejection_code(request_step(immediate=True)), *(rejection_code(request_step(pid)) for pid in pids)} == {
        Refusal.PROLOG_RUNNING
    }
    (run,) = world.cluster.programs
    world.do(c.ProgramDone(now_s=1001, id=run))
    assert NotifySruns(job_id, tuple((make_srun(pid), None) for pid in pids)) in world.effects
    assert request_step() == StepCreated(job_id, 0)


def test_srun_is_notified_of_node_failure_in_its_step():
    job = RunningJob()
    job.step(srun=make_srun(1), required_nodes="n1")
    job.step(srun=make_srun(2), required_nodes="n2")
    job.do(c.UpdateNode(now_s=job.now_s, user_id=ROOT, names="n2", state="down"))
    calls = [effect for effect in job.effects if isinstance(effect, NotifySruns)]
    assert calls == [
        NotifySruns(job.id, ((make_srun(2), 1),), SrunEvent.NODE_LOST, "n2"),
        NotifySruns(job.id, ((make_srun(1), 0), (make_srun(2), 1))),
    ]


@pytest.mark.parametrize(
    ("distribution", "min_nodes", "tasks"), [(0x800002, 1, [4, 1]), (0x800002, 3, [3, 1, 1]), (2, 1, [2, 2, 1])]
)
def test_a_packed_step_takes_no_more_nodes_than_it_needs(distribution, min_nodes, tasks):
    step = RunningJob(nodes=3, cpus=4).step(
        tasks=5, min_nodes=min_nodes, max_nodes=3, distribution=distribution, **WHOLE_NODES
    )
    assert [share.tasks for share in step.shares] == tasks


def test_partial_step_failure_counts_in_derived_exit_status():
    job = RunningJob()
    step = job.step(nodes=2, tasks=2)
    job.end_step(step, 0, 0, status=9 << 8)
    job.do(c.BatchEnded(now_s=job.now_s, job_id=job.id, node="n1", exit_status=0))
    job.end_step(step, 1, 1)
    assert job.job(job.id).derived_exit_status == 9 << 8
