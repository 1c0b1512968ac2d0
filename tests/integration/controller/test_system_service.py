"""Administrator commands against a controller that runs as another user and sees a different file system."""

import os
import pwd
import signal
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from flurm.cli.daemons import serving
from flurm.cli.group import group
from flurm.console.backups import Backups
from flurm.storage import backup
from tests.support.controller.in_process import running_controller, write_config


def flurm(*args):
    return CliRunner().invoke(group, list(map(str, args)), env={"FLURM_CONF": None})


def test_backup_reaches_directory_that_controller_cannot_see(tmp_path, monkeypatch):
    admin_dir, controller_dir = tmp_path / "ours", tmp_path / "its"
    admin_dir.mkdir()
    controller_dir.mkdir()
    create, writes_to = Backups.create, Backups.writes_to

    def as_controller_sees(path):
        return path.replace(str(admin_dir), str(controller_dir))

    monkeypatch.setattr(Backups, "create", lambda self, file: create(self, as_controller_sees(file)))
    monkeypatch.setattr(
        Backups, "writes_to", lambda self, directory, **rest: writes_to(self, as_controller_sees(directory), **rest)
    )
    with running_controller(tmp_path) as controller:
        result = flurm("backup", "create", "--config", controller.config_path, admin_dir / "b.tar.gz")
    assert f"{admin_dir}/b.tar.gz: written\n" in result.output
    assert backup.check(admin_dir / "b.tar.gz").cluster == "test"
    assert (admin_dir / "b.tar.gz").stat().st_mode & 0o777 == 0o600
    assert [*controller_dir.iterdir(), *(tmp_path / "state").glob("*.gz")] == []


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("command", ["start", "foreground"])
def test_root_cannot_start_controller_on_slurm_user_state(command, tmp_path):
    (tmp_path / "state/raft").mkdir(parents=True)
    os.chown(tmp_path / "state/raft", pwd.getpwnam("nobody").pw_uid, -1)
    result = flurm(command, "--config", write_config(tmp_path, slurm_user="nobody"))
    assert (result.exit_code, "start the controller as nobody" in result.output) == (1, True)
    assert [path.name for path in (tmp_path / "state").rglob("*")] == ["raft"] and not (tmp_path / "log").exists()


def test_sighup_during_startup_is_handled_afterwards(monkeypatch):
    actions, events, sighups = {}, [], []
    monkeypatch.setattr(serving, "install_signal_handlers", actions.update)

    def start():
        sighups.append(thread.submit(actions[signal.SIGHUP]))
        events.append("started")

    with ThreadPoolExecutor(1) as thread:
        application = SimpleNamespace(start=start, reconfigure=lambda: events.append("reconfigured"), is_stopping=False)
        serving.start_controller(application, None)
    assert (events, sighups[0].exception()) == (["started", "reconfigured"], None)
