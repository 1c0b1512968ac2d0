"""An administrator's commands beside a controller that is another user, and sees other files than he does."""

import os
import pwd
import signal
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from flurm.cli.daemons import serving
from flurm.cli.main import group
from flurm.console.backups import Backups
from flurm.storage import backup
from tests.application.controllers import running, write_config


def flurm(*words):
    return CliRunner().invoke(group, list(map(str, words)), env={"FLURM_CONF": None})


def test_a_backup_gets_to_a_folder_where_the_controller_finds_another_one(tmp_path, monkeypatch):
    ours, its = tmp_path / "ours", tmp_path / "its"
    ours.mkdir()
    its.mkdir()
    for name in ("create", "writes_to"):
        real = getattr(Backups, name)
        monkeypatch.setattr(
            Backups, name, lambda self, path, *more, real=real: real(self, path.replace(str(ours), str(its)), *more)
        )
    with running(tmp_path) as controller:
        done = flurm("backup", "create", "--config", controller.config_path, ours / "b.tar.gz")
    assert f"{ours}/b.tar.gz: written\n" in done.output
    assert backup.check(ours / "b.tar.gz").cluster == "test"
    assert (ours / "b.tar.gz").stat().st_mode & 0o777 == 0o600
    assert [*its.iterdir(), *(tmp_path / "state").glob("*.gz")] == []


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("command", ["start", "foreground"])
def test_root_starts_no_controller_on_the_state_of_slurm_user(command, tmp_path):
    (tmp_path / "state/raft").mkdir(parents=True)
    os.chown(tmp_path / "state/raft", pwd.getpwnam("nobody").pw_uid, -1)
    done = flurm(command, "--config", write_config(tmp_path, slurm_user="nobody"))
    assert (done.exit_code, "start the controller as nobody" in done.output) == (1, True)
    assert [each.name for each in (tmp_path / "state").rglob("*")] == ["raft"] and not (tmp_path / "log").exists()


def test_a_sighup_during_the_start_is_obeyed_after_it(monkeypatch):
    actions, done, sighups = {}, [], []
    monkeypatch.setattr(serving, "on_signals", actions.update)

    def start():
        sighups.append(thread.submit(actions[signal.SIGHUP]))
        done.append("started")

    with ThreadPoolExecutor(1) as thread:
        application = SimpleNamespace(start=start, reconfigure=lambda: done.append("reconfigured"), is_ending=False)
        serving.start_controller(application, None)
    assert (done, sighups[0].exception()) == (["started", "reconfigured"], None)
