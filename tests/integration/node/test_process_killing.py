"""Tests that no process of a job escapes when the job is killed."""

import subprocess
import sys

TIMEOUT_S = 20

STEPD_SCRIPT = """
import os, signal, subprocess
from flurm.node import processes
script = subprocess.Popen(["sh", "-c", "sleep 600 & echo; wait"], process_group=0, stdout=subprocess.PIPE)
script.stdout.readline()
found = processes.table.children_of
# Hide the script's children, as if they were forked after the scan.
processes.table.children_of = lambda pid: found(pid) if pid == os.getpid() else []
processes.kill_descendants()
assert script.wait() == -signal.SIGKILL
assert script.stdout.read() == b""  # EOF means that every writer has exited.
"""


def test_job_cannot_escape_kill_by_forking():
    command = [sys.executable, "-c", STEPD_SCRIPT]
    result = subprocess.run(command, start_new_session=True, timeout=TIMEOUT_S, capture_output=True, check=False)
    assert (result.returncode, result.stderr) == (0, b"")
