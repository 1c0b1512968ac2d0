"""A job_submit.lua behaves under FLURM as recorded under slurmctld 22.05 (see job_submit_scenario.py)."""

import json

import pytest

from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.job_submit_scenario import CONF, LUA, RECORDED, SCRIPT, run_job_submit_scenario
from tests.support.slurm.permissions_scenario import wait_for_controller
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import Sandbox
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


@pytest.mark.keys("JobSubmitPlugins")
def test_job_submit_lua_matches_slurmctld():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with Sandbox() as sandbox:
        sandbox.write(SCRIPT, LUA)
        start_flurm(sandbox, CONF, nodes=("n1",))
        wait_for_controller(sandbox)
        assert run_job_submit_scenario(sandbox) == json.loads(RECORDED.read_text())
