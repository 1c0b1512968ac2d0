"""Debian's slurmd 22.05 under a FLURM controller, alone and in one partition with flurmd nodes."""

import json
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from protocol.constants import MessageType
from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import (
    get_job_field,
    start_real_slurmd,
    submit,
    wait_for_file_text,
    wait_for_job_state,
    wait_for_node_state,
)
from tests.support.slurm.sandbox import MUNGE_KEY, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    """Start a FLURM controller with flurmd on n1 and n2 and real slurmd on n3 and n4."""
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with Sandbox() as box:
        box.write("/etc/slurm/slurm.conf", slurm_conf())
        start_flurm(box, slurm_conf(), nodes=("n1", "n2"))
        for node in ("n3", "n4"):
            start_real_slurmd(box, node, slurm_conf())
        for node in ("n1", "n2", "n3", "n4"):
            wait_for_node_state(box, node)
        yield box


def test_real_slurmd_registers_with_its_own_version(sandbox: Sandbox) -> None:
    assert "Version=22.05.8" in sandbox.run("scontrol show node n3").stdout


def test_real_slurmd_runs_a_batch_job_and_reports_it_complete(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n3", "echo $SLURMD_NODENAME; id -un; pwd")
    wait_for_job_state(sandbox, job, "COMPLETED")
    assert sandbox.read(f"/mnt/alice/slurm-{job}.out") == "n3\nalice\n/mnt/alice\n"
    assert get_job_field(sandbox, job, "ExitCode") == "0:0"


def test_real_slurmd_reports_job_exit_code(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n4", "exit 17")
    wait_for_job_state(sandbox, job, "FAILED")
    assert get_job_field(sandbox, job, "ExitCode") == "17:0"


@pytest.mark.parametrize("node", ["n1", "n3"])
def test_output_directory_with_job_id_can_be_created_after_submission(sandbox: Sandbox, node: str) -> None:
    script = f"mkdir -p logs; id=$(sbatch --parsable -w {node} -o logs/%j/out --wrap 'exit 3')"
    job = sandbox.run(f"{script}; sleep 0.5; mkdir -p logs/$id; echo $id", "alice").stdout.strip()
    wait_for_job_state(sandbox, job, "FAILED")
    assert (get_job_field(sandbox, job, "ExitCode"), sandbox.read(f"/mnt/alice/logs/{job}/out")) == ("3:0", "")


@thorough_only
def test_job_fails_soon_if_output_directory_never_appears(sandbox: Sandbox) -> None:
    job = sandbox.run("sbatch --parsable -w n3 -o nowhere/out --wrap true", "alice").stdout.strip()
    wait_for_job_state(sandbox, job, "FAILED")


def test_a_job_under_real_slurmd_is_cancelled(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n3", "sleep 60")
    wait_for_job_state(sandbox, job, "RUNNING")
    assert sandbox.run(f"scancel {job}", "alice").exit == 0
    wait_for_job_state(sandbox, job, "CANCELLED")
    wait_for_node_state(sandbox, "n3")
    assert "CANCELLED" in sandbox.read(f"/mnt/alice/slurm-{job}.out")


@thorough_only
def test_real_slurmd_answers_pings(sandbox: Sandbox) -> None:
    # SlurmdTimeout is 15 s, so an unresponsive node would be down after three ping intervals.
    registered = sandbox.run("scontrol show node n3").stdout
    deadline = time.monotonic() + 18
    while time.monotonic() < deadline:
        assert sandbox.run("sinfo -h -n n3,n4 -p debug -o %T").stdout.split() == ["idle"], registered
        time.sleep(1)


def test_slurmd_and_flurmd_nodes_share_partition(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-a 1-4 --exclusive -o node-%a.txt", "echo $SLURMD_NODENAME; sleep 1")
    wait_for_job_state(sandbox, job, "\n".join(["COMPLETED"] * 4))
    ran_on = {sandbox.read(f"/mnt/alice/node-{task}.txt").strip() for task in range(1, 5)}
    assert ran_on == {"n1", "n2", "n3", "n4"}


def test_job_spanning_flurmd_and_slurmd_completes(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n2,n3 -N 2", "echo $SLURM_JOB_NODELIST")
    wait_for_job_state(sandbox, job, "COMPLETED")
    assert sandbox.read(f"/mnt/alice/slurm-{job}.out") == "n[2-3]\n"
    wait_for_node_state(sandbox, "n2")
    wait_for_node_state(sandbox, "n3")


def test_job_spanning_two_slurmd_and_one_flurmd_completes(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n[2-4] -N 3", "echo $SLURM_JOB_NODELIST $SLURM_JOB_CPUS_PER_NODE")
    wait_for_job_state(sandbox, job, "COMPLETED")
    assert sandbox.read(f"/mnt/alice/slurm-{job}.out") == "n[2-4] 1(x3)\n"
    for node in ("n2", "n3", "n4"):
        wait_for_node_state(sandbox, node)


def test_job_with_slurmd_batch_host_is_cancelled_on_all_nodes(sandbox: Sandbox) -> None:
    assert sandbox.run("scontrol update nodename=n[1-2] state=drain reason=test").exit == 0
    job = submit(sandbox, "-w n[3-4] -N 2", "sleep 60")
    wait_for_job_state(sandbox, job, "RUNNING")
    assert sandbox.run(f"scancel {job}", "alice").exit == 0
    for node in ("n3", "n4"):
        wait_for_node_state(sandbox, node)
    assert sandbox.run("scontrol update nodename=n[1-2] state=resume").exit == 0


def test_batch_script_under_real_slurmd_handles_signal(sandbox: Sandbox) -> None:
    script = 'trap "echo got USR1; exit 5" USR1; echo ready; while :; do sleep 0.1; done'
    sandbox.write("/mnt/alice/trap.sh", f"#!/bin/bash\n{script}\n", "alice", 0o755)
    job = sandbox.run("sbatch --parsable -w n3 trap.sh", "alice").stdout.strip()
    wait_for_file_text(sandbox, f"/mnt/alice/slurm-{job}.out", "ready")
    assert sandbox.run(f"scancel -s USR1 -b {job}", "alice").exit == 0
    wait_for_job_state(sandbox, job, "FAILED")
    assert sandbox.read(f"/mnt/alice/slurm-{job}.out") == "ready\ngot USR1\n"
    assert get_job_field(sandbox, job, "ExitCode") == "5:0"


def test_full_signal_reaches_script_children_under_real_slurmd(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n4", "echo ready; sleep 60; echo woken")
    wait_for_file_text(sandbox, f"/mnt/alice/slurm-{job}.out", "ready")
    assert sandbox.run(f"scancel --full -s INT {job}", "alice").exit == 0
    assert wait_for_job_state(sandbox, job, "FAILED", "COMPLETED")
    wait_for_node_state(sandbox, "n4")


def test_array_tasks_under_real_slurmd_get_array_variables(sandbox: Sandbox) -> None:
    command = "echo $SLURM_ARRAY_JOB_ID $SLURM_ARRAY_TASK_ID $SLURM_ARRAY_TASK_COUNT $SLURM_ARRAY_TASK_MAX"
    job = submit(sandbox, "-w n3 -a 3,5 -o task-%a.txt", command)
    wait_for_job_state(sandbox, job, "COMPLETED\nCOMPLETED")
    assert sandbox.read("/mnt/alice/task-3.txt") == f"{job} 3 2 5\n"
    assert sandbox.read("/mnt/alice/task-5.txt") == f"{job} 5 2 5\n"


def test_real_slurmd_receives_job_memory(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n4 --mem=300", "echo $SLURM_MEM_PER_NODE")
    wait_for_job_state(sandbox, job, "COMPLETED")
    assert sandbox.read(f"/mnt/alice/slurm-{job}.out") == "300\n"


def test_a_job_requeued_from_real_slurmd_runs_there_again(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n3 -o again-%j.txt --open-mode=append", "echo run $SLURM_RESTART_COUNT; sleep 60")
    wait_for_file_text(sandbox, f"/mnt/alice/again-{job}.txt", "run")
    assert sandbox.run(f"scontrol requeue {job}", "alice").exit == 0
    wait_for_node_state(sandbox, "n3")
    assert get_job_field(sandbox, job, "Reason") == "BeginTime"
    assert sandbox.run(f"scontrol update jobid={job} starttime=now", "alice").exit == 0
    wait_for_file_text(sandbox, f"/mnt/alice/again-{job}.txt", "run 1")
    assert get_job_field(sandbox, job, "JobState") == "RUNNING"
    assert sandbox.run(f"scancel {job}", "alice").exit == 0
    wait_for_node_state(sandbox, "n3")


def ping_through(sandbox: Sandbox, port: int, nodes: str, width: int) -> dict[str, int]:
    """Ping `nodes` through the daemon at `port` and return the response type by node."""
    script = Path(__file__).parents[2] / "support/slurm/ping_tree.py"
    result = sandbox.run([sys.executable, str(script), MUNGE_KEY, str(port), nodes, str(width)])
    assert result.exit == 0, result.stderr
    responses: dict[str, int] = json.loads(result.stdout)
    return responses


@pytest.mark.parametrize("width", (1, 2, 16))
@pytest.mark.parametrize(("port", "forward_to"), ((17001, "n3,n2,n4"), (17003, "n1,n4,n2")))
def test_request_is_forwarded_through_slurmd_and_flurmd(
    sandbox: Sandbox, port: int, forward_to: str, width: int
) -> None:
    responses = ping_through(sandbox, port, forward_to, width)
    assert responses == dict.fromkeys(("", *forward_to.split(",")), MessageType.RESPONSE_PING_SLURMD)


@pytest.mark.parametrize("port", (17001, 17003))
def test_flurmd_reports_forward_failure_like_slurmd(sandbox: Sandbox, port: int) -> None:
    responses = ping_through(sandbox, port, "n9,n2,n4", 1)
    assert responses.pop("n9") == MessageType.RESPONSE_FORWARD_FAILED
    assert responses == dict.fromkeys(("", "n2", "n4"), MessageType.RESPONSE_PING_SLURMD)
