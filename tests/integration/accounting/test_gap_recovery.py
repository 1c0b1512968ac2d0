"""History that any controller still holds survives outages, snapshots and leader changes, with every backend."""

import contextlib
import shutil

import pytest

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.store import AccountingStore
from flurm.controller.names import STATE_MANAGER
from flurm.otp.debug import replace_state
from tests.support.accounting.replicas import TIMEOUT_S, Replicas, database_server, start_flurmdbd
from tests.support.controller.three_controllers import NAMES
from tests.support.ports import free_ports
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [pytest.mark.timeout(180), thorough_only]


@pytest.fixture
def outage(monkeypatch):
    """The names of the controllers that cannot write to their database, also after a restart."""
    names, write = set(), AccountingStore.write

    def write_unless_down(store, batches):
        if store.directory.parents[1].name in names:
            raise AccountingUnavailableError("injected outage")
        write(store, batches)

    monkeypatch.setattr(AccountingStore, "write", write_unless_down)
    return names


@pytest.fixture
def dbd_cluster(tmp_path):
    """Yield controllers that report to a flurmdbd, which is not running yet."""
    with Replicas(tmp_path, daemon_port=free_ports(1)[0]) as cluster:
        yield cluster


@contextlib.contextmanager
def flurmdbd(cluster):
    """Run the cluster's flurmdbd for the duration of the block."""
    with start_flurmdbd(cluster.directory, cluster.daemon_port) as process:
        try:
            yield
        finally:
            process.kill()


def lose_queue(cluster, name):
    """Restart a controller without its accounting directory."""
    cluster.stop(name)
    shutil.rmtree(cluster.store(name).parent)
    cluster.start(name)


@pytest.mark.parametrize("server", ["postgresql", pytest.param("mariadb", marks=thorough_only)])
def test_leader_with_gap_writes_peer_records_to_shared_database(tmp_path, outage, server):
    with database_server(server) as url, Replicas(tmp_path, accounting_url=url) as cluster:
        outage.update(NAMES)
        cluster.miss_jobs("c3")
        cluster.make_leader("c3")
        outage.remove("c3")
        cluster.await_all_jobs(cluster.stored, "c3")


def test_shared_database_waits_for_the_only_controller_that_has_the_records(tmp_path, outage):
    with database_server("postgresql") as url, Replicas(tmp_path, accounting_url=url) as cluster:
        outage.update(NAMES)
        cluster.miss_jobs("c3")
        lose_queue(cluster, "c2")
        cluster.make_leader("c3")
        cluster.stop("c1")
        outage.clear()
        wait_until(lambda: "only on c1" in cluster.failure("c3"), TIMEOUT_S)
        cluster.start("c1")
        cluster.await_all_jobs(cluster.stored, "c3")


def test_sqlite_stores_that_all_have_different_gaps_complete_each_other(tmp_path, outage):
    with Replicas(tmp_path) as cluster:
        outage.update(NAMES)
        for name in NAMES:
            cluster.miss_jobs(name)
        cluster.run_jobs(1)
        outage.clear()
        for name in NAMES:
            cluster.await_all_jobs(cluster.stored, name)


def test_sqlite_store_is_filled_from_the_rows_and_queues_of_peers_that_cannot_write(tmp_path, outage):
    with Replicas(tmp_path) as cluster:
        cluster.run_jobs(2)
        assert cluster.stored("c1") == cluster.stored("c2") == cluster.ids
        outage.update(("c1", "c2"))
        cluster.run_jobs(2)
        lose_queue(cluster, "c3")
        cluster.await_all_jobs(cluster.stored, "c3")


def test_lost_store_is_copied_although_no_log_entry_follows_the_snapshot(tmp_path):
    with Replicas(tmp_path) as cluster:
        cluster.run_jobs(2)
        lose_queue(cluster, "c3")
        assert cluster.stored("c3") == cluster.ids


def test_history_derived_from_a_divergent_state_is_replaced(tmp_path):
    def shift_job_ids(state):
        state.cluster = state.cluster.with_(next_job_id=100)
        return state

    with Replicas(tmp_path) as cluster:
        cluster.run_jobs(2)
        replace_state(cluster.controllers["c3"].system, STATE_MANAGER, shift_job_ids)
        cluster.run_jobs(2)
        wait_until(lambda: cluster.env("c3").verifier.repairs, TIMEOUT_S)
        cluster.run_jobs(1)
        cluster.await_all_jobs(cluster.stored, "c3")


def test_leader_with_a_gap_sends_the_records_of_its_peers_to_the_daemon(dbd_cluster):
    dbd_cluster.miss_jobs("c3")
    dbd_cluster.make_leader("c3")
    with flurmdbd(dbd_cluster):
        dbd_cluster.await_all_jobs(dbd_cluster.sacct, "c3")


def test_daemon_waits_for_the_only_controller_that_has_the_records(dbd_cluster):
    dbd_cluster.miss_jobs("c3")
    lose_queue(dbd_cluster, "c2")
    dbd_cluster.make_leader("c3")
    dbd_cluster.stop("c1")
    dbd_cluster.run_jobs(1)
    with flurmdbd(dbd_cluster):
        wait_until(
            lambda: "only on c1" in dbd_cluster.failure("c3") or dbd_cluster.env("c3").published.cluster.reported_index,
            TIMEOUT_S,
        )
        dbd_cluster.start("c1")
        dbd_cluster.await_all_jobs(dbd_cluster.sacct, "c3")


def test_restart_from_snapshots_does_not_wait_for_a_controller_that_stays_down(dbd_cluster):
    with flurmdbd(dbd_cluster):
        dbd_cluster.run_jobs(1)
        dbd_cluster.await_all_jobs(dbd_cluster.sacct, "c1")
        dbd_cluster.stop("c3")
        for name in ("c2", "c1"):
            dbd_cluster.snapshot(name)
            wait_until(lambda name=name: not dbd_cluster.env(name).accounts.outboxes[1].pending_batches, TIMEOUT_S)
            dbd_cluster.stop(name)
            dbd_cluster.start(name)
        dbd_cluster.run_jobs(1)
        dbd_cluster.await_all_jobs(dbd_cluster.sacct, "c1")


def test_audit_trail_is_complete_after_a_snapshot_under_a_daemon(dbd_cluster):
    dbd_cluster.miss_jobs("c3")
    assert dbd_cluster.flurm("c3", "audit").output.count("cancel") == len(dbd_cluster.ids)
