"""`flurm ssh` and `flurm dev` under a site's slurm.conf, on nodes with flurmd and with Slurm's slurmd."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.support.hosts import sessions
from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import start_real_slurmd, submit, wait_for_job_state, wait_for_node_state
from tests.support.slurm.sandbox import Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.support.transcripts import ROOT
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.slurm, sessions.needs_ssh]
FLURM = Path(sys.executable).with_name("flurm")


@pytest.fixture(scope="module")
def sandbox():
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with Sandbox() as box:
        box.expose_paths(ROOT, Path(sys.prefix), Path(sys.base_prefix), openssh := sessions.find_openssh())
        box.run(sessions.show_openssh(openssh))
        box.write("/etc/slurm/slurm.conf", slurm_conf())
        start_flurm(box, slurm_conf(), nodes=("n1",))
        start_real_slurmd(box, "n3", slurm_conf())
        for node in ("n1", "n3"):
            wait_for_node_state(box, node)
        yield box


def test_shell_opens_in_a_job_of_slurms_sbatch_although_terminals_lack_their_group(sandbox):
    sandbox.run("mount -t devpts -o newinstance,mode=600,ptmxmode=666 devpts /dev/pts")
    wait_for_job_state(sandbox, job := submit(sandbox, "-w n1", "sleep 999"), "RUNNING")
    result = sandbox.run(f"script -qec \"{FLURM} ssh -t {job} 'tty; printenv SLURM_JOB_ID'\" /dev/null", "alice")
    assert result.stdout.endswith(f"/dev/pts/0\r\n{job}\r\n"), result
    assert sandbox.run(f"squeue -hs -j {job} -o %j", "alice").stdout.count("ssh") == 1


def test_slurmd_node_is_refused(sandbox):
    wait_for_job_state(sandbox, job := submit(sandbox, "-w n3", "sleep 999"), "RUNNING")
    assert "n3 runs Slurm's slurmd" in sandbox.run(f"{FLURM} ssh {job} true", "alice").stderr
    sandbox.run(f"scancel {job}")
    result = sandbox.run(f"{FLURM} dev -w n3", "alice")
    assert result.exit
    assert "slurmd" in result.stderr
