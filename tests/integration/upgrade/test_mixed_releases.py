"""Daemons of the first release with current ones, as when controllers and nodes are upgraded in turn."""

from __future__ import annotations

from pathlib import Path

import pytest

from protocol.constants import JobState
from tests.support.faults.daemons import BASE_STATE_MASK
from tests.support.upgrade.releases import CURRENT_SOURCE, MixedCluster, unpack_release
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def first_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(tmp_path_factory.mktemp("first-release"))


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
@pytest.mark.parametrize("older", ["node", pytest.param("controller", marks=thorough_only)])
def test_first_release_daemon_works_with_current_one(first_release, older):
    controller, node = (CURRENT_SOURCE, first_release) if older == "node" else (first_release, CURRENT_SOURCE)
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
@pytest.mark.parametrize("order", ["controller first", pytest.param("node first", marks=thorough_only)])
def test_jobs_keep_running_through_upgrade_from_first_release(first_release, order):
    with MixedCluster(first_release, first_release) as cluster:
        job_a, job_b = start_gated_job(cluster, "one"), start_gated_job(cluster, "other")
        steps = [lambda: cluster.restart_controller(CURRENT_SOURCE), lambda: cluster.restart_node(CURRENT_SOURCE)]
        upgrade_first, upgrade_second = steps if order == "controller first" else steps[::-1]
        upgrade_first()
        assert finish_gated_job(cluster, job_a, "one") == (JobState.FAILED, 3)
        upgrade_second()
        assert finish_gated_job(cluster, job_b, "other") == (JobState.FAILED, 3)
        assert cluster.wait_for_jobs({new := cluster.client.submit("true")})[new].exit_code == 0
