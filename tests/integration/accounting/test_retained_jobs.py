"""Every controller keeps purged jobs for `job_retention` and then deletes them, with every database."""

import contextlib

import pytest

from flurm.accounting import backend
from flurm.accounting.history import retained_jobs
from flurm.controller.accounting import embedded
from tests.support.accounting.replicas import TIMEOUT_S, Replicas, database_server
from tests.support.controller.three_controllers import NAMES
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, pytest.mark.timeout(180)]


@pytest.fixture(autouse=True)
def _frequent_expiry(monkeypatch):
    monkeypatch.setenv("FLURM_CONF", "")  # The commands set it in this process.
    monkeypatch.setattr(backend, "MAINTENANCE_INTERVAL_S", 0.5)
    monkeypatch.setattr(embedded, "EXPIRY_INTERVAL_S", 0.5)


def count_rows(cluster, name):
    with cluster.env(name).accounts.store.flushed_database().reading() as connection:
        return connection.exec_driver_sql("SELECT count(*) FROM flurm_texts").scalar()


def test_controller_that_missed_a_job_shows_and_retries_it(tmp_path):
    with Replicas(tmp_path) as cluster:
        cluster.miss_jobs("c3")
        cluster.make_leader("c3")
        cluster.await_all_jobs(cluster.stored, "c3")
        cluster.stop("c1")
        assert "JobState=CANCELLED" in cluster.flurm("c3", f"show {cluster.ids[0]}").output
        assert "Submitted job" in cluster.flurm("c3", f"retry --cancelled {cluster.ids[0]}").output


def test_every_controller_deletes_expired_jobs(tmp_path):
    with Replicas(tmp_path, job_retention="8s") as cluster:
        cluster.run_jobs(1)
        assert all(count_rows(cluster, name) for name in NAMES)
        wait_until(lambda: not any(count_rows(cluster, name) for name in NAMES), TIMEOUT_S)


@pytest.mark.parametrize("server", ["postgresql", "mariadb"])
def test_database_server_keeps_jobs_within_the_users_limit(tmp_path, monkeypatch, server):
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Replicas(tmp_path, accounting_url=stack.enter_context(database_server(server))))
        cluster.run_jobs(1)
        assert "JobState=CANCELLED" in cluster.flurm("c1", f"show {cluster.ids[0]}").output
        monkeypatch.setattr(retained_jobs, "MAX_BYTES_PER_USER", 1)
        wait_until(lambda: not count_rows(cluster, "c1"), TIMEOUT_S)
