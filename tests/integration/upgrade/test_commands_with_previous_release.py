"""Today's commands against a running controller of release 0.5.0."""

import pytest

from tests.support.faults.daemons import Daemons
from tests.support.upgrade.next_release import make_release
from tests.support.upgrade.releases import RELEASE_0_5_0, pythonpath_prefix, unpack_release
from tests.thorough import thorough_only


@thorough_only
@pytest.mark.timeout(600)
def test_commands_administer_and_upgrade_a_controller_of_the_previous_release(tmp_path):
    previous, current = unpack_release(tmp_path / "previous", RELEASE_0_5_0), make_release(tmp_path / "current", "9.0")
    with Daemons(command_prefix=pythonpath_prefix(previous)) as cluster:
        assert cluster.run("nodes", "list").returncode == 0
        assert cluster.run("submit", "--hold", "--name", "held", "true").returncode == 0
        assert "JobName=held" in cluster.run("show", "held").stdout
        assert "0.5.0" in cluster.run("versions").stdout
        assert cluster.run("backup", "create", str(tmp_path / "backup.tar.gz")).returncode == 0
        assert "restart in place" in cluster.run("upgrade", "--dry-run", str(current)).stdout
        upgrade = cluster.run("upgrade", "--cluster", str(current))
        assert upgrade.returncode == 0, upgrade.stderr
        assert cluster.run("nodes", "list").returncode == 0
