"""Signal handling and log reopening in the daemons launched by `flurm start`."""

import json
import os
import re
import signal
from pathlib import Path

import pytest

from tests.support.controller.command_line import flurm
from tests.support.controller.in_process import write_config
from tests.support.deletion import delete_while_in_use
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@pytest.fixture
def cluster(tmp_path):
    """Start a cluster and yield (configuration path, controller PID, node daemon PID)."""
    config = write_config(tmp_path, embedded_node=True)
    started = flurm("start", config=config)
    assert started.returncode == 0, started.stderr
    wait_until(lambda: node_pid(tmp_path), 30)
    yield config, controller_pid(config), node_pid(tmp_path)
    flurm("stop", config=config)


def controller_pid(config: Path) -> int:
    return json.loads(flurm("status", "--json", config=config).stdout)["pid"]


def node_pid(directory: Path) -> int:
    """Return the node daemon's PID from its log, or 0 if it is not serving yet."""
    log = directory / "log" / "flurmd.log"
    pids = re.findall(r'"pid": (\d+)', log.read_text()) if log.exists() else []
    return int(pids[-1]) if pids else 0


def is_alive(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").exists() and Path(f"/proc/{pid}/stat").read_text().split(")")[1].split()[0] != "Z"


@thorough_only
def test_sigusr2_reopens_rotated_logs(cluster, tmp_path):
    _, controller, node = cluster
    logs = [tmp_path / "log" / "flurm.log", tmp_path / "log" / "flurmd.log"]
    for log in logs:
        log.rename(log.with_suffix(".1"))
    os.kill(controller, signal.SIGUSR2)
    for log in logs:
        wait_until(lambda log=log: log.exists() and "log file reopened" in log.read_text())
    assert is_alive(controller)
    assert is_alive(node)


@thorough_only
def test_signals_harmless_to_slurm_daemons_do_not_stop_flurm(cluster, tmp_path):
    config, controller, node = cluster
    for signum in (signal.SIGUSR1, signal.SIGALRM, signal.SIGXCPU, signal.SIGHUP):
        os.kill(controller, signum)
        os.kill(node, signum)
    for name in ("flurm.log", "flurmd.log"):
        event = "node daemon reconfigured" if name == "flurmd.log" else "controller reconfigured"
        wait_until(lambda name=name, event=event: f'"event": "{event}"' in (tmp_path / "log" / name).read_text())
    assert controller_pid(config) == controller
    assert is_alive(node)


@thorough_only
def test_removed_log_directory_is_recreated(cluster, tmp_path):
    config, controller, node = cluster
    delete_while_in_use(tmp_path / "log")
    os.kill(node, signal.SIGKILL)
    assert is_alive(wait_until(lambda: node_pid(tmp_path), 30))
    assert "embedded node daemon exited" in (tmp_path / "log" / "flurm.log").read_text()
    assert controller_pid(config) == controller
