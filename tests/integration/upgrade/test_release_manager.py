"""The outcomes of a change of release, in a controller that runs in the test's process."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flurm.app.controller_upgrades import ControllerUpgrades
from flurm.cli.daemons.daemon import PidFile
from flurm.console.fleet import Fleet, ReleaseRequest
from flurm.console.releases import Releases
from flurm.otp.release import build_release
from flurm.otp.upgrade import UpgradeError
from flurm.upgrade import manager
from flurm.upgrade.requests import NODE_RETRY
from flurm.watchdog.policy import StallRule
from tests.support.controller.in_process import running_controller


@pytest.fixture
def system(tmp_path, monkeypatch):
    monkeypatch.setattr(manager, "HEALTHY_CHECKS", 1)
    with running_controller(tmp_path) as controller:
        yield controller.system


@pytest.fixture
def plugin(tmp_path):
    (package := tmp_path / "release/site_extras").mkdir(parents=True)
    (package / "__init__.py").touch()
    build_release(package.parent, "extras", "9.0", [package.name])
    yield str(package.parent)
    sys.modules.pop(package.name, None)


def test_repeated_upgrade_completes_after_the_embedded_node_failed(system, plugin):
    releases, upgrades = Releases(system), system.env.releases
    upgrades.node = SimpleNamespace(change_release=Mock(side_effect=[TimeoutError(), "upgraded"]))
    with pytest.raises(UpgradeError, match="Repeat the upgrade"):
        releases.upgrade(plugin)
    assert Fleet(system).start(system.env.config.member_name, "check", plugin).endswith(NODE_RETRY)
    assert releases.upgrade(plugin).endswith("embedded node: upgraded")
    assert not upgrades.is_unconfirmed


def test_restart_after_a_plugin_upgrade_falls_back_to_the_flurm_release(system, plugin):
    before = system.env.releases._running()
    Releases(system).upgrade(plugin)
    assert system.env.releases._running() == before


def test_caller_that_does_not_poll_gets_the_final_result_or_an_error(system, plugin, monkeypatch):
    monkeypatch.setattr(manager, "REPLY_TIMEOUT_S", 0)
    assert (
        Fleet(system)
        .ask(system.env.config.member_name, ReleaseRequest("upgrade", plugin))
        .said.startswith("release 9.0 is running")
    )
    with pytest.raises(UpgradeError, match="this change needs a restart in place"):
        Releases(system).rollback(restart=True)


@pytest.mark.parametrize("affects_health", [False, True])
def test_only_stuck_actors_that_affect_health_fail_an_upgrade(affects_health):
    stall = SimpleNamespace(sample=SimpleNamespace(rule=StallRule(stuck_s=1, affects_health=affects_health)))
    env = Mock(watchdog=Mock(stuck=[stall]), published=Mock(health={"ready": True, "stuck": {"actor": "no progress"}}))
    assert ControllerUpgrades._is_ready(Mock(_system=Mock(env=env))) != affects_health


def test_restarted_daemon_survives_a_read_lock_on_a_pid_file_that_it_cannot_replace(tmp_path, monkeypatch):
    (path := tmp_path / "pid").write_text("1\n")
    source = "import fcntl, sys; fcntl.lockf(file := open('pid'), fcntl.LOCK_SH); print(flush=True); sys.stdin.read()"
    pid_file, warnings = PidFile(path), []
    with (
        subprocess.Popen(
            [sys.executable, "-c", source], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as reader,
        monkeypatch.context() as patch,
    ):
        reader.stdout.readline()
        patch.setattr(Path, "unlink", Mock(side_effect=PermissionError))
        pid_file.reacquire(warnings.append)
    assert (int(path.read_text()), len(warnings)) == (os.getpid(), 1)
    pid_file.remove()
