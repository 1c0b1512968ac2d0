"""The soak test, run for a few seconds."""

import re
import subprocess
import sys

import pytest

from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import thorough_only


@thorough_only
@pytest.mark.slurm
@pytest.mark.skipif(skip_reason("22.05") is not None, reason=str(skip_reason("22.05")))
def test_clients_run_without_failures_and_every_daemon_is_reported():
    args = [sys.executable, "-m", "bench.soak", "--minutes", "0.25"]
    result = subprocess.run(args, capture_output=True, text=True, check=False)
    assert re.match(r"[1-9]\d* jobs, [1-9]\d* steps, 0 client failures", result.stdout), result.stderr
    assert re.findall(r"^threads +(\w+)", result.stdout, re.M) == ["c1", "c2", "c3", "n1", "n2"]
