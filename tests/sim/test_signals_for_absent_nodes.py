"""Signals for a job whose node daemon is away."""

from signal import SIGUSR1

import pytest

from actors.messages import Carry
from actors.net import agent
from flurm.core import commands as c
from flurm.core.effects import ExpireStep
from tests.core.test_steps import Job
from tests.sim.test_found import Answering, watching

STOP, CONT, KILL = 19, 18, 9


class Outage(Answering):
    """A job, a node manager, and agents whose only node is away."""

    def __init__(self):
        self.job, self.is_away, self.arrived = Job(nodes=1), True, []
        self.take_charge()

    def take_charge(self):
        self.system, self.committed = watching(self.job.cluster, self), 0

    def start(self, task, attempt, cluster, tell):
        if task.signal and not self.is_away:
            self.arrived.append(task.signal.signal)
        tell(agent.Sent(task, attempt, reached=not self.is_away, done=not self.is_away))

    def sleep(self, seconds):
        self.system.env.published.cluster = self.job.cluster
        self.system.sleep(seconds)
        told = self.system.call("flurm_consensus", "told")
        for command in (each.token.command for each in told[self.committed :]):
            if isinstance(command, c.OweSignals):
                self.job.do(command)
        self.committed, self.system.env.published.cluster = len(told), self.job.cluster

    def carry(self, after_s=1):
        self.system.cast("flurm_node_manager", Carry(self.job.effects))
        self.sleep(after_s)

    def signal(self, number, after_s=1):
        self.job.kill(self.job.id, signal=number)
        self.carry(after_s)

    def is_over(self):
        self.is_away = False
        self.sleep(30)
        return self.arrived


@pytest.mark.parametrize("has_failed_over", [False, True])
@pytest.mark.parametrize("signals", [(STOP, CONT), (CONT, STOP, CONT), (STOP, SIGUSR1, CONT)])
def test_they_arrive_once_and_in_their_order(signals, has_failed_over):
    outage = Outage()
    for number in signals[:-1]:
        outage.signal(number, after_s=10)
    outage.signal(signals[-1], after_s=0.1)
    if has_failed_over:
        outage.take_charge()
    assert outage.is_over() == list(signals)
    assert outage.job.job(outage.job.id).owed_signals == ()


def test_no_number_of_them_fills_the_state():
    outage = Outage()
    for number in (STOP, CONT) * 20:
        outage.signal(number)
    assert outage.is_over() == [STOP, STOP, CONT]


def test_a_cancelled_step_is_killed_by_the_next_controller():
    outage = Outage()
    job = outage.job
    job.do(c.KillStep(now_s=job.now_s, user_id=0, job_id=job.id, step_id=job.step().id, signal=KILL))
    outage.carry()
    outage.take_charge()
    assert outage.is_over() == [KILL]


def test_nothing_that_was_meant_for_one_run_hits_the_next():
    outage = Outage()
    job = outage.job
    outage.signal(SIGUSR1)
    job.requeue(job.id)
    job.clean(job.id)
    job.now_s += 10
    assert job.schedule() == [job.id]
    assert (outage.is_over(), job.job(job.id).owed_signals) == ([], ())
    (late,) = agent.tasks_of(ExpireStep(job.id, job.step().id, ("n1",)), job.cluster)
    assert not agent.is_wanted(late, job.cluster, again=True)


def test_a_signal_that_arrives_costs_no_entry():
    outage = Outage()
    outage.is_away = False
    outage.signal(SIGUSR1)
    assert (outage.arrived, type(outage.job.log[-1])) == ([SIGUSR1], c.KillJob)
