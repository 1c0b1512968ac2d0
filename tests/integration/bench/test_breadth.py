"""Every operation of the breadth benchmark works. This does not check performance."""

import subprocess
import sys

import pytest

from bench.breadth.__main__ import CASES
from tests.support.hosts.laptop import needs_firewall
from tests.support.hosts.network import needs_hosts
from tests.support.transcripts import ROOT
from tests.thorough import thorough_only


@needs_hosts
@needs_firewall
@thorough_only
@pytest.mark.timeout(1800)
def test_every_operation_and_target_is_measured():
    command = [sys.executable, "-m", "bench.breadth", "--scale", "0.002"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert f" of {len(CASES)} operations grow" in result.stdout, result.stdout + result.stderr[-2000:]
    assert "squeue, 132 jobs" in result.stdout, result.stderr[-2000:]
