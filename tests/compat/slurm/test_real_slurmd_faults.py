"""Real slurmd under FLURM when a node daemon or the controller dies, a script fails or a job times out."""

import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import FlurmDaemons, spawn_daemon, start_flurm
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
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

CONF = slurm_conf() + f"Epilog={CLUSTER_DIR}/epilog\nProlog={CLUSTER_DIR}/prolog\n"
PROLOG = f"""#!/bin/sh
[ ! -e {CLUSTER_DIR}/prolog-fails ]
"""
EPILOG = f"""#!/bin/sh
echo $SLURM_JOB_ID $SLURM_JOB_UID $SLURM_JOB_USER $SLURM_JOB_PARTITION >> {CLUSTER_DIR}/epilog.txt
"""
SETTINGS = "heartbeat_interval = 1000\nnode_down_threshold = 3\n"


@dataclass
class SlurmdSite:
    """A sandbox with FLURM's controller and real slurmd as n3 and n4."""

    sandbox: Sandbox
    flurm: FlurmDaemons
    timeout_job: str
    """A job submitted to n4 at setup that sleeps past its one-minute time limit."""
    timeout_job_start_s: float


@pytest.fixture(scope="module")
def site() -> Iterator[SlurmdSite]:
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with Sandbox() as box:
        box.write(f"{CLUSTER_DIR}/prolog", PROLOG, mode=0o755)
        box.write(f"{CLUSTER_DIR}/epilog", EPILOG, mode=0o755)
        flurm = start_flurm(box, CONF, nodes=(), settings=SETTINGS)
        for node in ("n3", "n4"):
            start_real_slurmd(box, node, CONF)
        for node in ("n3", "n4"):
            wait_for_node_state(box, node)
        timeout_job = submit(box, "-w n4 -t 1", "echo ready; sleep 600")
        yield SlurmdSite(box, flurm, timeout_job, time.monotonic())


def test_epilog_under_real_slurmd_gets_job_variables(site: SlurmdSite) -> None:
    job = submit(site.sandbox, "-w n3 -p long", "sleep 60")
    wait_for_job_state(site.sandbox, job, "RUNNING")
    assert site.sandbox.run(f"scancel {job}", "alice").exit == 0
    wait_for_node_state(site.sandbox, "n3")
    assert f"{job} 1001 alice long\n" in site.sandbox.read(f"{CLUSTER_DIR}/epilog.txt")


def test_unexecutable_script_fails_job_without_draining_node(site: SlurmdSite) -> None:
    job = site.sandbox.run("echo '#!/no/such/shell' | sbatch --parsable -w n3", "alice").stdout.strip()
    wait_for_job_state(site.sandbox, job, "FAILED")
    wait_for_node_state(site.sandbox, "n3")
    assert site.sandbox.run("sinfo -h -n n3 -R").stdout == ""


def test_failed_prolog_drains_node_and_holds_job(site: SlurmdSite) -> None:
    site.sandbox.write(f"{CLUSTER_DIR}/prolog-fails", "")
    job = submit(site.sandbox, "-w n3", "true")
    wait_for_node_state(site.sandbox, "n3", "drained")
    site.sandbox.run(["rm", f"{CLUSTER_DIR}/prolog-fails"])
    assert site.sandbox.run("sinfo -h -n n3 -p debug -o %E").stdout == "Prolog error\n"
    assert get_job_field(site.sandbox, job, "JobState") == "PENDING"
    assert get_job_field(site.sandbox, job, "Reason") == "launch_failed_requeued_held"
    assert site.sandbox.run("scontrol update nodename=n3 state=resume").exit == 0
    assert site.sandbox.run(f"scontrol release {job}").exit == 0
    assert site.sandbox.run(f"scontrol update jobid={job} starttime=now").exit == 0
    wait_for_job_state(site.sandbox, job, "COMPLETED")


def test_exit_code_survives_slurmd_restart(site: SlurmdSite) -> None:
    ended, running = (submit(site.sandbox, "-w n3", c) for c in ("sleep 1; exit 7", "sleep 4; exit 8"))
    for job in (ended, running):
        wait_for_job_state(site.sandbox, job, "RUNNING")
    kill_slurmd(site.sandbox, "n3")
    start_real_slurmd(site.sandbox, "n3", CONF)
    for job, code in ((ended, "7:0"), (running, "8:0")):
        wait_for_job_state(site.sandbox, job, "FAILED", timeout_s=40)
        assert get_job_field(site.sandbox, job, "ExitCode") == code
    wait_for_node_state(site.sandbox, "n3")


def test_exit_code_survives_controller_restart(site: SlurmdSite) -> None:
    ended, running = (submit(site.sandbox, "-w n3", c) for c in ("sleep 1; exit 17", "sleep 6; exit 18"))
    for job in (ended, running):
        wait_for_job_state(site.sandbox, job, "RUNNING")
    kill_controller(site.sandbox, site.flurm)
    wait_for_process_exit(site.sandbox, "sleep 1")
    site.flurm.controller = spawn_daemon(site.sandbox, "flurm")
    for job, code in ((ended, "17:0"), (running, "18:0")):
        wait_for_job_state(site.sandbox, job, "FAILED", timeout_s=60)
        assert get_job_field(site.sandbox, job, "ExitCode") == code
    wait_for_node_state(site.sandbox, "n3")


def test_exit_code_survives_restart_of_controller_and_slurmd(site: SlurmdSite) -> None:
    ended, running = (submit(site.sandbox, "-w n3", c) for c in ("sleep 1; exit 27", "sleep 7; exit 28"))
    for job in (ended, running):
        wait_for_job_state(site.sandbox, job, "RUNNING")
    kill_controller(site.sandbox, site.flurm)
    kill_slurmd(site.sandbox, "n3")
    wait_for_process_exit(site.sandbox, "sleep 1")
    site.flurm.controller = spawn_daemon(site.sandbox, "flurm")
    start_real_slurmd(site.sandbox, "n3", CONF)
    for job, code in ((ended, "27:0"), (running, "28:0")):
        wait_for_job_state(site.sandbox, job, "FAILED", timeout_s=60)
        assert get_job_field(site.sandbox, job, "ExitCode") == code
    wait_for_node_state(site.sandbox, "n3")


def test_job_cancelled_while_slurmd_is_down_ends_after_restart(site: SlurmdSite) -> None:
    job = submit(site.sandbox, "-w n3", "echo ready; sleep 60")
    wait_for_file_text(site.sandbox, f"/mnt/alice/slurm-{job}.out", "ready")
    kill_slurmd(site.sandbox, "n3")
    assert site.sandbox.run(f"scancel {job}", "alice").exit == 0
    start_real_slurmd(site.sandbox, "n3", CONF)
    wait_for_job_state(site.sandbox, job, "CANCELLED", timeout_s=40)
    wait_for_node_state(site.sandbox, "n3")
    wait_for_process_exit(site.sandbox, "sleep 60")


def kill_controller(sandbox: Sandbox, flurm: FlurmDaemons) -> None:
    sandbox.run("kill -KILL $(pgrep -f '^[^ ]*python[^ ]* [^ ]*flurm foreground')")
    flurm.controller.wait()


def wait_for_process_exit(sandbox: Sandbox, command: str, timeout_s: float = 20) -> None:
    deadline = time.monotonic() + timeout_s
    while sandbox.run(["pgrep", "-x", "-f", command]).exit == 0:
        assert time.monotonic() < deadline, f"{command} is still running"
        time.sleep(0.05)


def test_job_is_requeued_when_slurmd_dies_and_reruns_after_node_returns(site: SlurmdSite) -> None:
    job = submit(site.sandbox, "-w n3 -o gone-%j.txt --open-mode=append", "echo run $SLURM_RESTART_COUNT; sleep 60")
    wait_for_file_text(site.sandbox, f"/mnt/alice/gone-{job}.txt", "run")
    kill_slurmd(site.sandbox, "n3")
    wait_for_node_state(site.sandbox, "n3", "mixed*")
    wait_for_node_state(site.sandbox, "n3", "down*")
    assert wait_for_job_state(site.sandbox, job, "PENDING")
    assert get_job_field(site.sandbox, job, "Restarts") == "1"
    start_real_slurmd(site.sandbox, "n3", CONF)
    wait_for_node_state(site.sandbox, "n3")
    eligible_s = site.sandbox.run(f"date +%s -d {get_job_field(site.sandbox, job, 'EligibleTime')}").stdout
    assert int(eligible_s) > time.time() + 60  # This slurmd would skip the Prolog if the job restarted immediately.
    assert site.sandbox.run(f"scontrol update jobid={job} starttime=now").exit == 0
    wait_for_file_text(site.sandbox, f"/mnt/alice/gone-{job}.txt", "run 1", timeout_s=40)
    assert get_job_field(site.sandbox, job, "JobState") == "RUNNING"
    assert site.sandbox.run(f"scancel {job}", "alice").exit == 0
    wait_for_node_state(site.sandbox, "n3")


def test_job_under_real_slurmd_ends_at_time_limit(site: SlurmdSite) -> None:
    wait_for_job_state(
        site.sandbox, site.timeout_job, "TIMEOUT", timeout_s=site.timeout_job_start_s + 75 - time.monotonic()
    )
    wait_for_node_state(site.sandbox, "n4")
    assert "DUE TO TIME LIMIT" in site.sandbox.read(f"/mnt/alice/slurm-{site.timeout_job}.out")
    assert get_job_field(site.sandbox, site.timeout_job, "ExitCode") == "0:15"


@pytest.mark.trixie
def test_slurmd_24_11_runs_jobs_and_rejoins_after_controller_state_loss() -> None:
    if reason := skip_reason("24.11"):
        pytest.skip(reason)
    with Sandbox(chroots.ensure()) as sandbox:
        flurm = start_flurm(sandbox, slurm_conf(), nodes=("n1",), settings=SETTINGS)
        start_real_slurmd(sandbox, "n3", slurm_conf(), foreign=True)
        for node in ("n1", "n3"):
            wait_for_node_state(sandbox, node)
        assert "Version=24.11" in sandbox.run("scontrol show node n3").stdout
        job = submit(sandbox, "-w n3 --mem=300", "echo $SLURMD_NODENAME $SLURM_MEM_PER_NODE; id -un; exit 3")
        wait_for_job_state(sandbox, job, "FAILED")
        assert sandbox.read(f"/mnt/alice/slurm-{job}.out") == "n3 300\nalice\n"
        assert get_job_field(sandbox, job, "ExitCode") == "3:0"
        two_node_job = submit(sandbox, "-w n[1,3] -N 2", "sleep 60")
        wait_for_job_state(sandbox, two_node_job, "RUNNING")
        assert sandbox.run(f"scancel {two_node_job}", "alice").exit == 0
        for node in ("n1", "n3"):
            wait_for_node_state(sandbox, node)
        kill_controller(sandbox, flurm)
        sandbox.run(f"rm -r {CLUSTER_DIR}/flurm")
        spawn_daemon(sandbox, "flurm")
        wait_for_node_state(sandbox, "n3")
