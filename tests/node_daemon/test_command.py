"""The flurmd command and what surrounds it."""

import fcntl
import os
import signal
import socket
import subprocess

import pytest

from flurm.cli import flurmd
from flurm.config import load
from flurm.node.daemon import SpoolHeldError, SpoolLock, command
from protocol.constants import MessageType
from tests.node_daemon.controller import PATIENCE_S
from tests.thorough import thorough_only


def option(argv, name):
    return argv[argv.index(name) + 1]


def test_an_embedded_node_is_started_with_what_the_controller_is_configured_to(tmp_path):
    config = load(None, overrides={"slurmctld_port": 7001, "slurmd.slurmd_port": 7002, "slurmd.cpus": 3})
    argv = command(config, tmp_path / "flurm.toml")
    assert option(argv, "--controller").endswith(":7001")
    assert (option(argv, "--port"), option(argv, "--cpus")) == ("7002", "3")
    assert option(argv, "--config") == str(tmp_path / "flurm.toml")
    assert "--replace" in argv


def test_an_embedded_node_reads_from_the_file_which_controllers_there_are(tmp_path):
    path = tmp_path / "flurm.toml"
    path.write_text("[flurm]\nslurmctld_port = 7001\n")
    assert "--controller" not in command(load(path), path)


def test_an_embedded_node_that_is_known_by_a_loopback_address_listens_there_alone():
    assert option(command(load(None)), "--bind") == "127.0.0.1"


def test_a_spool_has_one_daemon_at_a_time(tmp_path):
    first, second = SpoolLock(tmp_path), SpoolLock(tmp_path)
    first.take()
    with pytest.raises(SpoolHeldError, match=f"process {os.getpid()}"):
        second.take()
    first.release()
    second.take()
    second.release()


def test_who_can_only_read_a_spools_lock_keeps_no_daemon_from_it(tmp_path):
    path = tmp_path / "flurmd.pid"
    path.touch(0o644)
    with path.open() as reader:
        fcntl.flock(reader, fcntl.LOCK_EX)
        lock = SpoolLock(tmp_path)
        lock.take()
        assert (path.stat().st_mode & 0o777, path.read_text()) == (0o600, f"{os.getpid()}\n")
        lock.release()


def test_a_number_that_is_another_processs_by_now_is_not_asked_to_make_way(tmp_path):
    path = tmp_path / "flurmd.pid"
    with subprocess.Popen(["sleep", "1000"]) as bystander:
        path.write_text(f"{bystander.pid}\n")
        path.chmod(0o600)
        with path.open("r+") as daemon, pytest.raises(SpoolHeldError):
            fcntl.flock(daemon, fcntl.LOCK_EX)
            SpoolLock(tmp_path).take(replace=True, patience_s=0.1)
        assert bystander.poll() is None
        bystander.kill()


@thorough_only
def test_without_foreground_the_daemon_leaves_the_terminal(stopped_cluster):
    cluster = stopped_cluster
    argv = [word for word in cluster.command() if word != "-D"]
    subprocess.run([*argv, "--log-file", str(cluster.log)], check=True, timeout=PATIENCE_S)
    cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS)
    pid = int((cluster.place / "spool" / "flurmd.pid").read_text())
    assert os.getsid(pid) != os.getsid(0)
    os.kill(pid, signal.SIGTERM)
    lock = SpoolLock(cluster.place / "spool")
    lock.take(replace=True, patience_s=PATIENCE_S)
    lock.release()
    assert "node daemon stopped" in cluster.log.read_text()
    assert cluster.log.stat().st_mode & 0o777 == 0o600


@thorough_only
def test_a_daemon_that_cannot_start_in_the_background_tells_its_caller_why(stopped_cluster):
    argv = [*(word for word in stopped_cluster.command() if word != "-D"), "--log-file", str(stopped_cluster.log)]

    def started(*more):
        return subprocess.run([*argv, *more], capture_output=True, text=True, timeout=PATIENCE_S, check=False)

    with socket.create_server(("127.0.0.1", 0)) as taken:
        done = started("--port", port := str(taken.getsockname()[1]))
    assert (done.returncode, port in done.stderr) == (flurmd.FAILED, True), done.stderr
    stopped_cluster.start()
    done = started()
    assert (done.returncode, "is in use by another flurmd" in done.stderr) == (flurmd.HELD, True), done.stderr


def test_an_embedded_node_takes_no_module_from_the_current_directory(tmp_path):
    (tmp_path / "click.py").write_text("raise SystemExit('planted')")
    argv = [*command(load(None)), "--help"]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_paths_on_the_command_line_begin_where_they_are_typed(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    given = dict.fromkeys(("node_name", "port", "spool_dir", "munge_key", "cpus", "memory", "controllers", "log_level"))
    found = flurmd._overrides(given | {"munge_key": "my.key", "spool_dir": "/spool"})
    assert (found["munge_key"], found["slurmd.spool_dir"]) == (f"{tmp_path}/my.key", "/spool")


def test_a_node_that_joins_registers_the_processors_that_its_line_says(stopped_cluster):
    cluster = stopped_cluster
    cluster.start("-Z", "--conf", "CPUs=8 Weight=3")
    told = cluster.controller.wait_for(MessageType.MESSAGE_NODE_REGISTRATION_STATUS).record
    assert (told.cpus, told.sockets, told.cores, told.threads) == (8, 8, 1, 1)
    assert told.dynamic_conf == f"NodeName=n1 RealMemory=512 Port={cluster.port} CPUs=8 Weight=3"


@thorough_only
def test_a_line_that_cannot_be_honoured_keeps_the_node_from_starting(stopped_cluster):
    argv = stopped_cluster.command("-Z", "--conf", "CPUs=8 Port=7")
    done = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 2 and "--conf: Port: not allowed here" in done.stderr


@thorough_only
def test_a_daemon_takes_more_jobs_than_its_soft_limit_has_files_and_they_keep_that_limit(stopped_cluster):
    cluster, most = stopped_cluster, 48
    limited = ["sh", "-c", f'ulimit -Sn {most}; exec "$@"', "sh", *cluster.command()]
    with cluster.log.open("ab") as log:
        cluster.process = subprocess.Popen(limited, stdout=log, stderr=log)
    cluster.await_ready()
    assert [cluster.launch(job_id, "sleep 1000") for job_id in range(1, most + 1)] == [0] * most
    assert cluster.launch(99, "ulimit -Sn") == 0
    cluster.ended(99)
    assert cluster.output(99) == f"{most}\n"
