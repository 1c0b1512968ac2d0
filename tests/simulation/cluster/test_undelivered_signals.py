"""Tests of signals for a job whose node daemon is unreachable."""

from signal import SIGUSR1

import pytest

from flurm.controller.agent import node_rpcs
from flurm.controller.messages import ExecuteEffects
from flurm.core import commands as c
from flurm.core.effects import ExpireStep
from tests.support.core.running_job import RunningJob
from tests.support.simulation.regressions_helpers import ResponsiveAgents, start_node_manager

STOP, CONT, KILL = 19, 18, 9


class NodeOutage(ResponsiveAgents):
    """A running job, a node manager, and fake agents whose only node is unreachable."""

    def __init__(self):
        self.job, self.is_unreachable, self.delivered = RunningJob(nodes=1), True, []
        self.start_new_leader()

    def start_new_leader(self):
        """Start a fresh node manager, as a controller does when it becomes the active leader."""
        self.system, self.committed = start_node_manager(self.job.cluster, self), 0

    def start(self, task, attempt, cluster, on_done):
        if task.signal and not self.is_unreachable:
            self.delivered.append(task.signal.signal)
        on_done(node_rpcs.TaskResult(task, attempt, reached=not self.is_unreachable, done=not self.is_unreachable))

    def sleep(self, seconds):
        """Advance virtual time, then apply the proposed updates of undelivered signals."""
        self.system.env.published.cluster = self.job.cluster
        self.system.sleep(seconds)
        proposals = self.system.call("flurm_consensus", "told")
        for command in (proposal.token.command for proposal in proposals[self.committed :]):
            if isinstance(command, c.SetPendingSignals):
                self.job.do(command)
        self.committed, self.system.env.published.cluster = len(proposals), self.job.cluster

    def execute_effects(self, after_s=1):
        """Send the last command's effects to the node manager and advance by `after_s`."""
        self.system.cast("flurm_node_agent", ExecuteEffects(self.job.effects))
        self.sleep(after_s)

    def signal(self, number, after_s=1):
        self.job.kill(self.job.id, signal=number)
        self.execute_effects(after_s)

    def end_outage(self):
        """Make the node reachable, wait for the retries and return the delivered signals."""
        self.is_unreachable = False
        self.sleep(30)
        return self.delivered


@pytest.mark.parametrize("has_failed_over", [False, True])
@pytest.mark.parametrize("signals", [(STOP, CONT), (CONT, STOP, CONT), (STOP, SIGUSR1, CONT)])
def test_signals_are_delivered_once_and_in_order(signals, has_failed_over):
    outage = NodeOutage()
    for number in signals[:-1]:
        outage.signal(number, after_s=10)
    outage.signal(signals[-1], after_s=0.1)
    if has_failed_over:
        outage.start_new_leader()
    assert outage.end_outage() == list(signals)
    assert outage.job.job(outage.job.id).pending_signals == ()


def test_undelivered_signals_are_bounded():
    outage = NodeOutage()
    for number in (STOP, CONT) * 20:
        outage.signal(number)
    assert outage.end_outage() == [STOP, STOP, CONT]


def test_a_cancelled_step_is_killed_by_the_next_controller():
    outage = NodeOutage()
    job = outage.job
    job.do(c.KillStep(now_s=job.now_s, user_id=0, job_id=job.id, step_id=job.step().id, signal=KILL))
    outage.execute_effects()
    outage.start_new_leader()
    assert outage.end_outage() == [KILL]


def test_signal_for_previous_run_is_not_delivered_after_requeue():
    outage = NodeOutage()
    job = outage.job
    outage.signal(SIGUSR1)
    job.requeue(job.id)
    job.finish_epilogs(job.id)
    job.now_s += 10
    assert job.schedule() == [job.id]
    assert (outage.end_outage(), job.job(job.id).pending_signals) == ([], ())
    (stale_task,) = node_rpcs.tasks_for_effect(ExpireStep(job.id, job.step().id, ("n1",)), job.cluster)
    assert not node_rpcs.is_task_needed(stale_task, job.cluster, is_retry=True)


def test_delivered_signal_adds_no_log_entry():
    outage = NodeOutage()
    outage.is_unreachable = False
    outage.signal(SIGUSR1)
    assert (outage.delivered, type(outage.job.log[-1])) == ([SIGUSR1], c.KillJob)
