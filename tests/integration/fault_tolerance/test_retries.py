"""End-to-end tests of retries and failure probes, on three controllers and two flurmd nodes without a slurm.conf."""

import signal

import pytest

from tests.support.faults.ha_cluster import BIN_DIR, HaCluster, ha_skip_reason
from tests.support.slurm.real_slurmd import get_job_field, wait_for_file_text, wait_for_job_state
from tests.thorough import thorough_only

pytestmark = thorough_only

DIRECTORY = "/mnt/alice"
FAIL_ON_CUE = """echo run ${SLURM_RESTART_COUNT:-0}
[ $SLURM_RESTART_COUNT ] && exit 0
until [ -e cue-$SLURM_JOB_ID ]; do sleep 0.1; done
exit 3"""


@pytest.fixture(scope="module")
def cluster():
    if reason := ha_skip_reason():
        pytest.skip(reason)
    with HaCluster(node_down_threshold=100) as started:  # Heartbeats cannot be what detects a dead node.
        yield started


def sbatch(cluster, options, body, arguments=""):
    cluster.wait_for_nodes()
    cluster.sandbox.write(f"{DIRECTORY}/job.sh", f"#!/bin/sh\n#FLURM {options}\n{body}\n")
    result = cluster.sandbox.run(f"sbatch --parsable -D {DIRECTORY} {arguments} {DIRECTORY}/job.sh", timeout_s=120)
    assert result.exit == 0, result
    return result.stdout.strip()


def wait_for_output(cluster, job, text):
    wait_for_file_text(cluster.sandbox, f"{DIRECTORY}/slurm-{job}.out", text, 60)


def wait_for_accounting(cluster, job, expected, options="-X"):
    command = f"sacct -D -n -P {options} -j {job} -o state,exitcode"
    cluster.wait_until(f"sacct shows {expected}", lambda: sacct(cluster, command) == expected.split())


def sacct(cluster, command):
    return cluster.command(f"FLURM_CONF={cluster.config_path('c1')} {BIN_DIR}/flurm {command}").split()


def replace_leader(cluster):
    leader = cluster.wait_for_leader()
    cluster.kill(leader)
    cluster.wait_for_leader(tuple(name for name in cluster.members if name != leader), other_than=leader)
    cluster.start(leader)


def test_sbatch_wait_sees_the_final_result_and_every_run_is_accounted(cluster):
    job = sbatch(cluster, "--retries=3", '[ "$SLURM_RESTART_COUNT" = 2 ] || exit 3', "--wait")
    wait_for_accounting(cluster, job, "FAILED|3:0 FAILED|3:0 COMPLETED|0:0")


def test_failure_on_healthy_nodes_stays_a_failure(cluster):
    job = sbatch(cluster, "", "exit 3", "-N2")
    wait_for_accounting(cluster, job, "FAILED|3:0 FAILED|3:0", options="")


@pytest.mark.parametrize("options", ["", "--signal=KILL", "--signal=KILL --batch"])
def test_cancelled_job_is_not_retried(cluster, options):
    job = sbatch(cluster, "--retries=3", "srun sh -c 'echo started; sleep 600'")
    wait_for_output(cluster, job, "started")
    cluster.command(f"scancel {options} {job}")
    wait_for_job_state(cluster.sandbox, job, "CANCELLED", "FAILED", timeout_s=60)
    assert get_job_field(cluster.sandbox, job, "Restarts") == "0"


def test_max_failures_cancels_the_rest_of_an_array(cluster):
    job = sbatch(cluster, "--max-failures=2", "exit 1", "--array=0-19%1")
    cluster.wait_until("the array has ended", lambda: not cluster.command(f"squeue -h -j {job}"))
    lines = cluster.command(f"squeue -h -t all -j {job} -o %T/%r").split()
    assert sorted(lines) == ["CANCELLED/ArrayMaxFailures", *["FAILED/NonZeroExitCode"] * 2]


def test_job_that_fails_with_a_dead_node_runs_again_without_it(cluster):
    job = sbatch(cluster, "--no-fence", FAIL_ON_CUE, "-N1-2")
    wait_for_output(cluster, job, "run 0")
    cluster.kill("n2")
    try:
        cluster.command(f"touch {DIRECTORY}/cue-{job}")
        wait_for_job_state(cluster.sandbox, job, "COMPLETED", timeout_s=60)
    finally:
        cluster.start_node("n2")
    wait_for_accounting(cluster, job, "NODE_FAIL|1:0 COMPLETED|0:0")


def test_retry_does_not_wait_for_a_second_dead_node(cluster):
    job = sbatch(cluster, "--retries=1 --no-fence", FAIL_ON_CUE, "-N1-2")
    wait_for_output(cluster, job, "run 0")
    cluster.kill("n2")
    try:
        cluster.command("scontrol update nodename=n1 state=down reason=test; scontrol update nodename=n1 state=resume")
        wait_for_job_state(cluster.sandbox, job, "COMPLETED", timeout_s=60)
    finally:
        cluster.start_node("n2")


def test_retry_count_survives_a_leader_change(cluster):
    body = FAIL_ON_CUE.replace("&& exit 0", "|| exit 3")
    job = sbatch(cluster, "--retries=2", body)
    wait_for_output(cluster, job, "run 1")
    replace_leader(cluster)
    cluster.command(f"touch {DIRECTORY}/cue-{job}")
    wait_for_job_state(cluster.sandbox, job, "FAILED", timeout_s=60)
    assert get_job_field(cluster.sandbox, job, "Restarts") == "2"


def test_new_leader_finishes_a_probe(cluster):
    job = sbatch(cluster, "", FAIL_ON_CUE, "-N2 --no-requeue")
    wait_for_output(cluster, job, "run 0")
    cluster.kill("n2", signal.SIGSTOP)  # Its pings last until they time out.
    try:
        cluster.command(f"touch {DIRECTORY}/cue-{job}")
        cluster.wait_until("the probe has begun", lambda: get_job_field(cluster.sandbox, job, "ExitCode") == "3:0")
        replace_leader(cluster)
        wait_for_job_state(cluster.sandbox, job, "NODE_FAIL", timeout_s=60)
    finally:
        cluster.kill("n2", signal.SIGCONT)
