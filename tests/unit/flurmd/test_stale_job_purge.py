"""Tests that flurmd purges finished jobs that no controller has terminated."""

import os
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flurm.node import private_dirs
from flurm.node.daemon import step_completion
from flurm.node.daemon.job_state import NodeJob, State
from flurm.node.daemon.prolog_epilog import PrologEpilogRunner
from flurm.node.launcher import Launcher
from flurm.slurm.launch.spec import BATCH_STEP, StepKey


def jobs_after_sweep(spool, reported_s_ago):
    """Sweep a state with one job whose end was reported, and return the remaining job ids."""
    key = StepKey(job_id=7, step_id=BATCH_STEP, restart_count=0)
    (spool / key.name).mkdir()
    marker = spool / key.name / step_completion.REPORTED
    marker.touch()
    os.utime(marker, (time.time() - reported_s_ago,) * 2)
    settings = SimpleNamespace(spool_dir=str(spool), private_dirs=())
    runner = PrologEpilogRunner(Mock(), Mock(), str(spool))
    state = State(Mock(Launcher), runner, settings, Mock(), Mock(), {7: NodeJob(1000, acknowledged={key})})
    step_completion.sweep(state)
    return list(state.jobs)


@pytest.mark.parametrize(("reported_s_ago", "remaining"), [(60, [7]), (step_completion.PURGE_AFTER_S + 60, [])])
def test_job_is_purged_long_after_completion_was_reported(tmp_path, reported_s_ago, remaining):
    assert jobs_after_sweep(tmp_path, reported_s_ago) == remaining


def test_job_with_private_tmp_is_not_purged(tmp_path):
    private_dirs.ensure_for_job(tmp_path, 7, os.getuid(), os.getgid(), {"/tmp": str(tmp_path)})
    assert jobs_after_sweep(tmp_path, step_completion.PURGE_AFTER_S + 60) == [7]
