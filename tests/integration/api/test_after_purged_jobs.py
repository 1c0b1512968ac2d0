"""Tests of `after=` with jobs that the controller has purged."""

import pytest

import flurm
from tests.support.api.polling import wait_until
from tests.thorough import thorough_only


@thorough_only
def test_job_cannot_run_after_purged_failed_job(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flurm.testing.cluster(toml="min_job_age = 2"):
        failed, array = flurm.submit("exit 4"), flurm.submit("exit $SLURM_ARRAY_TASK_ID", array="0-1")
        with flurm.Executor(after=iter([failed])) as executor:
            wait_until(lambda: not flurm.jobs(state="all"))
            with pytest.raises(flurm.JobFailed):
                executor.submit(abs, -1).result()
        for after in (failed, failed.id, [array.task(0), array]):
            with pytest.raises(flurm.JobFailed, match="is FAILED, so the new job cannot run"):
                flurm.submit("true", after=after)
        assert flurm.submit("true", after=array.task(0)).wait() == 0
