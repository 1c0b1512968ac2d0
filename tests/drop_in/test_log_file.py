"""Log files: who may read them, and where they are."""

from __future__ import annotations

import os
import shutil
import signal
from pathlib import Path
from unittest import mock

import pytest

from actors.node_daemon.application import NodeDaemon
from flurm.application import Application
from flurm.cli.daemons import serving
from flurm.cli.daemons.logs import LogFile, reopen
from flurm.config import load
from tests.application.controllers import write_config


@pytest.mark.parametrize(("before", "after"), [(None, 0o600), (0o644, 0o600), (0o666, 0o600), (0o640, 0o640)])
def test_a_log_is_read_by_nobody_but_its_owner_and_the_group_that_a_site_has_let(tmp_path, before, after):
    path = tmp_path / "daemon.log"
    if before is not None:
        path.write_text("before\n")
        path.chmod(before)
    LogFile(path).write("now\n")
    assert path.stat().st_mode & 0o777 == after
    assert path.read_text() == ("" if before is None else "before\n") + "now\n"


def test_a_site_may_have_its_log_elsewhere_by_a_link_and_on_standard_output(tmp_path, capfd):
    (tmp_path / "log").mkdir()
    (tmp_path / "here").symlink_to("log")
    (tmp_path / "log" / "a.log").symlink_to(tmp_path / "b.log")
    (tmp_path / "out.log").symlink_to("/dev/stdout")
    LogFile(tmp_path / "here" / "a.log").write("to b\n")
    LogFile(tmp_path / "out.log").write("to the terminal\n")
    assert (tmp_path / "b.log").read_text() == "to b\n"
    assert capfd.readouterr().out == "to the terminal\n"


@pytest.mark.parametrize("remove", [Path.unlink, lambda path: shutil.rmtree(path.parent)], ids=["file", "directory"])
def test_a_log_that_was_removed_is_made_anew(tmp_path, remove):
    log = LogFile(tmp_path / "log" / "daemon.log")
    log.write("before\n")
    remove(log.path)
    log.write("after\n")
    assert log.path.read_text() == "after\n"


def test_a_log_that_was_moved_away_is_written_to_until_it_is_opened_anew(tmp_path):
    log = LogFile(tmp_path / "daemon.log")
    log.path.rename(tmp_path / "old.log")
    log.write("still the old one\n")
    reopen(log)
    log.write("the new one\n")
    assert (tmp_path / "old.log").read_text() == "still the old one\n"
    assert log.path.read_text().endswith("the new one\n")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root works in a directory of somebody else")
@pytest.mark.parametrize("plant", [os.symlink, os.link])
def test_a_link_that_the_user_of_the_log_directory_put_there_is_refused(tmp_path, plant):
    elsewhere, logs = tmp_path / "elsewhere", tmp_path / "logs"
    elsewhere.write_text("of root")
    logs.mkdir()
    plant(elsewhere, logs / "daemon.log")
    os.chown(logs, 65534, 65534)
    if plant is os.symlink:
        os.chown(logs / "daemon.log", 65534, 65534, follow_symlinks=False)
    with pytest.raises(PermissionError):
        LogFile(logs / "daemon.log")
    assert elsewhere.read_text() == "of root"


@pytest.mark.parametrize("name", ["SIGHUP", "SIGUSR2"])
@pytest.mark.parametrize("daemon", ["slurmctld", "slurmd"])
def test_a_log_that_was_moved_is_left_at_either_signal_that_sites_send(tmp_path, monkeypatch, daemon, name):
    log, actions = LogFile(tmp_path / "log"), {}
    monkeypatch.setattr(serving, "on_signals", actions.update)
    monkeypatch.setattr(serving, "spare_address_space", lambda: None)
    if daemon == "slurmd":
        serving.serve_node(mock.Mock(), log, lambda: None)
    else:
        serving.start_controller(mock.Mock(), log)
    log.path.rename(tmp_path / "log.1")
    actions[signal.Signals[name]]()
    log.write("later\n")
    os.close(log.handle)
    assert log.path.read_text() == "later\n"


def test_a_controller_leaves_a_log_that_was_moved_when_it_is_reconfigured(tmp_path, monkeypatch):
    log, path = LogFile(tmp_path / "daemon.log"), write_config(tmp_path)
    monkeypatch.setattr(serving, "on_signals", lambda _: None)
    monkeypatch.setattr(serving, "spare_address_space", lambda: None)
    application = Application(load(path), path)
    serving.start_controller(application, log)
    try:
        for number, told in enumerate((application.reconfigure, application.follow)):
            log.path.rename(tmp_path / f"daemon.log.{number}")
            told()
            assert log.path.exists()
    finally:
        application.stop()
        os.close(log.handle)


def test_a_node_daemon_leaves_a_log_that_was_moved_even_where_its_new_files_are_refused(tmp_path, monkeypatch):
    log, daemon = LogFile(tmp_path / "daemon.log"), NodeDaemon(mock.Mock(side_effect=OSError))
    monkeypatch.setattr(serving, "on_signals", lambda _: None)
    monkeypatch.setattr(serving, "spare_address_space", lambda: None)
    log.path.rename(tmp_path / "daemon.log.1")
    with mock.patch.multiple(daemon, **dict.fromkeys(("system", "start", "wait", "stop"), mock.DEFAULT)):
        serving.serve_node(daemon, log, daemon.reconfigure)
    os.close(log.handle)
    assert log.path.exists()
