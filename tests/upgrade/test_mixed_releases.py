"""Daemons of the first release beside today's: a site upgrades its controllers and its nodes one after the other."""

from __future__ import annotations

from pathlib import Path

import pytest

from protocol.constants import JobState
from tests.faults.daemons import BASE_STATE
from tests.thorough import thorough_only
from tests.upgrade.released import TODAY, Mixed, unpack


@pytest.fixture(scope="module")
def first(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack(tmp_path_factory.mktemp("first-release"))


def waiting(cluster: Mixed, name: str) -> int:
    """A job that runs until a file is there, and ends with 3 then."""
    job_id = cluster.client.submit(f"while [ ! -e {cluster.place}/{name} ]; do sleep 0.1; done; exit 3", name=name)
    cluster.await_that(f"{name} runs", lambda: state(cluster, job_id) == JobState.RUNNING)
    return job_id


def state(cluster: Mixed, job_id: int) -> int:
    return cluster.client.jobs()[job_id].job_state & BASE_STATE


def end(cluster: Mixed, job_id: int, name: str) -> tuple[int, int]:
    """Let it end; its state and exit status."""
    (cluster.place / name).touch()
    job = cluster.await_end({job_id})[job_id]
    return job.job_state & BASE_STATE, job.exit_code >> 8


@thorough_only
@pytest.mark.parametrize("older", ["node", pytest.param("controller", marks=thorough_only)])
def test_the_first_releases_daemon_works_with_todays(first, older):
    controller, node = (TODAY, first) if older == "node" else (first, TODAY)
    with Mixed(controller, node) as cluster:
        done, failed = cluster.client.submit("true"), cluster.client.submit("exit 5")
        jobs = cluster.await_end({done, failed})
        assert (jobs[done].exit_code, jobs[failed].exit_code >> 8) == (0, 5)
        cancelled, over_a_restart = waiting(cluster, "cancelled"), waiting(cluster, "over-a-restart")
        assert cluster.run("scancel", str(cancelled)).returncode == 0
        assert cluster.await_end({cancelled})[cancelled].job_state & BASE_STATE == JobState.CANCELLED
        cluster.restart_controller()
        assert state(cluster, over_a_restart) == JobState.RUNNING
        assert end(cluster, over_a_restart, "over-a-restart") == (JobState.FAILED, 3)


@thorough_only
@pytest.mark.parametrize("order", ["controller first", pytest.param("node first", marks=thorough_only)])
def test_jobs_of_the_first_release_run_on_through_the_upgrade_of_its_daemons(first, order):
    with Mixed(first, first) as cluster:
        one, other = waiting(cluster, "one"), waiting(cluster, "other")
        steps = [lambda: cluster.restart_controller(TODAY), lambda: cluster.restart_node(TODAY)]
        upgrade, upgrade_the_other = steps if order == "controller first" else steps[::-1]
        upgrade()
        assert end(cluster, one, "one") == (JobState.FAILED, 3)
        upgrade_the_other()
        assert end(cluster, other, "other") == (JobState.FAILED, 3)
        assert cluster.await_end({new := cluster.client.submit("true")})[new].exit_code == 0
