"""`make demo-failover` survives a failover, detects lost and repeated jobs, and always cleans up."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from flurm.cli.demo_failover import DemoError, check_jobs
from flurm.node.processes import descendants, start_time
from tests.support.faults.ha_cluster import ha_skip_reason
from tests.support.slurm.sandbox import Sandbox
from tests.support.transcripts import ROOT
from tests.thorough import thorough_only

pytestmark = pytest.mark.timeout(300)
DEMO = [sys.executable, "-m", "flurm.cli.demo_failover"]
SUCCESS = "No job was lost, and no job ran twice."


def run_demo(command: list[str], while_jobs_run: Callable[[int], None] = lambda pid: None) -> tuple[int, str]:
    """Return the demo's exit status and output, after checking that it left no process or directory behind."""
    output, processes = "", {}
    environment = os.environ | {"MAKEFLAGS": "", "SBATCH_PARTITION": "of-another-cluster"}
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, process_group=0
    ) as demo:
        for line in demo.stdout:
            output += line
            if line.startswith("3. "):
                processes = {pid: pid.start for pid in descendants(demo.pid)}
                while_jobs_run(demo.pid)
    assert processes and "Traceback" not in output, output
    assert [pid for pid, started in processes.items() if start_time(pid) == started] == []
    assert not Path(re.search(r"127\.0\.0\.1, in (.*)\.\n", output)[1]).exists()
    return demo.returncode, output


def test_demo_survives_the_loss_of_the_leader():
    already_installed = [f"VENV={sys.prefix}", f"--old-file={sys.prefix}/.runs", f"--old-file={sys.prefix}/.native"]
    status, output = run_demo(["make", "demo-failover", *already_installed])
    assert status == 0 and SUCCESS in output, output
    assert re.search(r"Kill the leader, (\w+)", output)[1] != re.search(r"new leader is (\w+)", output)[1]


@thorough_only
@pytest.mark.parametrize(
    ("send", "signum"),
    [
        pytest.param(os.killpg, signal.SIGINT, id="ctrl-c"),
        pytest.param(os.killpg, signal.SIGHUP, id="terminal-closed"),
        pytest.param(os.kill, signal.SIGTERM, id="terminated"),
    ],
)
def test_interrupted_demo_cleans_up(send, signum):
    status, output = run_demo(DEMO, lambda pid: send(pid, signum))
    assert status == 128 + signum, output
    assert SUCCESS not in output


@thorough_only
def test_demo_needs_neither_root_nor_munge():
    if reason := ha_skip_reason():
        pytest.skip(reason)
    with Sandbox(munged=False) as sandbox:
        sandbox.expose_paths(
            ROOT / "flurm/__init__.py", Path(sys.executable), Path(os.__file__), Path(sys.executable).resolve()
        )
        result = sandbox.run(DEMO, "alice", timeout_s=280)
    assert (result.exit, result.stderr) == (0, "")
    assert SUCCESS in result.stdout


@pytest.mark.parametrize(
    ("states", "starts"),
    [
        pytest.param({"1": "COMPLETED"}, [], id="never-ran"),
        pytest.param({"1": "COMPLETED"}, ["1", "1"], id="ran-twice"),
        pytest.param({"1": "COMPLETED", "2": "PENDING"}, ["1"], id="submitted-twice"),
        pytest.param({"1": "NODE_FAIL"}, ["1"], id="failed"),
        pytest.param({}, ["1"], id="lost"),
    ],
)
def test_final_check_rejects_a_job_that_did_not_complete_exactly_once(states, starts):
    with pytest.raises(DemoError):
        check_jobs(["1"], states, starts)
