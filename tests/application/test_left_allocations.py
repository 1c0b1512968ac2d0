"""Allocations that their srun or salloc could not give back, since no controller was there."""

import socket

import pytest

from actors.net import agent
from flurm.config import Config
from flurm.core import commands as c
from flurm.core.jobs import deadlines
from flurm.core.jobs.allocators import GIVING_BACK_S
from flurm.core.jobs.steps import LOST_AFTER_S
from flurm.core.records.steps import StepSpec
from flurm.net import rpc
from tests.core.world import ALICE, World
from tests.sim.test_found import Noting, watching
from tests.surroundings import surroundings

SRUN, SALLOC = "srun -n1 work", "salloc srun -n1 work"
THERE, GONE, SILENT = rpc.NoAnswer(), rpc.NobodyListens(), rpc.Unreachable()


class Allocated(World):
    """With a job that this command line has asked for, and a step of SRUN in it."""

    def __init__(self, line):
        super().__init__()
        self.id = self.start(response_host="10.0.0.9", notice_port=4002, submit_line=line, time_limit_min=60)
        self.do(c.CreateStep(now_s=self.now_s, user_id=ALICE, job_id=self.id, spec=StepSpec(submit_line=SRUN)))

    def step_ends(self, status=0):
        self.do(c.StepEnded(now_s=self.now_s, job_id=self.id, step_id=0, exit_status=status))

    def roll_call(self, came, kind=agent.Kind.ROLL_CALL, attempt=0, by="c1"):
        """Whether it is done."""
        sent, env = [], surroundings(config=Config(controller_name=by))
        course = agent.Course(agent.Task(kind, "", self.id), attempt, self.cluster, env, sent.append)
        assert course.go_on().address == ("10.0.0.9", 4002)
        assert course.go_on(came) is None
        for command in sent[0].commands:
            self.do(command)
        return sent[0].done

    def after(self, seconds):
        self.now_s += seconds
        for command in deadlines.due(self.cluster, self.now_s).commands(self.now_s):
            self.do(command)
        return self.state(self.id).name


@pytest.mark.parametrize(("status", "end"), [(0, "COMPLETED"), (3 << 8, "FAILED")])
def test_the_job_of_an_srun_ends_as_its_step_has(status, end):
    world = Allocated(SRUN)
    world.step_ends(status)
    assert (world.after(GIVING_BACK_S - 1), world.after(1)) == ("RUNNING", end)
    assert world.job(world.id).exit_status == status


def test_an_srun_that_is_there_keeps_its_job_and_one_that_has_left_its_result():
    world = Allocated(SRUN)
    world.roll_call(THERE)
    world.step_ends()
    assert world.after(600) == "RUNNING"
    world.roll_call(GONE, agent.Kind.ROLL_CALL_AFTER_GAP)
    assert world.after(0) == "COMPLETED"


def test_no_time_limit_takes_the_result():
    world = Allocated(SRUN)
    world.roll_call(THERE)
    world.step_ends()
    assert world.after(3600) == "COMPLETED"


def test_a_step_that_was_lost_is_no_success():
    world = Allocated(SRUN)
    world.now_s += LOST_AFTER_S + 1
    world.register("n1")
    assert (world.cluster.steps[world.id].running, world.after(GIVING_BACK_S)) == ((), "RUNNING")


@pytest.mark.parametrize(
    ("before", "afterwards", "state"),
    [
        ((THERE,), GONE, "CANCELLED"),
        ((THERE,), THERE, "RUNNING"),
        ((THERE,), SILENT, "RUNNING"),  # stopped, or cut off
        ((GONE,), GONE, "RUNNING"),  # behind a firewall
        ((THERE, GONE), GONE, "RUNNING"),  # killed long ago
    ],
)
def test_the_job_of_a_salloc_ends_only_where_that_has_left_in_the_gap(before, afterwards, state):
    world = Allocated(SALLOC)
    world.step_ends()
    for came in before:
        world.roll_call(came)
    assert world.roll_call(afterwards, agent.Kind.ROLL_CALL_AFTER_GAP)
    assert world.after(600) == state


@pytest.mark.parametrize(("name", "host"), [("c2", "here"), ("c1", "elsewhere")])
def test_a_controller_that_he_has_never_answered_learns_nothing_from_a_refusal(name, host, monkeypatch):
    world = Allocated(SALLOC)
    world.step_ends()
    monkeypatch.setattr(socket, "gethostname", lambda: "here")
    world.roll_call(THERE)
    monkeypatch.setattr(socket, "gethostname", lambda: host)
    for _ in range(2):
        assert world.roll_call(GONE, agent.Kind.ROLL_CALL_AFTER_GAP, by=name)
    assert world.after(600) == "RUNNING"


@pytest.mark.parametrize(("is_over", "attempt", "state"), [(True, 12, "CANCELLED"), (False, 14, "RUNNING")])
def test_its_steps_have_their_time_to_tell(is_over, attempt, state):
    world = Allocated(SALLOC)
    world.roll_call(THERE)
    assert not world.roll_call(GONE, agent.Kind.ROLL_CALL_AFTER_GAP)
    world.roll_call(GONE)
    if is_over:
        world.step_ends()
    assert world.roll_call(GONE, agent.Kind.ROLL_CALL_AFTER_GAP, attempt)
    assert world.after(0) == state


def test_a_controller_that_takes_charge_calls_the_roll_and_goes_on_with_those_who_answer():
    world, agents = Allocated(SALLOC), Noting()
    world.roll_call(THERE)
    watching(world.cluster, agents).sleep(15)
    assert [agents.kinds.count(kind) for kind in (agent.Kind.ROLL_CALL_AFTER_GAP, agent.Kind.ROLL_CALL)] == [1, 2]


class Unanswered(Noting):
    """Agents who get no answer from a salloc."""

    def start(self, task, attempt, cluster, tell):
        if not task.node:
            self.kinds.append(task.kind)
            course = agent.Course(task, attempt, cluster, surroundings(config=Config()), tell)
            course.go_on()
            course.go_on(SILENT)


def test_a_salloc_that_is_stopped_is_seldom_asked():
    world, agents = Allocated(SALLOC), Unanswered()
    world.roll_call(THERE)
    watching(world.cluster, agents).sleep(900)
    assert agents.kinds.count(agent.Kind.ROLL_CALL) == 3


class TimingOut:
    """Agents who wait for a salloc longer than from one heartbeat to the next."""

    def __init__(self):
        self.waiting, self.sent = [], []

    def start(self, task, attempt, cluster, tell):
        if task.kind is agent.Kind.LOOK_FOR_SUBMITTER:
            env = surroundings(config=Config(inactive_limit=30))
            self.waiting.append(agent.Course(task, attempt, cluster, env, lambda it: (self.sent.append(it), tell(it))))
            self.waiting[-1].go_on()


def test_inactive_limit_ends_the_job_of_a_salloc_whose_silence_takes_its_time():
    world, agents = Allocated(SALLOC), TimingOut()
    world.step_ends()
    system = watching(world.cluster, agents, inactive_limit=30)
    for _ in range(6):
        system.sleep(20)
        agents.waiting.pop().go_on(SILENT)
    assert [type(command) for each in agents.sent for command in each.commands] == [c.SubmitterGone]


def test_a_port_that_refuses_is_told_from_silence():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(rpc.NobodyListens):
            rpc.send(closed.getsockname(), b"")
