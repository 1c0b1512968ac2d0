"""History that any controller still holds survives outages, snapshots and leader changes, with every backend."""

import contextlib
import shutil

import pytest

from actors.accounting import embedded
from actors.names import STATE_MANAGER
from flurm.accounting.books import Books
from flurm.accounting.errors import Away
from flurm.otp.debug import replace_state
from tests.accounting.replicas import TIMEOUT_S, Replicas, daemon, database_server
from tests.application.controllers import until
from tests.application.three import NAMES
from tests.ports import free_ports
from tests.thorough import thorough_only

pytestmark = pytest.mark.timeout(180)


@pytest.fixture
def outage(monkeypatch):
    """The names of the controllers that cannot write to their database, also after a restart."""
    names, write = set(), Books.write

    def write_unless_down(books, batches):
        if books.directory.parents[1].name in names:
            raise Away("injected outage")
        write(books, batches)

    monkeypatch.setattr(Books, "write", write_unless_down)
    return names


@pytest.fixture
def reporting(tmp_path):
    """Controllers that report to a flurmdbd, which is not running yet."""
    with Replicas(tmp_path, daemon_port=free_ports(1)[0]) as cluster:
        yield cluster


@contextlib.contextmanager
def flurmdbd(cluster):
    with daemon(cluster.place, cluster.daemon_port) as process:
        try:
            yield
        finally:
            process.kill()


def lose_queue(cluster, name):
    cluster.stop(name)
    shutil.rmtree(cluster.store(name).parent)
    cluster.start(name)


@pytest.mark.parametrize("server", ["postgresql", pytest.param("mariadb", marks=thorough_only)])
def test_leader_with_a_gap_writes_the_records_of_its_peers_to_a_shared_database(tmp_path, outage, server):
    with database_server(server) as url, Replicas(tmp_path, accounting_url=url) as cluster:
        outage.update(NAMES)
        cluster.miss_jobs("c3")
        cluster.lead("c3")
        outage.remove("c3")
        cluster.await_all_jobs(cluster.stored, "c3")


@thorough_only
def test_shared_database_waits_for_the_only_controller_that_has_the_records(tmp_path, outage):
    with database_server("postgresql") as url, Replicas(tmp_path, accounting_url=url) as cluster:
        outage.update(NAMES)
        cluster.miss_jobs("c3")
        lose_queue(cluster, "c2")
        cluster.lead("c3")
        cluster.stop("c1")
        outage.clear()
        until(lambda: "only on c1" in cluster.failure("c3"), TIMEOUT_S)
        cluster.start("c1")
        cluster.await_all_jobs(cluster.stored, "c3")


@thorough_only
def test_sqlite_stores_that_all_have_different_gaps_complete_each_other(tmp_path, outage):
    with Replicas(tmp_path) as cluster:
        outage.update(NAMES)
        for name in NAMES:
            cluster.miss_jobs(name)
        cluster.run_jobs(1)
        outage.clear()
        for name in NAMES:
            cluster.await_all_jobs(cluster.stored, name)


@thorough_only
def test_sqlite_store_is_filled_from_the_rows_and_queues_of_peers_that_cannot_write(tmp_path, outage):
    with Replicas(tmp_path) as cluster:
        cluster.run_jobs(2)
        assert cluster.stored("c1") == cluster.stored("c2") == cluster.ids
        outage.update(("c1", "c2"))
        cluster.run_jobs(2)
        lose_queue(cluster, "c3")
        cluster.await_all_jobs(cluster.stored, "c3")


@thorough_only
def test_lost_store_is_copied_although_no_log_entry_follows_the_snapshot(tmp_path):
    with Replicas(tmp_path) as cluster:
        cluster.run_jobs(2)
        lose_queue(cluster, "c3")
        assert cluster.stored("c3") == cluster.ids


@thorough_only
def test_history_derived_from_a_divergent_state_is_replaced(tmp_path):
    def shift_job_ids(state):
        state.cluster = state.cluster.with_(next_job_id=100)
        return state

    with Replicas(tmp_path) as cluster:
        cluster.run_jobs(2)
        replace_state(cluster.controllers["c3"].system, STATE_MANAGER, shift_job_ids)
        cluster.run_jobs(2)
        until(lambda: cluster.env("c3").verifier.repairs, TIMEOUT_S)
        cluster.run_jobs(1)
        cluster.await_all_jobs(cluster.stored, "c3")


@thorough_only
@pytest.mark.parametrize("peers", ["current", "older release"])
def test_leader_with_a_gap_sends_the_records_of_its_peers_to_the_daemon(reporting, peers, monkeypatch):
    if peers == "older release":
        monkeypatch.setattr(embedded, "CALLS", ("history", "opening", "unsent"))
    reporting.miss_jobs("c3")
    reporting.lead("c3")
    with flurmdbd(reporting):
        reporting.await_all_jobs(reporting.sacct, "c3")


@thorough_only
def test_daemon_waits_for_the_only_controller_that_has_the_records(reporting):
    reporting.miss_jobs("c3")
    lose_queue(reporting, "c2")
    reporting.lead("c3")
    reporting.stop("c1")
    reporting.run_jobs(1)
    with flurmdbd(reporting):
        until(
            lambda: "only on c1" in reporting.failure("c3") or reporting.env("c3").published.cluster.reported_index,
            TIMEOUT_S,
        )
        reporting.start("c1")
        reporting.await_all_jobs(reporting.sacct, "c3")


@thorough_only
def test_restart_from_snapshots_does_not_wait_for_a_controller_that_stays_down(reporting):
    with flurmdbd(reporting):
        reporting.run_jobs(1)
        reporting.await_all_jobs(reporting.sacct, "c1")
        reporting.stop("c3")
        for name in ("c2", "c1"):
            reporting.snapshot(name)
            until(lambda name=name: not reporting.env(name).accounts.outboxes[1].waiting, TIMEOUT_S)
            reporting.stop(name)
            reporting.start(name)
        reporting.run_jobs(1)
        reporting.await_all_jobs(reporting.sacct, "c1")


@thorough_only
def test_audit_trail_is_complete_after_a_snapshot_under_a_daemon(reporting):
    reporting.miss_jobs("c3")
    assert reporting.flurm("c3", "audit").output.count("cancel") == len(reporting.ids)
