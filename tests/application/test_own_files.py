"""Files that were changed on one controller alone, which does not lead."""

import pytest

from actors.net.configurations import Configurations
from flurm.core.effects import Done
from tests.application.controllers import until
from tests.application.three import NAMES, Three
from tests.thorough import thorough_only


@thorough_only
@pytest.mark.parametrize("line", ["kill_wait = 7", 'kill_wait = "soon"'], ids=["another value", "a mistake"])
def test_they_are_shown_to_differ_after_a_reconfigure_that_has_changed_nothing(tmp_path, line):
    with Three(tmp_path, raft_election_timeout=[1000, 2000], raft_heartbeat_interval=100) as three:
        path, env = three.controllers["c2"].config_path, three.controllers["c2"].system.env
        shown, before = Configurations(three.controllers["c1"].system.env), path.read_text()
        path.write_text(f"{before}{line}\n")
        assert isinstance(env.control.reconfigure(), Done)
        until(lambda: shown.of(NAMES) == {"c1": "same", "c2": "DIFFERS", "c3": "same"})
        path.write_text(before)
        assert isinstance(env.control.reconfigure(), Done)
        until(lambda: shown.of(NAMES) == dict.fromkeys(NAMES, "same"))
