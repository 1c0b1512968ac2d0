"""Configuration files that were changed on only one follower."""

import pytest

from flurm.controller.ha.config_sync import ConfigSync
from flurm.core.effects import Done
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@thorough_only
@pytest.mark.parametrize("line", ["kill_wait = 7", 'kill_wait = "soon"'], ids=["another value", "a mistake"])
def test_follower_drift_is_reported_after_no_op_reconfigure(tmp_path, line):
    with ThreeControllers(tmp_path, raft_election_timeout=[1000, 2000], raft_heartbeat_interval=100) as three:
        path, env = three.controllers["c2"].config_path, three.controllers["c2"].system.env
        configurations, original = ConfigSync(three.controllers["c1"].system.env), path.read_text()
        path.write_text(f"{original}{line}\n")
        assert isinstance(env.control.reconfigure(), Done)
        wait_until(lambda: configurations.compare_members(NAMES) == {"c1": "same", "c2": "DIFFERS", "c3": "same"})
        path.write_text(original)
        assert isinstance(env.control.reconfigure(), Done)
        wait_until(lambda: configurations.compare_members(NAMES) == dict.fromkeys(NAMES, "same"))
