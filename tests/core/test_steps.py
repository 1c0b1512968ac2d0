"""Steps within a job: numbered, given a place, waiting, ended, as `apply` decides it."""

from __future__ import annotations

import functools
import operator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import (
    AskAgain,
    CallMoreSruns,
    CallSruns,
    Done,
    ExpireStep,
    News,
    Rejected,
    Reply,
    SignalJob,
    StepCreated,
    TerminateJob,
)
from flurm.core.jobs import step_tasks
from flurm.core.jobs.deadlines import due
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Refusal
from flurm.core.records.steps import NO_STEPS, Srun, Step, StepSpec
from flurm.core.records.tables import put, put_node
from flurm.core.recovery import outstanding
from tests.core.world import ALICE, BOB, ROOT, World, code


class Job(World):
    """A world with one job of alice's that runs on two nodes of two CPUs each."""

    def __init__(self, nodes: int = 2, cpus: int = 2, **asked: Any) -> None:
        super().__init__(nodes=nodes, cpus=cpus)
        all_cpus = nodes * cpus
        self.id = self.start(min_nodes=nodes, num_tasks=all_cpus, min_cpus=all_cpus, **asked)

    def ask(self, user: int = ALICE, job: int | None = None, **spec: Any) -> Reply:
        """Ask for a step as `srun --exact` does; `tasks` and `nodes` in short."""
        tasks, nodes = spec.pop("tasks", 1), spec.pop("nodes", 1)
        spec = {"num_tasks": tasks, "cpus": tasks, "min_nodes": nodes, "max_nodes": nodes} | spec
        return self.do(
            c.CreateStep(now_s=self.now_s, user_id=user, job_id=self.id if job is None else job, spec=StepSpec(**spec))
        )

    def step(self, **spec: Any) -> Step:
        reply = self.ask(**spec)
        assert isinstance(reply, StepCreated), reply
        found = self.steps.find(reply.step_id)
        assert found is not None
        return found

    def over(self, step: Step, first: int = 0, last: int | None = None, status: int = 0) -> Reply:
        last = len(step.shares) - 1 if last is None else last
        return self.do(
            c.StepEnded(now_s=self.now_s, job_id=self.id, step_id=step.id, first=first, last=last, exit_status=status)
        )

    @property
    def steps(self):
        return self.cluster.steps.get(self.id, NO_STEPS)


def places(step: Step) -> dict[str, tuple[int, int]]:
    """Cores and tasks by node."""
    return {share.node: (int(share.cores), share.tasks) for share in step.shares}


WHOLE = {"whole_nodes": True}


def test_an_srun_that_comes_while_its_job_is_suspended_is_called_when_that_goes_on():
    job, srun = Job(), Srun(host="login", port=4001, pid=7)
    job.do(c.SuspendJob(now_s=job.now_s, user_id=ROOT, target=Target(job.id)))
    assert code(job.ask(srun=srun)) is Refusal.DISABLED
    job.do(c.SuspendJob(now_s=job.now_s, user_id=ROOT, target=Target(job.id), resumes=True))
    assert CallSruns(job.id, ((srun, None),)) in job.effects
    job.step(srun=srun)
    assert not job.steps.waiting


def test_steps_are_numbered_from_0():
    job = Job()
    first, second = job.step(), job.step()
    assert (first.id, second.id) == (0, 1)
    job.over(second)
    assert job.step().id == 2


def test_a_plain_step_has_all_that_the_job_has_of_its_nodes():
    job = Job()
    assert places(job.step(tasks=2, nodes=2, **WHOLE)) == {"n1": (0b11, 1), "n2": (0b11, 1)}


def test_an_exact_one_has_what_its_tasks_want_and_nodes_without_a_step_come_first():
    job = Job()
    assert places(job.step()) == {"n1": (0b01, 1)}
    assert places(job.step()) == {"n2": (0b01, 1)}
    assert places(job.step(tasks=2, nodes=2)) == {"n1": (0b10, 1), "n2": (0b10, 1)}
    assert code(job.ask()) is Refusal.NODES_BUSY


def test_what_is_busy_is_given_out_once_all_nodes_of_a_step_are_through():
    job = Job()
    wide = job.step(tasks=4, nodes=2)
    assert code(job.ask()) is Refusal.NODES_BUSY
    job.over(wide, first=0, last=0)
    assert code(job.ask()) is Refusal.NODES_BUSY
    job.over(wide, first=1, last=1)
    assert places(job.step()) == {"n1": (0b01, 1)}


def test_a_step_that_overlaps_takes_nothing_from_others():
    job = Job()
    job.step(tasks=4, nodes=2)
    assert places(job.step(overlap=True, **WHOLE)) == {"n1": (0b11, 1)}
    job = Job()
    job.step(overlap=True, **WHOLE)
    assert places(job.step(required_nodes="n1", **WHOLE)) == {"n1": (0b11, 1)}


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
def test_what_the_job_never_has_is_refused_and_does_not_wait(spec, refusal):
    job = Job()
    busy = job.step(tasks=4, nodes=2)
    assert code(job.ask(**spec)) is refusal
    assert job.steps.waiting == ()
    job.over(busy)
    assert code(job.ask(**spec)) is refusal


def test_nodes_are_chosen_as_asked():
    job = Job(nodes=3)
    assert places(job.step(required_nodes="n2")).keys() == {"n2"}
    assert places(job.step(excluded_nodes="n1")).keys() == {"n3"}
    assert places(job.step(first_node=1, nodes=2, tasks=2)).keys() == {"n2", "n3"}
    assert places(job.step(required_nodes="n3", nodes=2, tasks=2, overlap=True)).keys() == {"n1", "n3"}


@pytest.mark.parametrize(
    ("asked", "nodes"),
    [({"first_node": 0}, {"n1"}), ({"first_node": 1}, {"n2"}), ({}, {"n3"}),
     ({"first_node": 0, "nodes": 2, "tasks": 2}, {"n1", "n2"}), ({"first_node": 0, "whole_nodes": True}, {"n3"})],
)  # fmt: skip
def test_a_relative_step_begins_at_its_node_if_that_has_room_beside_other_steps(asked, nodes):
    job = Job(nodes=3)
    job.step(required_nodes="n[1-2]", nodes=2, tasks=2)
    assert places(job.step(**asked)).keys() == nodes


def test_more_tasks_than_cpus_run_where_they_may():
    job = Job()
    assert places(job.step(tasks=8, nodes=2, cpus=2, overcommit=True, **WHOLE)) == {"n1": (0b11, 4), "n2": (0b11, 4)}


def test_memory_is_given_out_within_the_job():
    job = Job(nodes=1, memory_per_node_mib=400)
    job.step(memory_per_node_mib=100)
    assert code(job.ask(memory_per_node_mib=301)) is Refusal.NODES_BUSY
    assert job.step(memory_per_node_mib=300).shares[0].held.memory_mib == 300


def test_a_step_without_memory_of_its_own_uses_the_jobs_and_keeps_none():
    job = Job(nodes=1, memory_per_node_mib=400)
    assert job.step().shares[0].held.memory_mib == 400
    job.step(memory_per_node_mib=400)


def test_a_step_that_shares_cpus_does_not_wait_for_memory_of_its_own():
    job = Job(nodes=1)
    job.step(memory_per_cpu_mib=100, **WHOLE)
    assert code(job.ask(memory_per_cpu_mib=100, overlap=True, **WHOLE)) is Refusal.INVALID_TASK_MEMORY


def test_only_the_owner_runs_steps_in_a_job_and_only_while_it_runs():
    job = Job()
    assert code(job.ask(user=BOB)) is code(job.ask(user=ROOT)) is Refusal.ACCESS_DENIED
    assert code(job.ask(job=99)) is Refusal.INVALID_JOB_ID
    waiting = job.submit()
    assert code(job.ask(job=waiting)) is Refusal.JOB_PENDING
    job.end(job.id)
    assert code(job.ask()) is Refusal.ALREADY_DONE


def caller(number: int) -> Srun:
    return Srun(host="n1", pid=number, address="127.0.0.1", port=1000 + number)


def test_a_step_that_waits_is_called_when_another_ends():
    job = Job(nodes=1)
    busy = job.step(**WHOLE)
    assert code(job.ask(srun=caller(1), **WHOLE)) is Refusal.NODES_BUSY
    job.over(busy)
    assert job.effects == (CallSruns(job.id, ((caller(1), None),)),)
    assert [each.called for each in job.steps.waiting] == [True]
    assert job.step(srun=caller(1), **WHOLE).id == 1
    assert job.steps.waiting == ()


def test_an_srun_that_was_called_and_did_not_come_is_forgotten():
    job = Job(nodes=1)
    busy, other = job.step(), job.step()
    job.ask(srun=caller(1))
    job.over(busy)
    job.over(other)
    assert (job.effects, job.steps.waiting) == ((), ())


def test_one_that_asks_again_in_vain_keeps_its_place_in_line():
    job = Job(nodes=1)
    busy = job.step(**WHOLE)
    for number in (1, 2):
        job.now_s += 1
        job.ask(srun=caller(number), **WHOLE)
    job.over(busy)
    busy = job.step(**WHOLE)
    job.now_s += 1
    for number in (2, 1):
        job.ask(srun=caller(number), **WHOLE)
    assert [each.srun.pid for each in job.steps.waiting] == [1, 2]


def test_of_a_thousand_that_wait_one_is_called_then_eight_and_those_that_have_waited_for_a_minute():
    job = Job(nodes=1)
    busy = job.step(**WHOLE)
    for number in range(1000):
        job.ask(srun=caller(number + 1), **WHOLE)
    job.over(busy)
    assert job.effects == (CallSruns(job.id, ((caller(1), None),)), CallMoreSruns(job.id))
    job.do(c.CallWaitingSteps(job.id, now_s=job.now_s))
    assert [srun.pid for effect in job.effects for srun, _ in effect.sruns] == list(range(2, 10))
    busy = job.step(**WHOLE)
    job.now_s += 60
    job.over(busy)
    assert [len(effect.sruns) for effect in job.effects] == [991]


def test_the_end_of_a_wide_step_calls_as_many_narrow_ones():
    job = Job(nodes=1, cpus=4)
    busy = job.step(tasks=4)
    for number in range(4):
        job.ask(srun=caller(number + 1))
    job.over(busy)
    assert [len(effect.sruns) for effect in job.effects] == [4]


def test_one_that_does_not_want_to_wait_is_not_called():
    job = Job(nodes=1)
    job.step(**WHOLE)
    assert code(job.ask(srun=caller(1), immediate=True)) is Refusal.NODES_BUSY
    assert job.steps.waiting == ()


def test_the_end_of_a_job_ends_its_steps_and_their_sruns_hear_of_it():
    job = Job(nodes=1)
    job.step(srun=caller(1), **WHOLE)
    job.ask(srun=caller(2), **WHOLE)
    job.kill(job.id)
    assert job.effects[0] == TerminateJob(job.id, ("n1",))
    assert job.effects[-1] == CallSruns(job.id, ((caller(1), 0), (caller(2), None)))
    assert not job.cluster.steps


def test_a_job_that_runs_again_begins_with_step_0():
    job = Job()
    job.step()
    job.requeue(job.id, user=ROOT)
    job.clean(job.id)
    assert job.schedule() == [job.id]
    assert job.step().id == 0


def test_the_end_of_a_step_may_be_said_twice_and_late():
    job = Job()
    step = job.step()
    other = job.step()
    assert job.over(step, status=3 << 8) == job.over(step) == Done()
    assert job.job(job.id).derived_exit_status == 3 << 8
    job.do(c.BatchEnded(now_s=job.now_s, job_id=job.id, node="n1", exit_status=0))
    assert job.over(other, status=4 << 8) == Done()
    assert job.job(job.id).derived_exit_status == 4 << 8
    job.clean(job.id)
    assert job.over(other, status=5 << 8) == Done()
    assert job.job(job.id).derived_exit_status == 4 << 8


@pytest.mark.parametrize("first,last", [(5, 9), (-1, 0), (2**32 - 2, 2**32 - 2), (1, 0)])
def test_an_end_on_nodes_that_the_step_has_not_ends_nothing(first, last):
    job = Job()
    step = job.step(tasks=2, nodes=2)
    job.over(step, first, last)
    assert job.steps.find(step.id) is not None


def test_a_step_gets_signals_from_its_owner_and_operators():
    job = Job()
    step = job.step(tasks=2, nodes=2, srun=caller(1))

    def kill(user: int, **what: int) -> Reply:
        what = {"job_id": job.id, "step_id": step.id} | what
        return job.do(c.KillStep(now_s=job.now_s, user_id=user, **what))

    assert kill(ALICE, signal=10) == Done()
    assert job.effects == (SignalJob(job.id, ("n1", "n2"), 10, step_id=0),)
    assert kill(ROOT) == Done()
    assert job.effects == (CallSruns(job.id, ((caller(1), 0),)), SignalJob(job.id, ("n1", "n2"), 9, step_id=0))
    assert kill(BOB) == Rejected(Refusal.ACCESS_DENIED)
    assert kill(ALICE, step_id=7) == kill(ALICE, job_id=99) == Rejected(Refusal.INVALID_JOB_ID)


def test_the_same_request_sent_twice_makes_one_step():
    job = Job()
    command = c.CreateStep(now_s=1000, request_id="a", user_id=ALICE, job_id=job.id, spec=StepSpec())
    assert job.do(command) == job.do(command) == StepCreated(job.id, 0)
    assert len(job.steps.running) == 1


def test_steps_come_back_from_a_snapshot():
    job = Job()
    job.step(srun=caller(1))
    job.step(tasks=3, nodes=2, srun=caller(2))
    job.ask(srun=caller(3))
    assert snapshot.load(snapshot.dump(job.cluster)) == job.cluster


@pytest.mark.parametrize(
    "tasks,rooms,how,plane,dealt",
    [
        (4, [2, 2], step_tasks.BLOCK, 0, [[0, 1], [2, 3]]),
        (3, [2, 2], step_tasks.BLOCK, 0, [[0, 1], [2]]),
        (3, [2, 2], step_tasks.CYCLIC, 0, [[0, 2], [1]]),
        (4, [8, 6], step_tasks.BLOCK, 0, [[0, 1], [2, 3]]),
        (4, [8, 6], step_tasks.BLOCK | 0x800000, 0, [[0, 1, 2], [3]]),
        (3, [1, 2], step_tasks.BLOCK, 0, [[0], [1, 2]]),
        (4, [3, 1], step_tasks.BLOCK, 0, [[0, 1, 2], [3]]),
        (8, [2, 2], step_tasks.BLOCK, 0, [[0, 1, 2, 3], [4, 5, 6, 7]]),
        (4, [2, 2], step_tasks.PLANE, 1, [[0, 2], [1, 3]]),
        (5, [4, 4], step_tasks.PLANE, 2, [[0, 1, 4], [2, 3]]),
    ],
)
def test_tasks_are_dealt_as_slurm_deals_them(tasks, rooms, how, plane, dealt):
    turn = step_tasks.turn_of(StepSpec(num_tasks=tasks, distribution=how, plane_size=plane), packs=False)
    assert step_tasks.ids(step_tasks.counts(tasks, rooms, turn), step_tasks.way_of(how), plane) == dealt


@settings(max_examples=200, deadline=None)
@given(
    tasks=st.integers(1, 40),
    rooms=st.lists(st.integers(1, 9), min_size=1, max_size=6),
    how=st.integers(1, 4),
    plane=st.integers(0, 5),
)
def test_every_task_has_one_node_and_every_node_a_task(tasks, rooms, how, plane):
    tasks = max(tasks, len(rooms))
    dealt = step_tasks.ids(step_tasks.counts(tasks, rooms, plane + 1), how, plane)
    assert sorted(task for node in dealt for task in node) == list(range(tasks))
    assert all(dealt)
    if sum(rooms) >= tasks:
        assert all(len(node) <= room for node, room in zip(dealt, rooms, strict=True))


@settings(max_examples=60, deadline=None)
@given(st.data())
def test_steps_that_do_not_overlap_never_have_a_core_or_memory_in_common(data):
    job = Job(nodes=3, cpus=4, memory_per_node_mib=400)
    for _ in range(data.draw(st.integers(1, 15))):
        if job.steps.running and data.draw(st.booleans()):
            job.over(data.draw(st.sampled_from(job.steps.running)))
            continue
        nodes = data.draw(st.integers(1, 3))
        job.ask(
            tasks=data.draw(st.integers(nodes, 12)), nodes=nodes, whole_nodes=data.draw(st.booleans()),
            memory_per_node_mib=data.draw(st.sampled_from([None, 100, 250])), first_node=data.draw(st.integers(0, 1)),
        )  # fmt: skip
        for node in ("n1", "n2", "n3"):
            shares = [(step, share) for step in job.steps.running for share in step.shares if share.node == node]
            together = functools.reduce(operator.or_, (share.cores for _, share in shares), 0)
            assert sum(share.cores.bit_count() for _, share in shares) == together.bit_count()
            assert sum(share.held.memory_mib for step, share in shares if step.spec.memory_per_node_mib) <= 400


def test_a_step_that_was_never_launched_ends_when_its_node_does_not_know_it_for_long():
    job = Job()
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
    assert job.over(lost) == Done()


def comes_back(job: Job, after_s: int, jobs: tuple[int, ...] = (), **facts: Any) -> None:
    """n2 registers without any step."""
    now_s, said = job.now_s + after_s, c.NodeFacts(cpus=2, real_memory_mib=1000, **facts)
    job.do(c.RegisterNode(now_s=now_s, name="n2", facts=said, jobs=jobs, since_s=now_s - 10, startup=True))


def test_a_job_whose_step_has_died_in_a_quick_reboot_is_requeued():
    job = Job()
    step = job.step(tasks=2, nodes=2, srun=caller(1))
    comes_back(job, 60, boot_s=job.now_s + 30)
    assert CallSruns(job.id, ((caller(1), step.id),), News.NODE_LOST, "n2") in job.effects
    assert job.job(job.id).restarts == 1


def test_a_job_that_outlives_nodes_goes_on_without_the_one_that_has_rebooted():
    job = Job(kill_on_node_fail=False)
    job.step(tasks=2, nodes=2)
    comes_back(job, 60, boot_s=job.now_s + 30)
    assert (job.job(job.id).restarts, job.job(job.id).node_names) == (0, ("n1",))


@pytest.mark.parametrize(("is_flurm", "knows_job", "restarts"), [(True, False, 1), (True, True, 0), (False, False, 0)])
def test_without_a_boot_only_a_flurmd_that_begins_without_the_job_has_lost_it(is_flurm, knows_job, restarts):
    job = Job()
    job.step(tasks=2, nodes=2)
    comes_back(job, 60, (job.id,) * knows_job, daemon_start_s=job.now_s + 59, is_flurm=is_flurm)
    assert job.job(job.id).restarts == restarts


def test_a_flurmd_is_asked_again_about_a_step_that_may_be_on_its_way():
    job = Job()
    job.step(tasks=2, nodes=2)
    comes_back(job, 3, daemon_start_s=job.now_s + 2, is_flurm=True)
    assert (job.job(job.id).restarts, AskAgain("n2", 10) in job.effects) == (0, True)
    comes_back(job, 13, daemon_start_s=job.now_s + 2, is_flurm=True)
    assert job.job(job.id).restarts == 1


def test_a_step_is_ended_by_its_nodes_when_its_time_is_up():
    job = Job()
    job.step()
    step = job.step(tasks=2, nodes=2, time_limit_min=2)
    job.over(step, first=0, last=0)
    assert due(job.cluster, job.now_s + 119).steps == ()
    job.now_s += 120
    assert due(job.cluster, job.now_s).steps == ((job.id, step.id),)
    assert job.do(c.ExpireSteps(now_s=job.now_s, steps=((job.id, step.id), (job.id, 9), (99, 0)))) == Done()
    told = ExpireStep(job.id, step.id, ("n2",))
    assert job.effects == (told,)
    assert due(job.cluster, job.now_s + 1).steps == ()
    assert told in outstanding(job.cluster)


def test_the_time_limit_of_steps_is_changed_by_owner_and_operators():
    job = Job()
    for _ in range(2):
        job.step()

    def limit(minutes: int | None, user: int = ALICE, **which: int | None) -> Reply:
        which = {"job_id": job.id, "step_id": None} | which
        return job.do(c.UpdateStep(now_s=job.now_s, user_id=user, time_limit_min=minutes, **which))

    assert limit(5, step_id=1) == Done()
    assert [step.spec.time_limit_min for step in job.steps.running] == [None, 5]
    assert limit(3, ROOT) == Done()
    assert [step.spec.time_limit_min for step in job.steps.running] == [3, 3]
    assert limit(3, BOB) == Rejected(Refusal.USER_ID_MISSING)
    assert limit(3, step_id=7) == limit(3, job_id=99) == Rejected(Refusal.INVALID_JOB_ID)


@pytest.mark.parametrize(
    "spec,cpus,memory_mib,tasks_on",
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
def test_on_nodes_with_two_threads_per_core_steps_get_what_slurm_gives_them(spec, cpus, memory_mib, tasks_on):
    """Seen with srun 22.05 and 24.11 in a job that has two such nodes for itself; of the last, with 24.11."""
    spec = {"nodes": 2, "memory_per_cpu_mib": 100, "whole_nodes": not spec.pop("exact", False)} | spec
    step = threaded().step(**spec)
    held = [share.held for share in step.shares]
    assert (sum(each.cpus for each in held), sum(each.memory_mib for each in held)) == (cpus, memory_mib)
    assert [share.tasks for share in step.shares] == tasks_on


@pytest.mark.parametrize(("tasks", "cpus", "cores"), [(2, 2, 0b11), (1, 1, 0b1), (1, 3, 0b11)])
def test_tasks_that_want_a_core_each_share_none(tasks, cpus, cores):
    (share,) = threaded().step(tasks=tasks, cpus=cpus, tasks_per_core=1).shares
    assert (share.cores, share.held.cpus) == (cores, 2 * cores.bit_count())


def threaded() -> Job:
    """A job that has two nodes of two cores with two threads each for itself."""
    job = Job(cpus=4, exclusive=0)
    for node in list(job.cluster.nodes.values()):
        job.cluster = put_node(job.cluster, node.with_(threads_per_core=2))
    (allocation,) = (each for each in [job.job(job.id).allocation] if each is not None)
    shares = tuple(share.with_(cores=0b11) for share in allocation.shares)
    job.cluster = put(job.cluster, job.job(job.id).with_(allocation=allocation.with_(shares=shares)))
    return job


@pytest.mark.parametrize("limit", ["threads_per_core", "tasks_per_core"])
def test_tasks_that_want_cores_for_themselves_are_no_more_than_these(limit):
    assert code(threaded().ask(tasks=5, nodes=2, whole_nodes=True, **{limit: 1})) is Refusal.TOO_MANY_REQUESTED_CPUS


def test_steps_that_run_side_by_side_share_no_core():
    job = threaded()
    for _ in range(2):
        job.step(required_nodes="n1")
    assert code(job.ask(required_nodes="n1")) is Refusal.NODES_BUSY


def test_steps_wait_for_the_prolog_of_their_job_and_are_all_called_then():
    world = World(settings=Settings(prolog_slurmctld=("/prolog",)))
    job_id = world.submit()
    world.schedule()

    def ask(pid: int = 1, **spec: Any) -> Reply:
        return world.do(c.CreateStep(now_s=1000, user_id=ALICE, job_id=job_id, spec=StepSpec(srun=caller(pid), **spec)))

    pids = range(1, 21)
    assert {code(ask(immediate=True)), *(code(ask(pid)) for pid in pids)} == {Refusal.PROLOG_RUNNING}
    (run,) = world.cluster.programs
    world.do(c.ProgramDone(now_s=1001, id=run))
    assert CallSruns(job_id, tuple((caller(pid), None) for pid in pids)) in world.effects
    assert ask() == StepCreated(job_id, 0)


def test_an_srun_hears_that_a_node_of_its_step_has_failed():
    job = Job()
    job.step(srun=caller(1), required_nodes="n1")
    job.step(srun=caller(2), required_nodes="n2")
    job.do(c.UpdateNode(now_s=job.now_s, user_id=ROOT, names="n2", state="down"))
    calls = [effect for effect in job.effects if isinstance(effect, CallSruns)]
    assert calls == [
        CallSruns(job.id, ((caller(2), 1),), News.NODE_LOST, "n2"),
        CallSruns(job.id, ((caller(1), 0), (caller(2), 1))),
    ]


@pytest.mark.parametrize(
    ("distribution", "least", "tasks"), [(0x800002, 1, [4, 1]), (0x800002, 3, [3, 1, 1]), (2, 1, [2, 2, 1])]
)
def test_a_packed_step_takes_no_more_nodes_than_it_needs(distribution, least, tasks):
    step = Job(nodes=3, cpus=4).step(tasks=5, min_nodes=least, max_nodes=3, distribution=distribution, **WHOLE)
    assert [share.tasks for share in step.shares] == tasks


def test_a_failure_on_one_node_counts_for_the_job_that_ends_before_the_others_have_told():
    job = Job()
    step = job.step(nodes=2, tasks=2)
    job.over(step, 0, 0, status=9 << 8)
    job.do(c.BatchEnded(now_s=job.now_s, job_id=job.id, node="n1", exit_status=0))
    job.over(step, 1, 1)
    assert job.job(job.id).derived_exit_status == 9 << 8
