"""Nothing of a job gets away when it is killed."""

import subprocess
import sys

PATIENCE_S = 20

MANAGER = """
import os, signal, subprocess
from flurm.node import processes
script = subprocess.Popen(["sh", "-c", "sleep 600 & echo; wait"], process_group=0, stdout=subprocess.PIPE)
script.stdout.readline()
found = processes.table.children_of
# what it has forked is born after the look
processes.table.children_of = lambda pid: found(pid) if pid == os.getpid() else []
processes.kill_own()
assert script.wait() == -signal.SIGKILL
assert script.stdout.read() == b""  # ends with the last process that could print
"""


def test_a_job_does_not_fork_its_way_out_of_being_killed():
    manager = [sys.executable, "-c", MANAGER]
    done = subprocess.run(manager, start_new_session=True, timeout=PATIENCE_S, capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
