"""Signals to the daemons that `flurm start` began: what ends them, what opens their logs anew, what does nothing."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from tests.application.controllers import until, write_config
from tests.application.test_commands import flurm
from tests.thorough import thorough_only


@pytest.fixture
def cluster(tmp_path):
    """A configuration, and the pids of its controller and node daemon."""
    config = write_config(tmp_path, embedded_node=True)
    started = flurm("start", config=config)
    assert started.returncode == 0, started.stderr
    until(lambda: pid_of_node(tmp_path), 30)
    yield config, pid_of_controller(config), pid_of_node(tmp_path)
    flurm("stop", config=config)


def pid_of_controller(config: Path) -> int:
    return json.loads(flurm("status", "--json", config=config).stdout)["pid"]


def pid_of_node(directory: Path) -> int:
    """0 until it serves."""
    log = directory / "log" / "flurmd.log"
    found = re.findall(r'"pid": (\d+)', log.read_text()) if log.exists() else []
    return int(found[-1]) if found else 0


def is_alive(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").exists() and Path(f"/proc/{pid}/stat").read_text().split(")")[1].split()[0] != "Z"


@thorough_only
def test_logs_that_were_moved_away_are_opened_anew_at_sigusr2(cluster, tmp_path):
    _, controller, node = cluster
    logs = [tmp_path / "log" / "flurm.log", tmp_path / "log" / "flurmd.log"]
    for each in logs:
        each.rename(each.with_suffix(".1"))
    os.kill(controller, signal.SIGUSR2)
    for each in logs:
        until(lambda each=each: each.exists() and "log file reopened" in each.read_text())
    assert is_alive(controller)
    assert is_alive(node)


@thorough_only
def test_signals_that_slurms_daemons_do_nothing_about_end_nobody(cluster, tmp_path):
    config, controller, node = cluster
    for number in (signal.SIGUSR1, signal.SIGALRM, signal.SIGXCPU, signal.SIGHUP):
        os.kill(controller, number)
        os.kill(node, number)
    for name in ("flurm.log", "flurmd.log"):
        event = "node daemon reconfigured" if name == "flurmd.log" else "controller reconfigured"
        until(lambda name=name, event=event: f'"event": "{event}"' in (tmp_path / "log" / name).read_text())
    assert pid_of_controller(config) == controller
    assert is_alive(node)


@thorough_only
def test_a_log_directory_that_was_removed_is_made_anew_and_nobody_ends(cluster, tmp_path):
    config, controller, node = cluster
    shutil.rmtree(tmp_path / "log")
    os.kill(node, signal.SIGKILL)
    assert is_alive(until(lambda: pid_of_node(tmp_path), 30))
    assert "embedded node daemon exited" in (tmp_path / "log" / "flurm.log").read_text()
    assert pid_of_controller(config) == controller
