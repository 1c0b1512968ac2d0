"""Retries, expedited requeues and ForceRequeueOnFail under a slurm.conf, with flurmd on n1 and slurmd on n3 and n4."""

import contextlib
import shutil

import pytest

from tests.support.faults.ha_cluster import BIN_DIR
from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import (
    get_job_field,
    kill_slurmd,
    start_real_slurmd,
    submit,
    wait_for_file_text,
    wait_for_job_state,
    wait_for_node_state,
)
from tests.support.slurm.sandbox import Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


@contextlib.contextmanager
def start_site(*lines):
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    conf = slurm_conf(extra_lines=lines)
    with Sandbox() as box:
        box.write("/etc/slurm/flurm.conf", conf)
        conf = conf.replace("ForceRequeueOnFail", "Alloc")  # Slurm 22.05 does not know the flag.
        start_flurm(box, conf, nodes=("n1",), slurm_conf_path="/etc/slurm/flurm.conf")
        for node in ("n3", "n4"):
            start_real_slurmd(box, node, conf)
        for node in ("n1", "n3", "n4"):
            wait_for_node_state(box, node, timeout_s=90)
        yield box


@pytest.fixture(scope="module")
def sandbox():
    with start_site("SlurmctldParameters=enable_expedited_requeue") as box:
        yield box


@pytest.mark.parametrize("nodes", ["n1", "n1,n3", "n3,n4"])
def test_steps_start_in_an_immediate_retry(sandbox, nodes):
    script = "#FLURM --retries=4 --retry-delay=0 --retry-on=75\n"
    script += 'srun true || exit 1\n[ "$SLURM_RESTART_COUNT" = 4 ] || exit 75'
    job = submit(sandbox, f"-w {nodes}", script)
    assert wait_for_job_state(sandbox, job, "COMPLETED", "FAILED", timeout_s=60) == "COMPLETED"


@pytest.mark.keys("SlurmctldParameters.enable_expedited_requeue")
def test_expedited_job_runs_again_without_the_requeue_delay(sandbox):
    command = "echo started; [ $SLURM_RESTART_COUNT ] || sleep 600"
    result = sandbox.run(f"{BIN_DIR}/flurm sbatch --parsable --requeue=expedite -w n3 --wrap '{command}'", "alice")
    assert result.exit == 0, result
    job = result.stdout.strip()
    wait_for_file_text(sandbox, f"/mnt/alice/slurm-{job}.out", "started")
    sandbox.run(f"scontrol update nodename=n3 state=drain reason=test; scontrol requeue {job}")
    wait_for_job_state(sandbox, job, "PENDING")
    shown = sandbox.run(f"{BIN_DIR}/flurm scontrol show job {job}", "alice")
    sandbox.run("scontrol update nodename=n3 state=resume")
    assert "Priority=4294967293" in shown.stdout and "ExpeditedRequeue=Yes" in shown.stdout, shown.stderr
    wait_for_job_state(sandbox, job, "COMPLETED", timeout_s=60)


def test_nodes_are_not_probed_by_default_under_a_slurm_conf():
    with start_site() as box:
        job = submit(box, "-w n1,n4", "echo started; until [ -e cue ]; do sleep 0.1; done; exit 3")
        wait_for_file_text(box, f"/mnt/alice/slurm-{job}.out", "started")
        kill_slurmd(box, "n4")
        box.run("touch cue", "alice")
        wait_for_job_state(box, job, "COMPLETING", "PENDING")
        assert get_job_field(box, job, "Reason") == "NonZeroExitCode"


@pytest.mark.keys("PrologFlags.ForceRequeueOnFail")
def test_failed_prolog_requeues_a_job_with_no_requeue():
    with start_site("Prolog=/bin/false", "PrologFlags=ForceRequeueOnFail") as box:
        for node in ("n1", "n3"):
            job = submit(box, f"--no-requeue -w {node}", "true")
            wait_for_node_state(box, node, "drained", timeout_s=60)
            wait_for_job_state(box, job, "PENDING")
            assert (get_job_field(box, job, "Restarts"), get_job_field(box, job, "Priority")) == ("1", "0")
