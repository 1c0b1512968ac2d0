"""Allocations that srun or salloc could not release because no controller was available."""

import socket

import pytest

from flurm.config import Config
from flurm.controller.agent import node_rpcs
from flurm.core import commands as c
from flurm.core.jobs import timers
from flurm.core.jobs.interactive import RELEASE_GRACE_S
from flurm.core.records.steps import StepSpec
from flurm.core.steps.lifecycle import LOST_AFTER_S
from flurm.net import rpc
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import ALICE, World
from tests.support.simulation.regressions_helpers import RecordingAgents, start_node_manager

SRUN, SALLOC = "srun -n1 work", "salloc srun -n1 work"
ALIVE, GONE, SILENT = rpc.NoResponseError(), rpc.PortClosedError(), rpc.UnreachableError()


class AllocationWorld(World):
    """A cluster with one allocation, requested by the given command line, that runs one srun step."""

    def __init__(self, submit_line):
        super().__init__()
        self.id = self.start(response_host="10.0.0.9", notice_port=4002, submit_line=submit_line, time_limit_min=60)
        self.do(c.CreateStep(now_s=self.now_s, user_id=ALICE, job_id=self.id, spec=StepSpec(submit_line=SRUN)))

    def end_step(self, status=0):
        self.do(c.StepEnded(now_s=self.now_s, job_id=self.id, step_id=0, exit_status=status))

    def ping_client(self, outcome, kind=node_rpcs.TaskKind.PING_CLIENT, attempt=0, controller="c1"):
        """Simulate a ping of srun or salloc, apply the resulting commands, and return whether the task is done."""
        sent, env = [], make_controller_env(config=Config(controller_name=controller))
        exchange = node_rpcs.TaskRun(node_rpcs.AgentTask(kind, "", self.id), attempt, self.cluster, env, sent.append)
        assert exchange.advance().address == ("10.0.0.9", 4002)
        assert exchange.advance(outcome) is None
        for command in sent[0].commands:
            self.do(command)
        return sent[0].done

    def state_after(self, seconds):
        """Advance the clock, apply the commands that are due, and return the name of the job's state."""
        self.now_s += seconds
        for command in timers.find_due_work(self.cluster, self.now_s).commands(self.now_s):
            self.do(command)
        return self.state(self.id).name


@pytest.mark.parametrize(("status", "final_state"), [(0, "COMPLETED"), (3 << 8, "FAILED")])
def test_unreleased_srun_job_ends_with_status_of_its_step(status, final_state):
    world = AllocationWorld(SRUN)
    world.end_step(status)
    assert (world.state_after(RELEASE_GRACE_S - 1), world.state_after(1)) == ("RUNNING", final_state)
    assert world.job(world.id).exit_status == status


def test_live_srun_keeps_job_and_exited_srun_keeps_step_result():
    world = AllocationWorld(SRUN)
    world.ping_client(ALIVE)
    world.end_step()
    assert world.state_after(600) == "RUNNING"
    world.ping_client(GONE, node_rpcs.TaskKind.PING_CLIENT_AFTER_OUTAGE)
    assert world.state_after(0) == "COMPLETED"


def test_time_limit_does_not_override_step_result():
    world = AllocationWorld(SRUN)
    world.ping_client(ALIVE)
    world.end_step()
    assert world.state_after(3600) == "COMPLETED"


def test_lost_step_does_not_complete_job():
    world = AllocationWorld(SRUN)
    world.now_s += LOST_AFTER_S + 1
    world.register("n1")
    assert (world.cluster.steps[world.id].running, world.state_after(RELEASE_GRACE_S)) == ((), "RUNNING")


@pytest.mark.parametrize(
    ("before", "afterwards", "state"),
    [
        ((ALIVE,), GONE, "CANCELLED"),
        ((ALIVE,), ALIVE, "RUNNING"),
        ((ALIVE,), SILENT, "RUNNING"),  # stopped or unreachable
        ((GONE,), GONE, "RUNNING"),  # behind a firewall
        ((ALIVE, GONE), GONE, "RUNNING"),  # killed long ago
    ],
)
def test_salloc_job_is_cancelled_only_if_salloc_exited_during_outage(before, afterwards, state):
    world = AllocationWorld(SALLOC)
    world.end_step()
    for outcome in before:
        world.ping_client(outcome)
    assert world.ping_client(afterwards, node_rpcs.TaskKind.PING_CLIENT_AFTER_OUTAGE)
    assert world.state_after(600) == state


@pytest.mark.parametrize(("name", "host"), [("c2", "here"), ("c1", "elsewhere")])
def test_refusal_is_ignored_by_controller_that_never_reached_client(name, host, monkeypatch):
    world = AllocationWorld(SALLOC)
    world.end_step()
    monkeypatch.setattr(socket, "gethostname", lambda: "here")
    world.ping_client(ALIVE)
    monkeypatch.setattr(socket, "gethostname", lambda: host)
    for _ in range(2):
        assert world.ping_client(GONE, node_rpcs.TaskKind.PING_CLIENT_AFTER_OUTAGE, controller=name)
    assert world.state_after(600) == "RUNNING"


@pytest.mark.parametrize(("step_ended", "attempt", "state"), [(True, 12, "CANCELLED"), (False, 14, "RUNNING")])
def test_cancellation_waits_for_steps_to_report(step_ended, attempt, state):
    world = AllocationWorld(SALLOC)
    world.ping_client(ALIVE)
    assert not world.ping_client(GONE, node_rpcs.TaskKind.PING_CLIENT_AFTER_OUTAGE)
    world.ping_client(GONE)
    if step_ended:
        world.end_step()
    assert world.ping_client(GONE, node_rpcs.TaskKind.PING_CLIENT_AFTER_OUTAGE, attempt)
    assert world.state_after(0) == state


def test_new_leader_pings_clients_and_keeps_pinging_live_ones():
    world, agents = AllocationWorld(SALLOC), RecordingAgents()
    world.ping_client(ALIVE)
    start_node_manager(world.cluster, agents).sleep(15)
    assert [
        agents.kinds.count(kind)
        for kind in (node_rpcs.TaskKind.PING_CLIENT_AFTER_OUTAGE, node_rpcs.TaskKind.PING_CLIENT)
    ] == [1, 2]


class UnansweredAgents(RecordingAgents):
    """Fake agents whose pings of salloc get no response."""

    def start(self, task, attempt, cluster, on_done):
        if not task.node:
            self.kinds.append(task.kind)
            exchange = node_rpcs.TaskRun(task, attempt, cluster, make_controller_env(config=Config()), on_done)
            exchange.advance()
            exchange.advance(SILENT)


def test_stopped_salloc_is_pinged_rarely():
    world, agents = AllocationWorld(SALLOC), UnansweredAgents()
    world.ping_client(ALIVE)
    start_node_manager(world.cluster, agents).sleep(900)
    assert agents.kinds.count(node_rpcs.TaskKind.PING_CLIENT) == 3


class SlowTimeoutAgents:
    """Fake agents whose pings of salloc take longer than a heartbeat interval to time out."""

    def __init__(self):
        self.waiting, self.sent = [], []

    def start(self, task, attempt, cluster, on_done):
        if task.kind is node_rpcs.TaskKind.CHECK_INACTIVE:
            env = make_controller_env(config=Config(inactive_limit=30))
            self.waiting.append(
                node_rpcs.TaskRun(
                    task, attempt, cluster, env, lambda result: (self.sent.append(result), on_done(result))
                )
            )
            self.waiting[-1].advance()


def test_inactive_limit_ends_salloc_job_even_if_pings_time_out_slowly():
    world, agents = AllocationWorld(SALLOC), SlowTimeoutAgents()
    world.end_step()
    system = start_node_manager(world.cluster, agents, inactive_limit=30)
    for _ in range(6):
        system.sleep(20)
        agents.waiting.pop().advance(SILENT)
    assert [type(command) for result in agents.sent for command in result.commands] == [c.SubmitterGone]


def test_refused_connection_is_distinguished_from_timeout():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(rpc.PortClosedError):
            rpc.send(closed.getsockname(), b"")
