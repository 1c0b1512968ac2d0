"""A smoke test for the fake `docker compose`, which otherwise only the thorough tests use."""

import subprocess
import sys

from tests.support.deploy import fake_docker


def test_fake_docker_needs_only_standard_library():
    command = [sys.executable, "-IS", "-c", f"import runpy; runpy.run_path({fake_docker.__file__!r})"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
