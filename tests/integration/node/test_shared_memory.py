"""Memory limits on a node without a memory cgroup."""

import os
import subprocess
import sys

import pytest

from flurm.node import usage_history
from flurm.node.step_events import StepEnded
from flurm.node.stepd.manager import OUT_OF_MEMORY
from tests.support.node.harness import TIMEOUT_S, USER, batch_spec
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

FORK_POOL_SCRIPT = """exec python3 -c '
import os, signal
data = b"x" * (40 << 20)
for _ in range(4):
    if not os.fork():
        {worker}
        signal.pause()
{parent}'"""
# The stepd records a usage sample about once a second, and checks the limit at the same rate.
AWAIT_SAMPLES = 3


@thorough_only
def test_pages_that_forked_workers_share_count_once(node):
    ready, finish = node.fifo("ready"), node.fifo("finish")
    script = FORK_POOL_SCRIPT.format(worker="pass", parent='open("ready", "w").close(); open("finish").read(1)')
    with finish.open("r+b", buffering=0) as gate:
        node.launcher.launch(batch_spec(1, script, node.work, memory_mib=120))
        ready.read_text()
        target_samples = usage_history.read_usage_history(node.spool, 1).count(b"\n") + AWAIT_SAMPLES
        wait_until(
            lambda: (
                usage_history.read_usage_history(node.spool, 1).count(b"\n") >= target_samples
                or not node.launcher.running_steps()
            ),
            TIMEOUT_S,
        )
        gate.write(b"x")
        assert node.wait_for(StepEnded, 1).wait_status == 0


def test_private_pages_of_forked_workers_add_up(node):
    script = FORK_POOL_SCRIPT.format(worker="copy = data.upper()", parent="signal.pause()")
    assert node.run(1, script, memory_mib=120).wait_status == OUT_OF_MEMORY


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_without_cap_sys_ptrace_reads_the_pss_of_another_user():
    script = FORK_POOL_SCRIPT.format(worker="input(); os._exit(0)", parent="print(flush=True); input()")
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(["sh", "-c", script], user=USER.pw_uid, env={"PATH": os.defpath}, **streams) as pool:
        pool.stdout.readline()
        code = f"import os; from flurm.portable.processes import pss_of; print(pss_of({pool.pid}) >> 20, os.geteuid())"
        restricted = ["setpriv", "--bounding-set=-sys_ptrace", "--inh-caps=-sys_ptrace", sys.executable, "-c", code]
        pss_mib, euid = map(int, subprocess.check_output(restricted).split())
    assert 8 <= pss_mib < 20
    assert euid == 0
