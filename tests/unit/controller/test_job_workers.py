"""Tests of how the job workers start, fail and order their commands."""

from actors.job_manager import JobManager
from actors.jobs.config_proposer import ConfigProposer
from flurm.config import Config
from flurm.controller import messages as m
from flurm.controller.names import CONFIG_PROPOSER, CONSENSUS, JOB_MANAGER
from flurm.controller.published import LeaseCheck, PublishedState
from flurm.controller.worker import Worker
from flurm.core import commands as c
from flurm.otp import Child, GenServer, NoReply, Supervisor, debug
from flurm.otp.runtime.sim import Simulation
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import EMPTY_CLUSTER


class RecordingConsensus(GenServer):
    def handle_cast(self, message, state):
        self.system.env.proposed.append(type(message.token.command))
        return NoReply(state)


class Divider(Worker):
    task = "dividing"

    def handle(self, message, state):
        self.for_each(message, lambda number: self.system.env.proposed.append(6 // number))


def start(*children):
    published = {"cluster": EMPTY_CLUSTER, "applied": PublishedState(EMPTY_CLUSTER, term=2), "is_active_leader": False}
    system = Simulation(make_controller_env(published, config=Config(), proposed=[]))
    system.start(Supervisor(children=(Child(CONSENSUS, RecordingConsensus), *children)))
    system.settle()
    return system


def take_over_with_a_waiting_command():
    system = start(Child(JOB_MANAGER, JobManager), Child(CONFIG_PROPOSER, ConfigProposer))
    debug.suspend(system, CONFIG_PROPOSER)
    system.env.published.is_active_leader = True
    system.cast(CONFIG_PROPOSER, m.BecameActiveLeader())
    system.cast(JOB_MANAGER, m.Request(c.WakeJobs(now_s=1)))
    system.settle()
    return system


def test_new_leader_proposes_its_configuration_before_a_client_command():
    system = take_over_with_a_waiting_command()
    debug.resume(system, CONFIG_PROPOSER)
    system.settle()
    assert system.env.proposed == [c.Configure, c.WakeJobs]


def test_restarted_config_proposer_resumes_the_takeover():
    system = take_over_with_a_waiting_command()
    system.kill(CONFIG_PROPOSER)
    system.settle()
    assert system.env.proposed == [c.Configure, c.WakeJobs]


def test_configuration_that_raises_does_not_block_client_commands(monkeypatch):
    monkeypatch.setattr(ConfigProposer, "_configure", lambda *_: 1 / 0)
    system = take_over_with_a_waiting_command()
    debug.resume(system, CONFIG_PROPOSER)
    system.settle()
    assert system.env.proposed == [c.WakeJobs]


def test_worker_crashes_once_and_then_skips_only_the_failing_item():
    system = start(Child("divider", Divider))
    for _ in range(3):
        system.cast("divider", (0, 2))
        system.settle()
    assert (system.find("divider").epoch, system.env.proposed) == (2, [3, 3, 3])
    assert list(system.env.failures.current_problems()) == ["dividing"]


def test_every_fenced_job_may_be_frozen_without_a_recent_lease_check():
    applied = PublishedState(EMPTY_CLUSTER.with_(leases={1: None, 2: None}), term=2)
    check = LeaseCheck(term=2, checked_s=100, maybe_frozen=frozenset({1}))
    assert check.maybe_frozen_at(applied, 101) == {1}
    assert check.maybe_frozen_at(applied, 102) == check._replace(term=1).maybe_frozen_at(applied, 100) == {1, 2}
