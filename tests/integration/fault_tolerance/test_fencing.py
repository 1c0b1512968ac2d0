"""Fenced jobs on real controllers and node daemons: two runs never write at the same time."""

import json
import signal

import pytest

from flurm.otp.release import PACKAGES, build_release
from tests.support.faults.fenced_cluster import FencedCluster
from tests.support.faults.ha_cluster import BIN_DIR, ha_skip_reason
from tests.support.faults.hot_upgrade_helpers import copy_source
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.skipif(bool(ha_skip_reason()), reason=str(ha_skip_reason()))]

WRITES_PER_EXPIRY = 75
"""One writer needs longer for this many writes than the leader waits for a lease of the default duration."""


@pytest.fixture(scope="module")
def shared_cluster():
    with FencedCluster() as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    yield shared_cluster
    shared_cluster.command("scancel -u root")
    shared_cluster.command("srun -N2 true")  # An idle node gets no job until it has confirmed its cleanup.
    shared_cluster.wait_for_nodes()


def wait_for_writes(cluster, job_id, count):
    target = len(cluster.writes(job_id)) + count
    cluster.wait_until("the job keeps writing", lambda: len(cluster.writes(job_id)) >= target)


def wait_for_rerun(cluster, job_id):
    cluster.wait_until("the second run writes", lambda: cluster.writers(job_id, 1))


def assert_first_run_dies_without_overlap(cluster, job_id):
    cluster.wait_until("the first run is gone", lambda: not cluster.process_states(job_id, 0))
    runs = [run for run, _, _ in cluster.writes(job_id)]
    assert runs == sorted(runs)


def test_fenced_job_completes_and_leaves_no_lease(cluster):
    job_id = cluster.submit("srun echo hello", "-N2")
    cluster.wait_until("the job completes", lambda: cluster.field(job_id, "State") == "COMPLETED")
    assert cluster.sandbox.read(f"{CLUSTER_DIR}/slurm-{job_id}.out") == "hello\nhello\n"
    cluster.wait_until("the leases are deleted", lambda: not cluster.command(f"ls {CLUSTER_DIR}/spool.*/leases/*"))


@pytest.mark.parametrize("action", ["true", "scontrol update nodename={node} state=down reason=test"])
def test_partitioned_run_is_frozen_before_the_rerun_and_killed_later(cluster, action):
    job_id = cluster.start_writers()
    node = cluster.field(job_id, "BatchHost")
    cluster.set_link(node, "down")
    cluster.command(action.format(node=node))
    wait_for_rerun(cluster, job_id)
    assert cluster.process_states(job_id, 0) == {"T"}
    cluster.set_link(node, "up")
    assert_first_run_dies_without_overlap(cluster, job_id)
    cluster.command(f"scontrol update nodename={node} state=resume")


def test_run_is_frozen_although_flurmd_was_killed(cluster):
    job_id = cluster.start_writers()
    node = cluster.field(job_id, "BatchHost")
    cluster.kill(node)
    wait_for_rerun(cluster, job_id)
    assert cluster.process_states(job_id, 0) == {"T"}
    cluster.start_node(node)
    assert_first_run_dies_without_overlap(cluster, job_id)


def test_launch_that_waited_in_a_stopped_flurmd_never_runs(cluster):
    cluster.kill("n1", signal.SIGSTOP)
    job_id = cluster.submit("bash writer")
    wait_for_rerun(cluster, job_id)
    cluster.kill("n1", signal.SIGCONT)
    cluster.wait_until("n1 is back", lambda: cluster.command("sinfo -h -n n1 -o %T") == "idle")
    assert not cluster.writers(job_id, 0)


def test_leader_change_and_flurmd_restart_cost_no_run(cluster):
    job_id = cluster.start_writers(nodes=2)
    leader = cluster.wait_for_leader()
    cluster.kill(leader)
    cluster.kill("n2", signal.SIGTERM)
    cluster.start_node("n2")
    wait_for_writes(cluster, job_id, 3 * WRITES_PER_EXPIRY)
    cluster.start(leader)
    cluster.wait_for_leader()
    assert (cluster.field(job_id, "State"), cluster.field(job_id, "RestartCnt")) == ("RUNNING", "0")


def test_loss_of_all_controllers_pauses_the_run_and_extends_its_limit(cluster):
    job_id = cluster.start_writers(nodes=2)
    end_s = int(cluster.field(job_id, "EndTime"))
    for name in cluster.members:
        cluster.kill(name)
    cluster.wait_until("the run is frozen", lambda: cluster.process_states(job_id, 0) == {"T"})
    for name in cluster.members:
        cluster.start(name)
    cluster.wait_until("the run continues", lambda: cluster.process_states(job_id, 0) == {"S"})
    cluster.wait_until("the limit is extended", lambda: int(cluster.field(job_id, "EndTime") or 0) > end_s)
    assert cluster.field(job_id, "RestartCnt") == "0"


def test_cancelled_run_with_a_lease_handles_sigterm(cluster):
    job_id = cluster.submit("exec bash writer")
    wait_for_writes(cluster, job_id, 1)
    cluster.command(f"scancel {job_id}")
    cluster.wait_until("the handler runs", lambda: cluster.writes(job_id)[-1][2] == "TERM")


def test_flurmd_kills_a_step_that_lost_both_stepd_and_guard(cluster):
    job_id = cluster.start_writers()
    started = json.loads(cluster.command(f"cat {CLUSTER_DIR}/spool.*/job{job_id:05}.0.batch/started"))
    pids = f"{started['manager_pid']} {started['session']}"
    cluster.command(f"kill -STOP {pids}; kill -KILL {pids}")
    assert_first_run_dies_without_overlap(cluster, job_id)


@pytest.mark.parametrize("node", ["n1", "n2"])
def test_surviving_node_kills_the_run_without_a_grace_period(cluster, node):
    job_id = cluster.start_writers(nodes=2)
    cluster.set_link(node, "down")
    cluster.wait_until("the job is ready to run again", lambda: cluster.field(job_id, "State") == "PENDING")
    assert cluster.process_states(job_id, 0) == {"T"}
    cluster.set_link(node, "up")
    assert_first_run_dies_without_overlap(cluster, job_id)


def assert_first_run_outlasts_its_lease(cluster, job_id):
    wait_for_writes(cluster, job_id, 3 * WRITES_PER_EXPIRY)
    assert (cluster.field(job_id, "State"), cluster.field(job_id, "RestartCnt")) == ("RUNNING", "0")


def test_full_spool_and_a_new_fenced_job_cost_no_run(cluster):
    leases = f"{CLUSTER_DIR}/spool.n1/leases"
    cluster.kill("n1", signal.SIGTERM)  # A running daemon has its own mount namespace.
    assert cluster.sandbox.run(f"mkdir -p {leases}; mount -t tmpfs -o size=64k,mode=700 tmpfs {leases}").exit == 0
    cluster.start_node("n1")
    cluster.command("srun -N2 true")
    try:
        job_id = cluster.start_writers(nodes=2)
        cluster.command(f"cat /dev/zero > {leases}/filler")
        other = cluster.submit("true", "-w n1")
        cluster.wait_until("the other job's lease does not fit", lambda: cluster.command(f"ls {leases}/{other}.*"))
        assert_first_run_outlasts_its_lease(cluster, job_id)
    finally:
        cluster.command(f"rm {leases}/filler; scontrol update nodename=n1 state=resume")


def test_hot_upgrades_and_restarts_in_place_cost_no_run(cluster, tmp_path):
    edits = {
        "actors/flurmd/leases.py": (("MAX_IN_FLIGHT = 16", "MAX_IN_FLIGHT = 17"),),
        "actors/jobs/lease_manager.py": (("did not renew", "failed to renew"),),
    }
    copy_source(release := tmp_path / "9.0", edits)
    build_release(release, "flurm", "9.0", PACKAGES)
    job_id = cluster.start_writers(nodes=2)
    for name, options in (("n1", "--node"), ("n2", "--node --restart"), ("c1", "--cluster")):
        argv = [
            str(BIN_DIR / "flurm"),
            "upgrade",
            *options.split(),
            str(release),
            "--config",
            cluster.config_path(name),
        ]
        result = cluster.sandbox.run([*cluster.command_prefix("c1"), *argv], timeout_s=300)
        assert result.exit == 0 and ("in place" in result.stdout) == (name == "n2"), result
    assert_first_run_outlasts_its_lease(cluster, job_id)
    cluster.kill("n1")
    cluster.wait_until("the job is ready to run again", lambda: cluster.field(job_id, "State") == "PENDING")
    assert cluster.process_states(job_id, 0) == {"T"}
    cluster.start_node("n1")
    assert_first_run_dies_without_overlap(cluster, job_id)
