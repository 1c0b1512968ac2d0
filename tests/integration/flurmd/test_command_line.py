"""Tests of the flurmd command: arguments, the spool lock and daemonizing."""

import fcntl
import os
import signal
import socket
import subprocess

import pytest

from flurm.cli import flurmd
from flurm.config import load
from flurm.node.daemon_startup import SpoolLock, SpoolLockedError, flurmd_command
from protocol.constants import MessageType
from tests.support.flurmd.fake_controller import TIMEOUT_S
from tests.thorough import thorough_only


def option_value(argv, name):
    return argv[argv.index(name) + 1]


def test_embedded_node_command_follows_controller_config(tmp_path):
    config = load(None, overrides={"slurmctld_port": 7001, "slurmd.slurmd_port": 7002, "slurmd.cpus": 3})
    argv = flurmd_command(config, tmp_path / "flurm.toml")
    assert option_value(argv, "--controller").endswith(":7001")
    assert (option_value(argv, "--port"), option_value(argv, "--cpus")) == ("7002", "3")
    assert option_value(argv, "--config") == str(tmp_path / "flurm.toml")
    assert "--replace" in argv


def test_embedded_node_reads_controllers_from_config_file(tmp_path):
    path = tmp_path / "flurm.toml"
    path.write_text("[flurm]\nslurmctld_port = 7001\n")
    assert "--controller" not in flurmd_command(load(path), path)


def test_embedded_node_with_loopback_address_binds_only_loopback():
    assert option_value(flurmd_command(load(None)), "--bind") == "127.0.0.1"


def test_a_spool_has_one_daemon_at_a_time(tmp_path):
    first, second = SpoolLock(tmp_path), SpoolLock(tmp_path)
    first.acquire()
    with pytest.raises(SpoolLockedError, match=f"process {os.getpid()}"):
        second.acquire()
    first.release()
    second.acquire()
    second.release()


def test_read_only_holder_of_lock_file_cannot_block_daemon(tmp_path):
    path = tmp_path / "flurmd.pid"
    path.touch(0o644)
    with path.open() as reader:
        fcntl.flock(reader, fcntl.LOCK_EX)
        lock = SpoolLock(tmp_path)
        lock.acquire()
        assert (path.stat().st_mode & 0o777, path.read_text()) == (0o600, f"{os.getpid()}\n")
        lock.release()


def test_replace_does_not_signal_process_with_reused_pid(tmp_path):
    path = tmp_path / "flurmd.pid"
    with subprocess.Popen(["sleep", "1000"]) as bystander:
        path.write_text(f"{bystander.pid}\n")
        path.chmod(0o600)
        with path.open("r+") as daemon, pytest.raises(SpoolLockedError):
            fcntl.flock(daemon, fcntl.LOCK_EX)
            SpoolLock(tmp_path).acquire(replace=True, timeout_s=0.1)
        assert bystander.poll() is None
        bystander.kill()


@thorough_only
def test_daemon_detaches_without_foreground_option(stopped_cluster):
    cluster = stopped_cluster
    argv = [arg for arg in cluster.command() if arg != "-D"]
    subprocess.run([*argv, "--log-file", str(cluster.log)], check=True, timeout=TIMEOUT_S)
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    pid = int((cluster.directory / "spool" / "flurmd.pid").read_text())
    assert os.getsid(pid) != os.getsid(0)
    os.kill(pid, signal.SIGTERM)
    lock = SpoolLock(cluster.directory / "spool")
    lock.acquire(replace=True, timeout_s=TIMEOUT_S)
    lock.release()
    assert "node daemon stopped" in cluster.log.read_text()
    assert cluster.log.stat().st_mode & 0o777 == 0o600


@thorough_only
def test_background_startup_failure_is_reported_to_caller(stopped_cluster):
    argv = [*(arg for arg in stopped_cluster.command() if arg != "-D"), "--log-file", str(stopped_cluster.log)]

    def run_flurmd(*extra_args):
        return subprocess.run([*argv, *extra_args], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)

    with socket.create_server(("127.0.0.1", 0)) as blocker:
        result = run_flurmd("--port", port := str(blocker.getsockname()[1]))
    assert (result.returncode, port in result.stderr) == (flurmd.EXIT_FAILED, True), result.stderr
    stopped_cluster.start()
    result = run_flurmd()
    assert (result.returncode, "is in use by another flurmd" in result.stderr) == (flurmd.EXIT_SPOOL_LOCKED, True), (
        result.stderr
    )


def test_embedded_node_imports_nothing_from_cwd(tmp_path):
    (tmp_path / "click.py").write_text("raise SystemExit('planted')")
    argv = [*flurmd_command(load(None)), "--help"]
    result = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert (result.returncode, result.stderr) == (0, "")


def test_relative_path_options_resolve_against_cwd(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    options = dict.fromkeys(
        ("node_name", "port", "spool_dir", "munge_key", "cpus", "memory", "controllers", "log_level")
    )
    overrides = flurmd._option_overrides(options | {"munge_key": "my.key", "spool_dir": "/spool"})
    assert (overrides["munge_key"], overrides["slurmd.spool_dir"]) == (f"{tmp_path}/my.key", "/spool")


def test_dynamic_node_registers_cpus_from_conf_option(stopped_cluster):
    cluster = stopped_cluster
    cluster.start("-Z", "--conf", "CPUs=8 Weight=3")
    registration = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record
    assert (registration.cpus, registration.sockets, registration.cores, registration.threads) == (8, 8, 1, 1)
    assert registration.dynamic_conf == f"NodeName=n1 RealMemory=512 Port={cluster.port} CPUs=8 Weight=3"


@thorough_only
def test_invalid_conf_option_prevents_startup(stopped_cluster):
    argv = stopped_cluster.command("-Z", "--conf", "CPUs=8 Port=7")
    result = subprocess.run(argv, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert result.returncode == 2 and "--conf: Port: not allowed here" in result.stderr


@thorough_only
def test_daemon_raises_own_file_limit_but_jobs_keep_original(stopped_cluster):
    cluster, max_files = stopped_cluster, 48
    limited = ["sh", "-c", f'ulimit -Sn {max_files}; exec "$@"', "sh", *cluster.command()]
    with cluster.log.open("ab") as log:
        cluster.process = subprocess.Popen(limited, stdout=log, stderr=log)
    cluster.await_ready()
    assert [cluster.launch(job_id, "sleep 1000") for job_id in range(1, max_files + 1)] == [0] * max_files
    assert cluster.launch(99, "ulimit -Sn") == 0
    cluster.wait_for_completion(99)
    assert cluster.output(99) == f"{max_files}\n"
