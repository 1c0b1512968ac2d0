"""The tests of the commands pass with and without the warm process.

Each file runs here in the way that it does not run by default (see tests/support/client/launchers.py).
"""

import os
import subprocess
import sys

import pytest

from tests.support.client.launchers import needs_launcher
from tests.thorough import TESTS, thorough_only

pytestmark = [needs_launcher, thorough_only]
FRESH_BY_DEFAULT = (
    "controller/test_cli_errors.py", "controller/test_status.py", "fault_tolerance/test_failure_history.py",
    "fault_tolerance/test_kept_output.py",
)  # fmt: skip
WARM_BY_DEFAULT = (
    "gateway/test_laptop.py", "steps/test_job_commands.py", "steps/test_srun_options.py",
)  # fmt: skip


@pytest.mark.parametrize("file", [*FRESH_BY_DEFAULT, *WARM_BY_DEFAULT])
def test_command_tests_pass_the_other_way_too(file):
    environment = os.environ | {"FLURM_TEST_WARM": "1" if file in FRESH_BY_DEFAULT else "0"}
    argv = [sys.executable, "-m", "pytest", "-q", "-rs", "--tb=short", str(TESTS / "integration" / file)]
    result = subprocess.run(argv, cwd=TESTS.parent, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout
    if " passed" not in result.stdout.splitlines()[-1]:
        pytest.skip(result.stdout.splitlines()[-2])
