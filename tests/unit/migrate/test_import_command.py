"""When `flurm import` cannot proceed, it reports the reason and leaves nothing behind."""

import os
import re
import signal
import socket
from unittest import mock

import pytest
from msgspec.structs import replace

from flurm.cli.main import main as flurm
from flurm.cli.setup import import_
from flurm.config.machine import detect_machine
from flurm.core.records.cluster import Cluster
from flurm.migrate.convert.snapshot import SlurmSnapshot
from flurm.storage import bootstrap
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
    """Return a function that writes a slurm.conf, optionally with another SlurmUser and `more` lines."""
    monkeypatch.delenv("FLURM_CONF", raising=False)
    toml_path = tmp_path / "flurm.toml"
    toml_path.write_text(f'[flurm]\nmunge_key = "{tmp_path}/munge.key"\n')
    (tmp_path / "munge.key").write_bytes(bytes(range(128)))
    (tmp_path / "munge.key").chmod(0o400)
    monkeypatch.setenv("FLURM_CONF", str(toml_path))

    def write(user=None, more=""):
        path = tmp_path / "slurm.conf"
        path.write_text(CONF.format(tmp=tmp_path, user=user or os.getuid(), host=detect_machine().hostname) + more)
        return str(path)

    return write


@pytest.fixture
def closed_port():
    """Yield a port that is reserved but not listening."""
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield sock.getsockname()[1]


def test_unreachable_slurmctld_is_named_and_no_state_is_created(conf, closed_port, capsys, tmp_path):
    assert flurm(["import", "--from", f"127.0.0.1:{closed_port}", "-f", conf()]) == 1
    assert f"cannot reach slurmctld: 127.0.0.1:{closed_port}" in capsys.readouterr().err
    assert not (tmp_path / "state" / "flurm" / "snapshots").exists()


def test_existing_state_is_reported_before_contacting_slurmctld(conf, closed_port, capsys, tmp_path):
    bootstrap.bootstrap_state_dir(tmp_path / "state" / "flurm", Cluster(), {})
    assert flurm(["import", "--from", f"127.0.0.1:{closed_port}", "-f", conf()]) == 1
    assert "already contains a cluster state" in capsys.readouterr().err


def test_missing_job_submit_script_is_reported_before_shutdown(conf, closed_port, capsys):
    path = conf(more="JobSubmitPlugins=lua\n")
    assert flurm(["import", "--from", f"127.0.0.1:{closed_port}", "--shutdown", "-f", path]) == 1
    assert "job_submit.lua: No such file" in capsys.readouterr().err


def test_locked_state_is_reported_before_shutdown_even_with_force(conf, closed_port, capsys, tmp_path):
    bootstrap.bootstrap_state_dir(state := tmp_path / "state" / "flurm", Cluster(), {})
    with StateDirLock(state):
        assert flurm(["import", "--from", f"127.0.0.1:{closed_port}", "--force", "--shutdown", "-f", conf()]) == 1
    assert "is in use" in capsys.readouterr().err


@pytest.mark.parametrize(
    "args",
    [["import", "--from=127.0.0.1", "--state"], ["install-links", "--clients"], ["cert", "ca"], ["cluster", "remove"]],
    ids=" ".join,
)
def test_empty_string_argument_is_a_usage_error(conf, capsys, tmp_path, monkeypatch, args):
    monkeypatch.chdir(tmp_path)
    assert flurm([*args, ""]) == 2
    assert "found an empty string" in capsys.readouterr().err


def test_missing_certificates_are_reported_before_shutdown(conf, closed_port, capsys):
    path = conf(more="SlurmctldHost=there(127.0.0.2)\n")
    assert flurm(["import", "--from", f"127.0.0.1:{closed_port}", "--shutdown", "-f", path]) == 1
    assert "flurm cert bootstrap --cluster site DIR" in capsys.readouterr().err


def test_import_requires_root_or_slurm_user(conf, closed_port, capsys, monkeypatch):
    path = conf("root")
    monkeypatch.setattr(os, "geteuid", lambda: 4711)
    assert flurm(["import", "--from", f"127.0.0.1:{closed_port}", "-f", path]) == 1
    assert "only root and SlurmUser (root)" in capsys.readouterr().err


@pytest.mark.parametrize("args", [["--from", "a:b"], ["--from", "a:0"], [], ["--from", "a", "--dry-run", "--shutdown"]])
def test_invalid_options_are_usage_errors(conf, args):
    assert flurm(["import", "-f", conf(), *args]) == 2


def test_a_missing_slurm_conf_is_named(conf, capsys, tmp_path):
    assert flurm(["import", "--from", "a", "-f", str(tmp_path / "none.conf")]) == 1
    assert "none.conf" in capsys.readouterr().err


@pytest.fixture
def slurmctld(monkeypatch):
    """Return a mock client for a slurmctld that has no jobs and no nodes."""
    client = mock.Mock(import_.SlurmctldClient, endpoint="ctl:6817", signer=mock.Mock())
    client.fetch_snapshot.return_value = SlurmSnapshot(NEWEST, 1, "site", "26.05", 0)
    client.wait_for_dbd_queue.return_value = 0
    monkeypatch.setattr(import_, "SlurmctldClient", lambda *_: client)
    monkeypatch.setattr(import_, "set_safe_umask", lambda: None)
    return client


def test_ctrl_c_after_shutdown_waits_until_state_is_written(conf, slurmctld, capsys):
    slurmctld.shut_down = lambda: signal.raise_signal(signal.SIGINT)
    assert flurm(["import", "--from", "localhost", "--shutdown", "-f", conf()]) == 130
    assert "Written to" in capsys.readouterr().out


def test_failure_after_shutdown_advises_restarting_slurmctld(conf, slurmctld, capsys, tmp_path):
    slurmctld.shut_down = (tmp_path / "state").touch
    assert flurm(["import", "--from", "localhost", "--shutdown", "-f", conf()]) == 1
    assert "slurmctld was shut down, but nothing was imported. Start slurmctld again" in capsys.readouterr().err


def test_shutdown_is_refused_while_slurmdbd_records_are_queued(conf, slurmctld, capsys):
    slurmctld.wait_for_dbd_queue.return_value = 16
    assert flurm(["import", "--from", "localhost", "--shutdown", "-f", conf()]) == 1
    assert "16 records that it has not sent to slurmdbd" in capsys.readouterr().err
    slurmctld.shut_down.assert_not_called()


@pytest.mark.parametrize("format_args", [[], ["--json"]])
def test_unsupported_slurm_conf_settings_are_reported(conf, slurmctld, capsys, format_args):
    path = conf(more="SelectType=select/linear\nCpuFreqDef=low\nDebugFlags=Backfill\n")
    assert flurm(["import", "--from", "localhost", "--dry-run", "-f", path, *format_args]) == 0
    reported = re.findall(r"slurm\.conf:\d+: (\w+)", capsys.readouterr().out)
    assert reported == ["SelectType", "CpuFreqDef"]


def test_shutdown_is_refused_if_select_type_would_break_nodes(conf, slurmctld, capsys):
    slurmctld.fetch_snapshot.return_value = replace(slurmctld.fetch_snapshot.return_value, version=Version.V22_05)
    assert flurm(["import", "--from", "localhost", "--shutdown", "-f", conf()]) == 1
    assert "add SelectType=select/linear" in capsys.readouterr().err
    slurmctld.shut_down.assert_not_called()
    assert flurm(["import", "--from", "localhost", "--dry-run", "-f", conf(more="SelectType=select/linear\n")]) == 0


@pytest.mark.parametrize(("state", "warns"), [("state", True), ("state/flurm", False)])
def test_state_directory_that_controller_would_not_use_gets_warning(conf, slurmctld, capsys, tmp_path, state, warns):
    assert flurm(["import", "--from", "localhost", "-f", conf(), "--state", str(tmp_path / state)]) == 0
    assert ("state_dir = " in capsys.readouterr().err) == warns
