"""The `flurm` commands that start, inspect and stop a controller, and their error messages."""

import json
import os
import re
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest
from click.testing import CliRunner

from flurm.app.startup import StartupError, make_directories
from flurm.cli.cluster.start import _child_environment
from flurm.cli.cluster.start import command as start_command
from flurm.cli.common import NotRunningError, control_request
from flurm.config import Config, load
from flurm.config.discovery import CONTROL_SOCKET
from tests.support.controller.command_line import TIMEOUT_S, flurm
from tests.support.controller.in_process import running_controller, write_config
from tests.support.slurm.slurm_conf import slurm_conf
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@pytest.fixture
def started_config(tmp_path):
    """Run `flurm start` and yield the path of the configuration file."""
    config = write_config(tmp_path)
    result = flurm("start", config=config)
    assert result.returncode == 0, result.stderr
    yield config
    flurm("stop", config=config)


def test_start_status_tree_stop(started_config):
    status = json.loads(flurm("status", "--json", config=started_config).stdout)
    assert (status["status"], status["cluster"]) == ("healthy", "test")
    assert "flurm_state_manager" in flurm("tree", config=started_config).stdout
    assert json.loads(flurm("tree", "--json", config=started_config).stdout)[0]["id"] == "flurm_sup"
    stopped = flurm("stop", config=started_config)
    assert (stopped.returncode, stopped.stdout) == (0, "stopped\n")
    assert flurm("status", config=started_config).returncode == 1


@thorough_only
def test_logs_are_private_and_no_file_is_world_writable_under_umask_0(tmp_path):
    config = write_config(tmp_path, embedded_node=True)
    start = [sys.executable, "-m", "flurm.cli.main", "start", "--config", str(config)]
    try:
        subprocess.run(start, umask=0, check=True, capture_output=True, timeout=TIMEOUT_S)
        modes = {path.name: path.stat().st_mode & 0o777 for path in (tmp_path / "log").iterdir()}
        assert modes == {"flurm.log": 0o600, "flurmd.log": 0o600}
        world_writable = [path for path in tmp_path.rglob("*") if path.stat().st_mode & 0o002 and not path.is_socket()]
        assert world_writable == []
        pid = json.loads(flurm("status", "--json", config=config).stdout)["pid"]
        assert "Umask:\t0022" in Path(f"/proc/{pid}/status").read_text()
    finally:
        flurm("stop", config=config)


@thorough_only
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to serve other users")
def test_root_cluster_is_accessible_to_users_under_umask_077(tmp_path):
    config = write_config(tmp_path, embedded_node=True)
    start = [sys.executable, "-m", "flurm.cli.main", "start", "--config", str(config)]
    try:
        subprocess.run(start, umask=0o077, check=True, capture_output=True, timeout=TIMEOUT_S)
        assert (tmp_path / "state" / "slurm.conf").stat().st_mode & 0o004
        assert [path.name for path in tmp_path.iterdir() if path.is_dir() and not path.stat().st_mode & 0o001] == []
    finally:
        flurm("stop", config=config)


@thorough_only
def test_start_fails_with_low_open_file_limit(tmp_path):
    start = [sys.executable, "-m", "flurm.cli.main", "start", "--config", str(write_config(tmp_path))]
    limited = ["sh", "-c", 'ulimit -n 32; exec "$@"', "sh", *start]
    result = subprocess.run(limited, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
    assert (result.returncode, "raise `ulimit -Hn`" in result.stderr) == (1, True)


@thorough_only
def test_second_start_reports_running_pid(started_config):
    pid = json.loads(flurm("status", "--json", config=started_config).stdout)["pid"]
    second_start = flurm("start", config=started_config)
    assert second_start.returncode == 1
    assert f"already running: pid {pid}" in second_start.stderr
    foreground = flurm("foreground", config=started_config)
    assert foreground.returncode == 1
    assert str(pid) in foreground.stderr


@thorough_only
@pytest.mark.parametrize("key", ["slurmctld_port", "slurmd_port"])
def test_start_fails_when_rpc_port_is_in_use(tmp_path, key):
    with socket.create_server(("127.0.0.1", 0)) as occupant:
        port = occupant.getsockname()[1]
        config = write_config(tmp_path, embedded_node=True, **{key: port})
        result = flurm("start", config=config)
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.startswith("Error: the controller did not start: ")
    assert key in result.stderr
    assert str(port) in result.stderr
    assert flurm("status", config=config).returncode == 1


@thorough_only
def test_start_reports_web_ui_unavailable_when_http_port_is_in_use(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as occupant:
        port = occupant.getsockname()[1]
        config = write_config(tmp_path, http_port=port)
        result = flurm("start", config=config)
        status = flurm("status", config=config).stdout
        flurm("stop", config=config)
    assert result.returncode == 0, result.stderr
    assert (
        f"web UI: unavailable, as are metrics: cannot listen on http_port = {port}: Address already in use"
        in result.stdout
    )
    assert f"http_port = {port}: Address already in use" in status


@thorough_only
def test_next_steps_printed_by_start_work(tmp_path):
    config = write_config(tmp_path, embedded_node=True)
    started = flurm("start", "--config", str(config))
    try:
        address = re.search(r"^web UI: (http://localhost:\d+/)$", started.stdout, re.M)
        with urllib.request.urlopen(address[1], timeout=10) as page:
            assert "Jobs" in page.read().decode()
        commands = "set -e\n" + started.stdout.partition("next:\n")[2]
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        result = subprocess.run(
            ["sh", "-c", commands], cwd=tmp_path, env={"PATH": path}, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, result.stderr
        assert result.stdout.startswith("Hello FLURM\n")
    finally:
        flurm("stop", config=config)


@thorough_only
def test_commands_without_controller_suggest_flurm_start(tmp_path):
    config = write_config(tmp_path)
    for command in ("status", "tree", "stop"):
        result = flurm(command, config=config)
        assert result.returncode == 1
        assert "start one with `flurm start`" in result.stderr


def test_site_user_is_not_advised_to_start_a_private_cluster(tmp_path, monkeypatch):
    (conf := tmp_path / "slurm.conf").write_text(slurm_conf(directory=str(tmp_path)))
    monkeypatch.setenv("SLURM_CONF", str(conf))
    monkeypatch.setattr("flurm.cli.common.is_started", lambda _: False)
    with pytest.raises(NotRunningError, match=f"the cluster in {conf}, run this command on a controller host"):
        control_request(load(None, overrides={"state_dir": str(tmp_path / "own")}), "/health")


def test_invalid_config_error_includes_file_location(tmp_path):
    config = write_config(tmp_path, slurmctld_prot=1)
    result = flurm("start", config=config)
    assert result.returncode == 1
    assert "flurm.toml:" in result.stderr
    assert "slurmctld_port" in result.stderr


def test_usage_error_exits_with_status_2():
    assert flurm("start", "--no-such-option").returncode == 2
    assert flurm("no-such-command").returncode == 2


@thorough_only
def test_every_command_has_help():
    help_text = flurm("--help").stdout
    for command in ("start", "foreground", "stop", "status", "tree", "client-config"):
        assert command in help_text
        assert "--config" in flurm(command, "--help").stdout


def test_client_config_is_a_slurm_conf(tmp_path):
    config = write_config(tmp_path)
    text = flurm("client-config", config=config).stdout
    assert "ClusterName=test" in text
    assert "SlurmctldPort=" in text


@thorough_only
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change the hostname")
def test_job_survives_hostname_change(tmp_path):
    def run_with_hostname(host: str, *args: str) -> str:
        prefix = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', host, sys.executable, "-m"]
        result = subprocess.run(
            [*prefix, "flurm.cli.main", *args], env=os.environ | {"FLURM_CONF": str(config)}, cwd=tmp_path,
            capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
        return result.stdout + result.stderr

    config = write_config(tmp_path, embedded_node=True)
    try:
        run_with_hostname("home", "start")
        run_with_hostname("home", "submit", "--time=2", "touch began; until [ -e go ]; do sleep 0.1; done")
        wait_until((tmp_path / "began").exists)
        run_with_hostname("home", "stop")
        run_with_hostname("cafe", "start")
        run_with_hostname("cafe", "scontrol", "reconfigure")
        (tmp_path / "go").touch()
        assert run_with_hostname("cafe", "wait", "1") == "1 COMPLETED 0\n"
        wait_until(lambda: not list(tmp_path.glob("spool/slurmd/job*")))
        run_with_hostname("cafe", "stop")
        run_with_hostname("cafe", "start")
        assert run_with_hostname("cafe", "sinfo", "-ho", "%N") == "cafe\n"
    finally:
        (tmp_path / "go").touch()
        flurm("stop", config=config)


def test_controller_on_other_host_with_shared_home_is_identified(tmp_path):
    config = load(write_config(tmp_path))
    (state := Path(config.state_dir)).mkdir()
    (state / "lock").write_text(json.dumps({"pid": 7, "host": "login2"}))
    with socket.socket(socket.AF_UNIX) as stale_socket:
        stale_socket.bind(str(state / CONTROL_SOCKET))
    with pytest.raises(NotRunningError, match="was started on login2"):
        control_request(config, "/api/status")


@thorough_only
@pytest.mark.parametrize("setup", ["ulimit -v 1000000", "umask 177"])
def test_cluster_runs_job_under_restrictive_ulimit_or_umask(tmp_path, setup):
    config = write_config(tmp_path, embedded_node=True)
    script = f'{setup}; "$@" start >&2 && "$@" run echo ran; "$@" stop >&2'
    # Run as an ordinary user, because no umask restricts root.
    user = ["unshare", "--user", "--map-user=4321", "--map-group=4321"] if os.geteuid() == 0 else []
    result = subprocess.run(
        [*user, "sh", "-c", script, "sh", sys.executable, "-m", "flurm.cli.main"], cwd=tmp_path,
        env=os.environ | {"FLURM_CONF": str(config)},
        capture_output=True, text=True, timeout=3 * TIMEOUT_S, check=False,
    )  # fmt: skip
    assert result.stdout == "ran\n", result.stderr


def test_fork_failure_on_start_suggests_process_limit(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise BlockingIOError

    monkeypatch.setattr(subprocess, "Popen", refuse)
    monkeypatch.setattr(os, "umask", lambda mask: mask)
    assert "ulimit -u" in CliRunner().invoke(start_command, ["--config", str(write_config(tmp_path))]).output


def test_non_utf8_state_directory_is_rejected(tmp_path):
    with pytest.raises(StartupError, match="not valid UTF-8"):
        make_directories(Config(state_dir=f"{tmp_path}/caf\udce9"))


def test_relative_xdg_state_home_is_made_absolute(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", "here")
    assert _child_environment(Config())["XDG_STATE_HOME"] == str(tmp_path / "here")


def test_controller_picks_up_time_zone_change(tmp_path, monkeypatch):
    waits = iter([False, True])
    try:
        with running_controller(tmp_path) as application, monkeypatch.context() as patch:
            patch.setattr(application._stop, "wait", lambda seconds: next(waits))
            patch.setenv("TZ", "XYZ-3")
            application.wait()
            assert time.tzname[0] == "XYZ"
    finally:
        time.tzset()
