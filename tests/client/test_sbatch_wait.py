"""How `sbatch --wait` ends where the job has no exit code to tell."""

from unittest.mock import Mock

import pytest

from flurm.client.errors import Refused
from flurm.client.sbatch import command as sbatch
from protocol.constants import JobState
from protocol.errno import Errno
from protocol.messages import JobInfo
from tests.api.test_struck_out import Site


@pytest.fixture
def asked(monkeypatch):
    monkeypatch.setattr(sbatch, "_FIRST_POLL_S", 0)
    monkeypatch.setattr(sbatch.federation, "job", job := Mock())
    return job


def test_a_job_that_never_ran_is_no_success(asked):
    asked.return_value = [JobInfo(job_state=JobState.CANCELLED)]
    assert sbatch._wait(7, None) == 1


def test_it_says_so_where_the_job_is_forgotten(asked, capfd):
    asked.side_effect = Refused(Errno.ESLURM_INVALID_JOB_ID)
    assert sbatch._wait(7, None) == 0
    assert "sacct -j 7" in capfd.readouterr().err


def test_an_array_is_no_success_of_which_a_waiting_task_was_cancelled(monkeypatch):
    monkeypatch.setattr(sbatch, "_FIRST_POLL_S", 0)
    site = Site(is_slurm=False)
    site.world.kill(f"{site.id}_2")
    site.finish()
    assert sbatch._wait(site.id, site) == 1


@pytest.mark.parametrize(
    ("last", "status"),
    [
        ([JobInfo(job_id=7, job_state=JobState.COMPLETE)], 4),
        (Refused(Errno.ESLURM_INVALID_JOB_ID), 4),
        ([JobInfo(job_id=each, job_state=JobState.COMPLETE) for each in (7, 8)], 0),
    ],
    ids=["forgotten", "all forgotten", "requeued"],
)
def test_a_task_that_failed_early_counts_unless_it_has_run_again(asked, last, status):
    failed = JobInfo(job_id=8, job_state=JobState.FAILED, exit_code=4 << 8)
    asked.side_effect = [[failed, JobInfo(job_id=7, job_state=JobState.RUNNING)], last]
    assert sbatch._wait(7, None) == status
