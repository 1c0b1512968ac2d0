"""Tests that flurmd refuses to start while steps launched by slurmd still run on its node."""

import socket
import subprocess
import sys

import pytest

from flurm.node.daemon_startup import SpoolLockedError
from flurm.node.slurmd_leftovers import check_no_slurmstepd
from flurm.portable import IS_LINUX

FAKE_SLURMSTEPD = """
import socket, sys
with open("/proc/self/comm", "w") as name: name.write("slurmstepd")
own = socket.socket(socket.AF_UNIX); own.bind("n1_42.4294967291"); own.listen()
print(flush=True); sys.stdin.read()
"""


@pytest.mark.skipif(not IS_LINUX, reason="Slurm needs Linux")
def test_running_slurmstepd_blocks_startup_on_its_node(tmp_path):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-S", "-c", FAKE_SLURMSTEPD], cwd=tmp_path, **pipes) as step:
        step.stdout.readline()
        with pytest.raises(SpoolLockedError, match="still runs job 42 on n1"):
            check_no_slurmstepd(tmp_path, "n1")
        check_no_slurmstepd(tmp_path, "n2")
    check_no_slurmstepd(tmp_path, "n1")


def test_unrelated_socket_or_missing_spool_does_not_block_startup(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("n1_42.0")
        listener.listen()
        assert check_no_slurmstepd(tmp_path, "n1") is None
    assert check_no_slurmstepd(tmp_path / "missing", "n1") is None
