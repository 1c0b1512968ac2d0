"""`flurm import` where it cannot be done: it says why, and leaves nothing behind."""

from __future__ import annotations

import os
import re
import signal
import socket
from unittest import mock

import pytest
from msgspec.structs import replace

from flurm.bridge.importing.answers import Answers
from flurm.cli import import_
from flurm.cli.main import main as flurm
from flurm.config.machine import this_machine
from flurm.core.records.cluster import Cluster
from flurm.storage import founding
from flurm.storage.lock import StateDirLock
from protocol.versions import NEWEST, Version

CONF = """\
ClusterName=site
SlurmctldHost={host}(127.0.0.1)
SlurmUser={user}
StateSaveLocation={tmp}/state
NodeName=n1 CPUs=1
PartitionName=p Nodes=n1
"""


@pytest.fixture
def conf(tmp_path, monkeypatch):
    """A slurm.conf; call it with another SlurmUser, and with lines that come in addition."""
    monkeypatch.delenv("FLURM_CONF", raising=False)
    own = tmp_path / "flurm.toml"
    own.write_text(f'[flurm]\nmunge_key = "{tmp_path}/munge.key"\n')
    (tmp_path / "munge.key").write_bytes(bytes(range(128)))
    (tmp_path / "munge.key").chmod(0o400)
    monkeypatch.setenv("FLURM_CONF", str(own))

    def write(user=None, more=""):
        path = tmp_path / "slurm.conf"
        path.write_text(CONF.format(tmp=tmp_path, user=user or os.getuid(), host=this_machine().hostname) + more)
        return str(path)

    return write


@pytest.fixture
def nobody_there():
    """A port at which nobody listens, for as long as it is held."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


def test_who_answers_nothing_is_named_and_no_state_is_made(conf, nobody_there, capsys, tmp_path):
    assert flurm(["import", "--from", f"127.0.0.1:{nobody_there}", "-f", conf()]) == 1
    assert f"cannot reach slurmctld: 127.0.0.1:{nobody_there}" in capsys.readouterr().err
    assert not (tmp_path / "state" / "flurm" / "snapshots").exists()


def test_a_state_that_is_there_is_told_before_anybody_is_asked(conf, nobody_there, capsys, tmp_path):
    founding.found(tmp_path / "state" / "flurm", Cluster(), {})
    assert flurm(["import", "--from", f"127.0.0.1:{nobody_there}", "-f", conf()]) == 1
    assert "already contains a cluster state" in capsys.readouterr().err


def test_slurmctld_is_not_ended_for_a_controller_that_would_miss_its_script(conf, nobody_there, capsys):
    named = conf(more="JobSubmitPlugins=lua\n")
    assert flurm(["import", "--from", f"127.0.0.1:{nobody_there}", "--shutdown", "-f", named]) == 1
    assert "job_submit.lua: No such file" in capsys.readouterr().err


def test_a_controller_on_the_state_is_told_before_slurmctld_is_ended_also_with_force(
    conf, nobody_there, capsys, tmp_path
):
    founding.found(state := tmp_path / "state" / "flurm", Cluster(), {})
    with StateDirLock(state):
        assert flurm(["import", "--from", f"127.0.0.1:{nobody_there}", "--force", "--shutdown", "-f", conf()]) == 1
    assert "is in use" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words",
    [["import", "--from=127.0.0.1", "--state"], ["install-links", "--clients"], ["cert", "ca"], ["cluster", "remove"]],
    ids=" ".join,
)
def test_an_unset_variable_names_no_directory_and_no_controller(conf, capsys, tmp_path, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    assert flurm([*words, ""]) == 2
    assert "found an empty string" in capsys.readouterr().err


def test_controllers_that_could_not_start_are_not_worth_a_shutdown(conf, nobody_there, capsys):
    path = conf(more="SlurmctldHost=there(127.0.0.2)\n")
    assert flurm(["import", "--from", f"127.0.0.1:{nobody_there}", "--shutdown", "-f", path]) == 1
    assert "flurm cert bootstrap --cluster site DIR" in capsys.readouterr().err


def test_others_than_root_and_slurm_user_are_told_less_and_refused(conf, nobody_there, capsys, monkeypatch):
    path = conf("root")
    monkeypatch.setattr(os, "geteuid", lambda: 4711)
    assert flurm(["import", "--from", f"127.0.0.1:{nobody_there}", "-f", path]) == 1
    assert "only root and SlurmUser (root)" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words", [["--from", "a:b"], ["--from", "a:0"], [], ["--from", "a", "--dry-run", "--shutdown"]]
)
def test_what_makes_no_sense_is_wrong_usage(conf, words):
    assert flurm(["import", "-f", conf(), *words]) == 2


def test_a_missing_slurm_conf_is_named(conf, capsys, tmp_path):
    assert flurm(["import", "--from", "a", "-f", str(tmp_path / "none.conf")]) == 1
    assert "none.conf" in capsys.readouterr().err


@pytest.fixture
def slurmctld(monkeypatch):
    """One that has no jobs and no nodes."""
    asking = mock.Mock(where="ctl:6817")
    asking.all.return_value, asking.unreported.return_value = Answers(NEWEST, 1, "site", "26.05", 0), 0
    monkeypatch.setattr(import_, "Asking", lambda *_: asking)
    monkeypatch.setattr(import_, "keep_files_from_others", lambda: None)
    return asking


def test_ctrl_c_after_the_end_of_slurmctld_waits_until_the_state_is_written(conf, slurmctld, capsys):
    slurmctld.shut_down = lambda: signal.raise_signal(signal.SIGINT)
    assert flurm(["import", "--from", "localhost", "--shutdown", "-f", conf()]) == 130
    assert "Written to" in capsys.readouterr().out


def test_a_failure_after_the_end_of_slurmctld_says_to_start_that_again(conf, slurmctld, capsys, tmp_path):
    slurmctld.shut_down = (tmp_path / "state").touch
    assert flurm(["import", "--from", "localhost", "--shutdown", "-f", conf()]) == 1
    assert "slurmctld was shut down, but nothing was imported. Start slurmctld again" in capsys.readouterr().err


def test_slurmctld_is_not_ended_while_it_has_records_that_slurmdbd_lacks(conf, slurmctld, capsys):
    slurmctld.unreported.return_value = 16
    assert flurm(["import", "--from", "localhost", "--shutdown", "-f", conf()]) == 1
    assert "16 records that it has not sent to slurmdbd" in capsys.readouterr().err
    slurmctld.shut_down.assert_not_called()


@pytest.mark.parametrize("form", [[], ["--json"]])
def test_what_slurm_conf_asks_for_in_vain_is_told(conf, slurmctld, capsys, form):
    path = conf(more="SelectType=select/linear\nUsePam=1\nDebugFlags=Backfill\n")
    assert flurm(["import", "--from", "localhost", "--dry-run", "-f", path, *form]) == 0
    told = re.findall(r"slurm\.conf:\d+: (\w+)", capsys.readouterr().out)
    assert told == ["SelectType", "UsePam"]


def test_slurmctld_is_not_ended_for_nodes_that_could_read_no_message_afterwards(conf, slurmctld, capsys):
    slurmctld.all.return_value = replace(slurmctld.all.return_value, version=Version.V22_05)
    assert flurm(["import", "--from", "localhost", "--shutdown", "-f", conf()]) == 1
    assert "add SelectType=select/linear" in capsys.readouterr().err
    slurmctld.shut_down.assert_not_called()
    assert flurm(["import", "--from", "localhost", "--dry-run", "-f", conf(more="SelectType=select/linear\n")]) == 0


@pytest.mark.parametrize(("state", "is_told"), [("state", True), ("state/flurm", False)])
def test_a_state_that_slurmctld_would_pass_over_is_warned_of(conf, slurmctld, capsys, tmp_path, state, is_told):
    assert flurm(["import", "--from", "localhost", "-f", conf(), "--state", str(tmp_path / state)]) == 0
    assert ("state_dir = " in capsys.readouterr().err) == is_told
