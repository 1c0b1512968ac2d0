"""PID files: one daemon holds the lock, and a new daemon terminates it before taking over."""

import os
import signal
import subprocess
import sys

import pytest

from flurm.cli.daemons.daemon import DaemonError, PidFile

HOLDER_SCRIPT = """
import sys, time
from pathlib import Path
from flurm.cli.daemons.daemon import PidFile
PidFile(Path(sys.argv[1])).acquire(print)
print("held", flush=True)
time.sleep(60)
"""


READER_SCRIPT = """
import fcntl, sys, time
with open(sys.argv[1]) as file:
    fcntl.lockf(file, fcntl.LOCK_SH)
    print("read", flush=True)
    time.sleep(60)
"""


def test_pid_file_contains_pid_and_is_world_readable(tmp_path):
    pid_file = PidFile(tmp_path / "d.pid")
    with subprocess.Popen(
        [sys.executable, "-c", HOLDER_SCRIPT, pid_file.path], stdout=subprocess.PIPE, text=True
    ) as holder:
        assert holder.stdout.readline() == "held\n"
        assert pid_file.path.read_text() == f"{holder.pid}\n"
        assert pid_file.path.stat().st_mode & 0o777 == 0o644
        holder.kill()


def test_old_daemon_is_terminated_before_takeover(tmp_path):
    path, messages = tmp_path / "d.pid", []
    with subprocess.Popen([sys.executable, "-c", HOLDER_SCRIPT, path], stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout.readline() == "held\n"
        successor = PidFile(path)
        successor.acquire(messages.append)
        assert holder.wait(10) == -signal.SIGTERM
    assert messages == [f"killing old daemon [{holder.pid}]"]
    successor.remove()
    assert not path.exists()


def test_stale_pid_is_not_signalled(tmp_path):
    path, messages = tmp_path / "d.pid", []
    with subprocess.Popen(["sleep", "60"]) as bystander:
        path.write_text(f"{bystander.pid}\n")
        PidFile(path).acquire(messages.append)
        assert messages == []
        assert bystander.poll() is None
        bystander.kill()


def test_read_lock_does_not_block_daemon(tmp_path):
    path, messages = tmp_path / "d.pid", []
    path.write_text("")
    with subprocess.Popen([sys.executable, "-c", READER_SCRIPT, path], stdout=subprocess.PIPE, text=True) as reader:
        assert reader.stdout.readline() == "read\n"
        PidFile(path).acquire(messages.append)
        assert path.read_text() == f"{os.getpid()}\n"
        assert (messages, reader.poll()) == ([], None)
        reader.kill()


def test_lock_holder_is_terminated_regardless_of_pid_in_file(tmp_path):
    path, messages = tmp_path / "d.pid", []
    with (
        subprocess.Popen([sys.executable, "-c", HOLDER_SCRIPT, path], stdout=subprocess.PIPE, text=True) as holder,
        subprocess.Popen(["sleep", "60"]) as bystander,
    ):
        assert holder.stdout.readline() == "held\n"
        path.write_text(f"{bystander.pid}\n")
        PidFile(path).acquire(messages.append)
        assert holder.wait(10) == -signal.SIGTERM
        assert bystander.poll() is None
        bystander.kill()
    assert messages == [f"killing old daemon [{holder.pid}]"]


def test_missing_directory_error_names_path(tmp_path):
    with pytest.raises(DaemonError, match=r"missing/d\.pid: No such file"):
        PidFile(tmp_path / "missing" / "d.pid").acquire(print)
