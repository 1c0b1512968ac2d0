"""The `flurm` command: start, look, stop, and what it says when something is wrong."""

from __future__ import annotations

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

from flurm.application import Application
from flurm.cli.common import NotRunning, ask
from flurm.cli.start import _environment
from flurm.cli.start import command as start_command
from flurm.config import Config, load
from flurm.config.nearby import CONTROL_SOCKET
from flurm.preparing import StartFailed, make_directories
from tests.application.controllers import until, write_config
from tests.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

TIMEOUT_S = 60


def flurm(*arguments: str, config: Path | None = None) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if name != "FLURM_CONF"}
    if config is not None:
        environment["FLURM_CONF"] = str(config)
    return subprocess.run(
        [sys.executable, "-m", "flurm.cli.main", *arguments],
        capture_output=True, text=True, timeout=TIMEOUT_S, env=environment, check=False,
    )  # fmt: skip


@pytest.fixture
def started(tmp_path):
    config = write_config(tmp_path)
    done = flurm("start", config=config)
    assert done.returncode == 0, done.stderr
    yield config
    flurm("stop", config=config)


def test_start_status_tree_stop(started):
    status = json.loads(flurm("status", "--json", config=started).stdout)
    assert (status["status"], status["cluster"]) == ("healthy", "test")
    assert "flurm_state_manager" in flurm("tree", config=started).stdout
    assert json.loads(flurm("tree", "--json", config=started).stdout)[0]["id"] == "flurm_sup"
    stopped = flurm("stop", config=started)
    assert (stopped.returncode, stopped.stdout) == (0, "stopped\n")
    assert flurm("status", config=started).returncode == 1


def test_nobody_else_reads_the_logs_or_writes_what_the_daemons_make_whatever_the_umask(tmp_path):
    config = write_config(tmp_path, embedded_node=True)
    start = [sys.executable, "-m", "flurm.cli.main", "start", "--config", str(config)]
    try:
        subprocess.run(start, umask=0, check=True, capture_output=True, timeout=TIMEOUT_S)
        modes = {each.name: each.stat().st_mode & 0o777 for each in (tmp_path / "log").iterdir()}
        assert modes == {"flurm.log": 0o600, "flurmd.log": 0o600}
        for_all = [each for each in tmp_path.rglob("*") if each.stat().st_mode & 0o002 and not each.is_socket()]
        assert for_all == []
        pid = json.loads(flurm("status", "--json", config=config).stdout)["pid"]
        assert "Umask:\t0022" in Path(f"/proc/{pid}/status").read_text()
    finally:
        flurm("stop", config=config)


@thorough_only
@pytest.mark.skipif(os.geteuid() != 0, reason="only root's daemons serve others")
def test_roots_cluster_is_open_to_its_users_under_a_umask_of_077(tmp_path):
    config = write_config(tmp_path, embedded_node=True)
    start = [sys.executable, "-m", "flurm.cli.main", "start", "--config", str(config)]
    try:
        subprocess.run(start, umask=0o077, check=True, capture_output=True, timeout=TIMEOUT_S)
        assert (tmp_path / "state" / "slurm.conf").stat().st_mode & 0o004
        assert [each.name for each in tmp_path.iterdir() if each.is_dir() and not each.stat().st_mode & 0o001] == []
    finally:
        flurm("stop", config=config)


@thorough_only
def test_a_controller_that_may_open_too_few_files_says_so_and_does_not_start(tmp_path):
    start = [sys.executable, "-m", "flurm.cli.main", "start", "--config", str(write_config(tmp_path))]
    limited = ["sh", "-c", 'ulimit -n 32; exec "$@"', "sh", *start]
    done = subprocess.run(limited, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
    assert (done.returncode, "raise `ulimit -Hn`" in done.stderr) == (1, True)


@thorough_only
def test_a_second_start_says_who_runs(started):
    pid = json.loads(flurm("status", "--json", config=started).stdout)["pid"]
    again = flurm("start", config=started)
    assert again.returncode == 1
    assert f"already running: pid {pid}" in again.stderr
    foreground = flurm("foreground", config=started)
    assert foreground.returncode == 1
    assert str(pid) in foreground.stderr


@thorough_only
@pytest.mark.parametrize("key", ["slurmctld_port", "slurmd_port"])
def test_a_start_fails_where_another_program_has_a_port_that_jobs_need(tmp_path, key):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        config = write_config(tmp_path, embedded_node=True, **{key: port})
        done = flurm("start", config=config)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith("Error: the controller did not start: ")
    assert key in done.stderr
    assert str(port) in done.stderr
    assert flurm("status", config=config).returncode == 1


@thorough_only
def test_a_start_says_that_there_is_no_page_where_another_program_has_its_port(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        config = write_config(tmp_path, http_port=port)
        done = flurm("start", config=config)
        shown = flurm("status", config=config).stdout
        flurm("stop", config=config)
    assert done.returncode == 0, done.stderr
    assert (
        f"web UI: unavailable, as are metrics: cannot listen on http_port = {port}: Address already in use"
        in done.stdout
    )
    assert f"http_port = {port}: Address already in use" in shown


@thorough_only
def test_a_start_tells_what_to_type_next_and_that_works(tmp_path):
    config = write_config(tmp_path, embedded_node=True)
    started = flurm("start", "--config", str(config))
    try:
        address = re.search(r"^web UI: (http://localhost:\d+/)$", started.stdout, re.M)
        with urllib.request.urlopen(address[1], timeout=10) as page:
            assert "Jobs" in page.read().decode()
        commands = "set -e\n" + started.stdout.partition("next:\n")[2]
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        typed = subprocess.run(
            ["sh", "-c", commands], cwd=tmp_path, env={"PATH": path}, capture_output=True, text=True, check=False
        )
        assert (typed.returncode, typed.stderr) == (0, "")
        assert typed.stdout.startswith("Submitted batch job 1\n")
        assert "JOBID" in typed.stdout
    finally:
        flurm("stop", config=config)


@thorough_only
def test_commands_without_a_controller_say_what_to_do(tmp_path):
    config = write_config(tmp_path)
    for command in ("status", "tree", "stop"):
        done = flurm(command, config=config)
        assert done.returncode == 1
        assert "start one with `flurm start`" in done.stderr


def test_a_user_of_a_site_is_not_advised_to_start_a_cluster_that_would_take_his_jobs(tmp_path, monkeypatch):
    (conf := tmp_path / "slurm.conf").write_text(slurm_conf(directory=str(tmp_path)))
    monkeypatch.setenv("SLURM_CONF", str(conf))
    monkeypatch.setattr("flurm.cli.common.is_started", lambda _: False)
    with pytest.raises(NotRunning, match=f"the cluster in {conf}, run this command on a controller host"):
        ask(load(None, overrides={"state_dir": str(tmp_path / "own")}), "/health")


def test_a_bad_configuration_is_refused_with_its_place(tmp_path):
    config = write_config(tmp_path, slurmctld_prot=1)
    done = flurm("start", config=config)
    assert done.returncode == 1
    assert "flurm.toml:" in done.stderr
    assert "slurmctld_port" in done.stderr


def test_wrong_usage_is_exit_status_2():
    assert flurm("start", "--no-such-option").returncode == 2
    assert flurm("no-such-command").returncode == 2


@thorough_only
def test_every_command_has_help():
    listed = flurm("--help").stdout
    for command in ("start", "foreground", "stop", "status", "tree", "client-config"):
        assert command in listed
        assert "--config" in flurm(command, "--help").stdout


def test_client_config_is_a_slurm_conf(tmp_path):
    config = write_config(tmp_path)
    text = flurm("client-config", config=config).stdout
    assert "ClusterName=test" in text
    assert "SlurmctldPort=" in text


@thorough_only
@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives a host another name")
def test_a_job_outlives_a_change_of_the_hosts_name(tmp_path):
    def on(host: str, *words: str) -> str:
        named = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', host, sys.executable, "-m"]
        done = subprocess.run(
            [*named, "flurm.cli.main", *words], env=os.environ | {"FLURM_CONF": str(config)}, cwd=tmp_path,
            capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
        return done.stdout + done.stderr

    config = write_config(tmp_path, embedded_node=True)
    try:
        on("home", "start")
        on("home", "submit", "--time=2", "touch began; until [ -e go ]; do sleep 0.1; done")
        until((tmp_path / "began").exists)
        on("home", "stop")
        on("cafe", "start")
        on("cafe", "scontrol", "reconfigure")
        (tmp_path / "go").touch()
        assert on("cafe", "wait", "1") == "1 COMPLETED 0\n"
        until(lambda: not list(tmp_path.glob("spool/slurmd/job*")))
        on("cafe", "stop")
        on("cafe", "start")
        assert on("cafe", "sinfo", "-ho", "%N") == "cafe\n"
    finally:
        (tmp_path / "go").touch()
        flurm("stop", config=config)


def test_a_controller_on_another_host_that_shares_the_home_is_not_said_to_be_missing(tmp_path):
    config = load(write_config(tmp_path))
    (state := Path(config.state_dir)).mkdir()
    (state / "lock").write_text(json.dumps({"pid": 7, "host": "login2"}))
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(state / CONTROL_SOCKET))
    with pytest.raises(NotRunning, match="was started on login2"):
        ask(config, "/api/status")


@thorough_only
@pytest.mark.parametrize("before", ["ulimit -v 1000000", "umask 177"])
def test_a_cluster_runs_a_job_after(tmp_path, before):
    config = write_config(tmp_path, embedded_node=True)
    words = f'{before}; "$@" start >&2 && "$@" run echo ran; "$@" stop >&2'
    # No umask is in root's way.
    user = ["unshare", "--user", "--map-user=4321", "--map-group=4321"] if os.geteuid() == 0 else []
    done = subprocess.run(
        [*user, "sh", "-c", words, "sh", sys.executable, "-m", "flurm.cli.main"], cwd=tmp_path,
        env=os.environ | {"FLURM_CONF": str(config)},
        capture_output=True, text=True, timeout=3 * TIMEOUT_S, check=False,
    )  # fmt: skip
    assert done.stdout == "ran\n", done.stderr


def test_a_start_without_room_for_a_process_does_not_blame_the_log(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise BlockingIOError

    monkeypatch.setattr(subprocess, "Popen", refuse)
    monkeypatch.setattr(os, "umask", lambda mask: mask)
    assert "ulimit -u" in CliRunner().invoke(start_command, ["--config", str(write_config(tmp_path))]).output


def test_a_state_directory_whose_name_is_no_utf8_is_refused_by_name(tmp_path):
    with pytest.raises(StartFailed, match="not valid UTF-8"):
        make_directories(Config(state_dir=f"{tmp_path}/caf\udce9"))


def test_a_relative_state_home_means_the_same_to_the_controller(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", "here")
    assert _environment(Config())["XDG_STATE_HOME"] == str(tmp_path / "here")


def test_a_controller_follows_its_machine_into_another_time_zone(monkeypatch):
    application, waits = Application(Config()), iter([False, True])
    monkeypatch.setattr(application._stop, "wait", lambda seconds: next(waits))
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "XYZ-3")
            application.wait()
            assert time.tzname[0] == "XYZ"
    finally:
        time.tzset()
