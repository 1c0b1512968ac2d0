"""How `sbatch --wait` ends where the job has no exit code to tell."""

from unittest.mock import Mock

import pytest

from flurm.client.errors import Refused
from flurm.client.sbatch import command as sbatch
from protocol.constants import JobState
from protocol.errno import Errno
from protocol.messages import JobInfo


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
