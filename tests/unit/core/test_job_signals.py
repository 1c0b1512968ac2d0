"""Tests for signals sent to jobs that are configuring or suspended."""

import signal

import pytest

from flurm.core import commands as c
from flurm.core.effects import Done, SignalJob
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.tables import put_node
from tests.support.core.controller_scripts import (
    PROLOG,
    finish_script,
    start_configuring_job,
    world_with_scripts,
)
from tests.support.core.world import ROOT, World, rejection_code


def test_killing_the_batch_shell_cancels_a_job_that_is_configuring():
    w = world_with_scripts(prolog=PROLOG)
    job_id = start_configuring_job(w)
    w.kill(job_id, batch_only=True)
    assert w.state(job_id) is JobState.CANCELLED


def test_killing_the_batch_shell_cancels_a_suspended_job():
    w = World()
    job_id = w.start()
    w.do(c.SuspendJob(now_s=w.now_s, user_id=ROOT, target=Target(job_id)))
    w.kill(job_id, batch_only=True)
    assert w.state(job_id) is JobState.CANCELLED


def test_sigstop_while_configuring_does_not_mark_job_stopped():
    w = world_with_scripts(prolog=PROLOG)
    job_id = start_configuring_job(w)
    w.kill(job_id, signal=int(signal.SIGSTOP))
    finish_script(w)
    assert not w.job(job_id).suspension.by_signal


@pytest.mark.parametrize("is_flurm", [True, False])
def test_signal_to_suspended_job_needs_retry_only_on_slurmd(is_flurm):
    w = World()
    job_id = w.start()
    w.cluster = put_node(w.cluster, w.node("n1").with_(facts=w.node("n1").facts.with_(is_flurm=is_flurm)))
    w.do(c.SuspendJob(now_s=w.now_s, user_id=ROOT, target=Target(job_id)))
    reply = w.kill(job_id, signal=int(signal.SIGUSR1))
    if is_flurm:
        assert (reply, w.effects) == (Done(), (SignalJob(job_id, ("n1",), int(signal.SIGUSR1)),))
    else:
        assert (rejection_code(reply), w.effects) == (Refusal.TRANSITION_STATE_NO_UPDATE, ())
