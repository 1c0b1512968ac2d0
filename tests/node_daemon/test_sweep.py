"""What the node daemon forgets by itself of jobs that no controller has ended."""

import os
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from actors.node_daemon import step_ends
from actors.node_daemon.around import Around
from actors.node_daemon.jobs import Job, State
from flurm.node import private_dirs
from flurm.node.launcher import Launcher
from flurm.node.spec import BATCH_STEP, StepKey


def swept(spool, reported_s_ago):
    """The jobs that are left of one whose end was reported."""
    key = StepKey(job_id=7, step_id=BATCH_STEP, restart_count=0)
    (spool / key.name).mkdir()
    mark = spool / key.name / step_ends.REPORTED
    mark.touch()
    os.utime(mark, (time.time() - reported_s_ago,) * 2)
    at_start = SimpleNamespace(spool_dir=str(spool), private_dirs=())
    around = Around(Mock(), Mock(), str(spool))
    state = State(Mock(Launcher), around, at_start, Mock(), Mock(), {7: Job(1000, acknowledged={key})})
    step_ends.sweep(state)
    return list(state.jobs)


@pytest.mark.parametrize(("reported_s_ago", "left"), [(60, [7]), (step_ends.FORGET_AFTER_S + 60, [])])
def test_a_job_is_forgotten_long_after_its_end_was_reported(tmp_path, reported_s_ago, left):
    assert swept(tmp_path, reported_s_ago) == left


def test_a_job_keeps_its_own_tmp(tmp_path):
    private_dirs.of_job(tmp_path, 7, os.getuid(), os.getgid(), {"/tmp": str(tmp_path)})
    assert swept(tmp_path, step_ends.FORGET_AFTER_S + 60) == [7]
