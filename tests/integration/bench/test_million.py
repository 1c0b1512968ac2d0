"""The million-job benchmark, run with a small number of jobs."""

import subprocess
import sys

import pytest

from tests.thorough import thorough_only


@thorough_only
@pytest.mark.parametrize("extra_args", [(), ("--history",)])
def test_jobs_are_submitted_listed_run_and_purged(extra_args, tmp_path):
    args = [sys.executable, "-m", "bench.million", "300", "--directory", str(tmp_path), *extra_args]
    result = subprocess.run(args, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    rows = [line.split() for line in result.stdout.splitlines()[1:]]
    assert [row[1] for row in rows] == ["submitted", "listed,", "run", "listed,", "purged"]
    assert all(row[0] == "300" and float(row[-2]) > 0 for row in rows)
