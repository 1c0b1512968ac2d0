"""The benchmark of a million jobs, with few."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.thorough import thorough_only


@thorough_only
@pytest.mark.parametrize("more", [(), ("--history",)])
def test_jobs_are_submitted_listed_run_and_purged(more, tmp_path):
    words = [sys.executable, "-m", "bench.million", "300", "--directory", str(tmp_path), *more]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    rows = [line.split() for line in done.stdout.splitlines()[1:]]
    assert [row[1] for row in rows] == ["submitted", "listed,", "run", "listed,", "purged"]
    assert all(row[0] == "300" and float(row[-2]) > 0 for row in rows)
