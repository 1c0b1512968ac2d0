"""Permissions, symbolic links and rotation of daemon log files."""

import os
import shutil
import signal
from pathlib import Path
from unittest import mock

import pytest

from flurm.app.application import Application
from flurm.app.flurmd import NodeDaemon
from flurm.cli.daemons import serving
from flurm.cli.daemons.logs import LogFile, reopen
from flurm.config import load
from tests.support.controller.in_process import write_config


@pytest.mark.parametrize(("before", "after"), [(None, 0o600), (0o644, 0o600), (0o666, 0o600), (0o640, 0o640)])
def test_log_is_private_except_for_configured_group_read(tmp_path, before, after):
    path = tmp_path / "daemon.log"
    if before is not None:
        path.write_text("before\n")
        path.chmod(before)
    LogFile(path).write("now\n")
    assert path.stat().st_mode & 0o777 == after
    assert path.read_text() == ("" if before is None else "before\n") + "now\n"


def test_log_can_be_symlinked_to_other_file_or_stdout(tmp_path, capfd):
    (tmp_path / "log").mkdir()
    (tmp_path / "here").symlink_to("log")
    (tmp_path / "log" / "a.log").symlink_to(tmp_path / "b.log")
    (tmp_path / "out.log").symlink_to("/dev/stdout")
    LogFile(tmp_path / "here" / "a.log").write("to b\n")
    LogFile(tmp_path / "out.log").write("to the terminal\n")
    assert (tmp_path / "b.log").read_text() == "to b\n"
    assert capfd.readouterr().out == "to the terminal\n"


@pytest.mark.parametrize("remove", [Path.unlink, lambda path: shutil.rmtree(path.parent)], ids=["file", "directory"])
def test_deleted_log_is_recreated(tmp_path, remove):
    log = LogFile(tmp_path / "log" / "daemon.log")
    log.write("before\n")
    remove(log.path)
    log.write("after\n")
    assert log.path.read_text() == "after\n"


def test_rotated_log_is_written_until_reopened(tmp_path):
    log = LogFile(tmp_path / "daemon.log")
    log.path.rename(tmp_path / "old.log")
    log.write("still the old one\n")
    reopen(log)
    log.write("the new one\n")
    assert (tmp_path / "old.log").read_text() == "still the old one\n"
    assert log.path.read_text().endswith("the new one\n")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to use another user's directory")
@pytest.mark.parametrize("make_link", [os.symlink, os.link])
def test_link_created_by_log_directory_owner_is_rejected(tmp_path, make_link):
    target, logs = tmp_path / "elsewhere", tmp_path / "logs"
    target.write_text("of root")
    logs.mkdir()
    make_link(target, logs / "daemon.log")
    os.chown(logs, 65534, 65534)
    if make_link is os.symlink:
        os.chown(logs / "daemon.log", 65534, 65534, follow_symlinks=False)
    with pytest.raises(PermissionError):
        LogFile(logs / "daemon.log")
    assert target.read_text() == "of root"


@pytest.mark.parametrize("name", ["SIGHUP", "SIGUSR2"])
@pytest.mark.parametrize("daemon", ["slurmctld", "slurmd"])
def test_sighup_and_sigusr2_reopen_log(tmp_path, monkeypatch, daemon, name):
    log, actions = LogFile(tmp_path / "log"), {}
    monkeypatch.setattr(serving, "install_signal_handlers", actions.update)
    monkeypatch.setattr(serving, "tune_malloc", lambda *_, **__: None)
    if daemon == "slurmd":
        serving.serve_node(mock.Mock(), log, lambda: None)
    else:
        serving.start_controller(mock.Mock(), log)
    log.path.rename(tmp_path / "log.1")
    actions[signal.Signals[name]]()
    log.write("later\n")
    os.close(log.fd)
    assert log.path.read_text() == "later\n"


def test_controller_reopens_log_on_reconfigure(tmp_path, monkeypatch):
    log, path = LogFile(tmp_path / "daemon.log"), write_config(tmp_path)
    monkeypatch.setattr(serving, "install_signal_handlers", lambda _: None)
    monkeypatch.setattr(serving, "tune_malloc", lambda *_, **__: None)
    application = Application(load(path), path)
    serving.start_controller(application, log)
    try:
        for number, reload_config in enumerate((application.reconfigure, application.reload_as_follower)):
            log.path.rename(tmp_path / f"daemon.log.{number}")
            reload_config()
            assert log.path.exists()
    finally:
        application.stop()
        os.close(log.fd)


def test_node_daemon_reopens_log_even_if_reconfigure_fails(tmp_path, monkeypatch):
    log, daemon = LogFile(tmp_path / "daemon.log"), NodeDaemon(mock.Mock(side_effect=OSError))
    monkeypatch.setattr(serving, "install_signal_handlers", lambda _: None)
    monkeypatch.setattr(serving, "tune_malloc", lambda *_, **__: None)
    log.path.rename(tmp_path / "daemon.log.1")
    with mock.patch.multiple(daemon, **dict.fromkeys(("system", "upgrades", "start", "wait", "stop"), mock.DEFAULT)):
        serving.serve_node(daemon, log, daemon.reconfigure)
    os.close(log.fd)
    assert log.path.exists()
