"""A login in a control group, which takes a virtual machine."""

import pytest

from tests.resources import machine
from tests.thorough import thorough_only

EXPECTED = """\
above the job's memory: -9
it is in: flurm-job1/job00001.0.4294967292
it opens: card0
it stays on: 2-3
the step ends with: 0 True
left behind:
"""


@thorough_only
@pytest.mark.skipif(bool(machine.why_not()), reason=str(machine.why_not()))
def test_the_kernel_holds_a_login_to_what_its_job_has():
    said = machine.run("login").splitlines(keepends=True)
    assert "".join(line for line in said if not line.startswith("flurm stepd: ")) == EXPECTED
