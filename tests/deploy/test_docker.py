"""The stand-in for `docker compose`, on which only thorough tests depend."""

import subprocess
import sys

from tests.deploy import docker


def test_it_loads_with_the_standard_library_alone():
    command = [sys.executable, "-IS", "-c", f"import runpy; runpy.run_path({docker.__file__!r})"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
