"""The exit status of `sbatch --wait` when the job has no exit code."""

from unittest.mock import Mock

import pytest

from flurm.client.errors import RpcError
from flurm.client.sbatch import command as sbatch
from protocol.constants import JobState
from protocol.errno import Errno
from protocol.messages import JobInfo
from tests.support.api.cancelled_array_tasks_helpers import FakeController


@pytest.fixture
def fetch_job(monkeypatch):
    monkeypatch.setattr(sbatch, "_FIRST_POLL_S", 0)
    monkeypatch.setattr(sbatch.federation, "fetch_federated_job", job := Mock())
    return job


def test_job_cancelled_before_start_is_a_failure(fetch_job):
    fetch_job.return_value = [JobInfo(job_state=JobState.CANCELLED)]
    assert sbatch._wait_for_job(7, None) == 1


def test_purged_job_prints_sacct_hint(fetch_job, capfd):
    fetch_job.side_effect = RpcError(Errno.ESLURM_INVALID_JOB_ID)
    assert sbatch._wait_for_job(7, None) == 0
    assert "sacct -j 7" in capfd.readouterr().err


def test_array_with_cancelled_pending_task_is_a_failure(monkeypatch):
    monkeypatch.setattr(sbatch, "_FIRST_POLL_S", 0)
    site = FakeController(is_slurm=False)
    site.world.kill(f"{site.id}_2")
    site.finish()
    assert sbatch._wait_for_job(site.id, site) == 1


@pytest.mark.parametrize(
    ("last", "status"),
    [
        ([JobInfo(job_id=7, job_state=JobState.COMPLETE)], 4),
        (RpcError(Errno.ESLURM_INVALID_JOB_ID), 4),
        ([JobInfo(job_id=each, job_state=JobState.COMPLETE) for each in (7, 8)], 0),
    ],
    ids=["forgotten", "all forgotten", "requeued"],
)
def test_early_task_failure_counts_unless_task_was_rerun(fetch_job, last, status):
    failed = JobInfo(job_id=8, job_state=JobState.FAILED, exit_code=4 << 8)
    fetch_job.side_effect = [[failed, JobInfo(job_id=7, job_state=JobState.RUNNING)], last]
    assert sbatch._wait_for_job(7, None) == status
