"""Releases without job fault tolerance work with the current one, and an upgrade turns the features on."""

import pytest

from tests.support.upgrade.releases import (
    CURRENT_SOURCE,
    LAST_WITHOUT_FAULT_TOLERANCE,
    SECOND_RELEASE,
    MixedCluster,
    pythonpath_prefix,
    unpack_release,
)
from tests.thorough import thorough_only

pytestmark = thorough_only

FAILS_ONCE = 'echo "run ${SLURM_RESTART_COUNT:-0}"; [ "$SLURM_RESTART_COUNT" = 1 ]'


@pytest.fixture(scope="module", params=[SECOND_RELEASE, LAST_WITHOUT_FAULT_TOLERANCE])
def old(request, tmp_path_factory):
    return unpack_release(tmp_path_factory.mktemp("release"), request.param)


def submit_fenced(cluster):
    return cluster.run("submit", "--fence", "--output=/dev/null", "--parsable", "true")


def test_old_node_daemon_runs_retries_and_no_fenced_job(old, tmp_path):
    with MixedCluster(CURRENT_SOURCE, old) as cluster:
        job_id = cluster.client.submit(f"#FLURM --retries=1\n{FAILS_ONCE}", std_out=str(tmp_path / "out"))
        assert cluster.wait_for_jobs({job_id})[job_id].exit_code == 0
        assert (tmp_path / "out").read_text() == "run 0\nrun 1\n"
        assert "Run 1 on n1: exited with code 1" in cluster.run("why", str(job_id)).stdout
        assert "need a current flurmd" in submit_fenced(cluster).stderr


def test_upgrade_of_the_controller_keeps_queued_scripts_and_turns_fault_tolerance_on(old):
    with MixedCluster(old, CURRENT_SOURCE, heartbeat_interval=600_000, heartbeat_timeout=1_800_000) as cluster:
        failed, held = cluster.client.submit("exit 3"), cluster.client.submit("#FLURM is a comment", priority=0)
        cluster.wait_for_jobs({failed})
        assert "exited with code 3" in cluster.run("why", str(failed)).stdout
        assert "does not support" in submit_fenced(cluster).stderr
        cluster.kill_controller()
        cluster.config.write_text(cluster.config.read_text().replace("[flurm]\n", "[flurm]\nquarantine = true\n"))
        cluster.command_prefix = pythonpath_prefix(CURRENT_SOURCE)
        cluster.start()
        fenced = int(cluster.wait_until("the node can fence", lambda: submit_fenced(cluster).stdout))
        assert cluster.run("scontrol", "release", str(held)).returncode == 0
        jobs = cluster.wait_for_jobs({held, fenced})
        assert (jobs[held].exit_code, jobs[fenced].exit_code) == (0, 0)
        for name in ("nodes_enforce_time_limits", "quarantine"):
            assert cluster.evaluate(f"system.env.published.cluster.settings.{name}")
