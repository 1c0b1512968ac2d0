"""Running jobs survive when a controller and a node are upgraded in turn, or are both stopped for it."""

from pathlib import Path

import pytest

from protocol.constants import JobState
from tests.support.faults.daemons import BASE_STATE_MASK
from tests.support.upgrade.releases import (
    CURRENT_SOURCE,
    FIRST_RELEASE,
    RELEASE_0_2_0,
    RELEASE_0_3_0,
    RELEASE_0_4_0,
    RELEASE_0_5_0,
    SECOND_RELEASE,
    MixedCluster,
    unpack_release,
)
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def previous_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(tmp_path_factory.mktemp("previous-release"), RELEASE_0_5_0)


def start_gated_job(cluster: MixedCluster, name: str) -> int:
    """Start a job that runs until the file `name` exists and then exits with status 3. Return its ID."""
    job_id = cluster.client.submit(f"while [ ! -e {cluster.directory}/{name} ]; do sleep 0.1; done; exit 3", name=name)
    cluster.wait_until(f"{name} runs", lambda: job_state(cluster, job_id) == JobState.RUNNING)
    return job_id


def job_state(cluster: MixedCluster, job_id: int) -> int:
    return cluster.client.jobs()[job_id].job_state & BASE_STATE_MASK


def finish_gated_job(cluster: MixedCluster, job_id: int, name: str) -> tuple[int, int]:
    """Let a gated job end, and return (state, exit status)."""
    (cluster.directory / name).touch()
    job = cluster.wait_for_jobs({job_id})[job_id]
    return job.job_state & BASE_STATE_MASK, job.exit_code >> 8


@thorough_only
@pytest.mark.parametrize("older", ["node", "controller"])
def test_previous_release_daemon_works_with_current_one(previous_release, older):
    controller, node = (CURRENT_SOURCE, previous_release) if older == "node" else (previous_release, CURRENT_SOURCE)
    with MixedCluster(controller, node) as cluster:
        succeeded, failed = cluster.client.submit("true"), cluster.client.submit("exit 5")
        jobs = cluster.wait_for_jobs({succeeded, failed})
        assert (jobs[succeeded].exit_code, jobs[failed].exit_code >> 8) == (0, 5)
        cancelled, survivor = start_gated_job(cluster, "cancelled"), start_gated_job(cluster, "over-a-restart")
        assert cluster.run("scancel", str(cancelled)).returncode == 0
        assert cluster.wait_for_jobs({cancelled})[cancelled].job_state & BASE_STATE_MASK == JobState.CANCELLED
        cluster.restart_controller()
        assert job_state(cluster, survivor) == JobState.RUNNING
        assert finish_gated_job(cluster, survivor, "over-a-restart") == (JobState.FAILED, 3)


@thorough_only
@pytest.mark.parametrize("order", ["controller first", "node first"])
def test_jobs_keep_running_through_upgrade_from_previous_release(previous_release, order):
    with MixedCluster(previous_release, previous_release) as cluster:
        job_a, job_b = start_gated_job(cluster, "one"), start_gated_job(cluster, "other")
        steps = [lambda: cluster.restart_controller(CURRENT_SOURCE), lambda: cluster.restart_node(CURRENT_SOURCE)]
        upgrade_first, upgrade_second = steps if order == "controller first" else steps[::-1]
        upgrade_first()
        assert finish_gated_job(cluster, job_a, "one") == (JobState.FAILED, 3)
        upgrade_second()
        assert finish_gated_job(cluster, job_b, "other") == (JobState.FAILED, 3)
        assert cluster.wait_for_jobs({new := cluster.client.submit("true")})[new].exit_code == 0


@thorough_only
@pytest.mark.parametrize("commit", [FIRST_RELEASE, SECOND_RELEASE, RELEASE_0_2_0, RELEASE_0_3_0, RELEASE_0_4_0])
def test_jobs_of_an_older_release_survive_when_all_daemons_are_stopped_for_the_upgrade(tmp_path, commit):
    old = unpack_release(tmp_path, commit)
    with MixedCluster(old, old) as cluster:
        script = "#FLURM was a comment in this release" if commit in (FIRST_RELEASE, SECOND_RELEASE) else "true"
        running, held = start_gated_job(cluster, "running"), cluster.client.submit(script, priority=0)
        cluster.restart_all(CURRENT_SOURCE)
        assert finish_gated_job(cluster, running, "running") == (JobState.FAILED, 3)
        fenced = cluster.run("submit", "--fence", "--output=/dev/null", "--parsable", "true")
        assert cluster.run("scontrol", "release", str(held)).returncode == 0
        job_ids = {held, int(fenced.stdout)}
        jobs = cluster.wait_for_jobs(job_ids)
        assert {jobs[job_id].job_state & BASE_STATE_MASK for job_id in job_ids} == {JobState.COMPLETE}
