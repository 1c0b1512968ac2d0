"""A node daemon does not start beside the steps of Slurm's slurmd."""

import socket
import subprocess
import sys

import pytest

from flurm.node.daemon import SpoolHeldError
from flurm.node.predecessor import check_is_gone
from flurm.portable import IS_LINUX

LISTEN = """
import socket, sys
with open("/proc/self/comm", "w") as name: name.write("slurmstepd")
own = socket.socket(socket.AF_UNIX); own.bind("n1_42.4294967291"); own.listen()
print(flush=True); sys.stdin.read()
"""


@pytest.mark.skipif(not IS_LINUX, reason="Slurm runs on Linux")
def test_a_step_of_slurmd_keeps_its_node_for_as_long_as_it_runs(tmp_path):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-S", "-c", LISTEN], cwd=tmp_path, **pipes) as step:
        step.stdout.readline()
        with pytest.raises(SpoolHeldError, match="still runs job 42 on n1"):
            check_is_gone(tmp_path, "n1")
        check_is_gone(tmp_path, "n2")
    check_is_gone(tmp_path, "n1")


def test_the_sockets_of_other_programs_and_a_missing_spool_keep_nothing(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as own:
        own.bind("n1_42.0")
        own.listen()
        assert check_is_gone(tmp_path, "n1") is None
    assert check_is_gone(tmp_path / "missing", "n1") is None
