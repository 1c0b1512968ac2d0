"""A full, frozen or corrupt history store on one controller is bypassed, reported and repaired."""

import contextlib
import json
import sqlite3
import threading
import time

import pytest
import sqlalchemy as sa
from structlog.testing import capture_logs

from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag
from protocol.errno import Errno
from protocol.wire import Bits
from tests.support.accounting.replicas import TIMEOUT_S, Replicas, corrupt_table, job_filter, start_flurmdbd
from tests.support.ports import free_ports
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = pytest.mark.timeout(180)
OTHER_UID = 71001


@pytest.fixture
def cluster(tmp_path):
    with Replicas(tmp_path, **{"slurm.PrivateData": "jobs"}) as replicas:
        replicas.run_jobs(2)
        assert replicas.sacct("c3") == replicas.ids
        yield replicas


def corrupt(cluster, name):
    """Restart a controller with a corrupt jobs table."""
    cluster.stop(name)
    corrupt_table(cluster.store(name), "flurm_jobs")
    cluster.start(name)


@contextlib.contextmanager
def _before_each_statement(cluster, name, action):
    """Call `action` with the cursor before each SQL statement on a controller's store."""
    engine, active = cluster.env(name).accounts.store.database()._engine, [action]
    sa.event.listen(engine, "before_cursor_execute", lambda _, cursor, *rest: [hook(cursor) for hook in active])
    try:
        yield
    finally:
        active.clear()
        engine.dispose()


@contextlib.contextmanager
def full_store(cluster, name):
    """Make a controller's store run out of space for the duration of the block."""
    with _before_each_statement(cluster, name, lambda cursor: cursor.execute("PRAGMA max_page_count=1")):
        cluster.run_jobs(40)
        yield


@contextlib.contextmanager
def frozen_store(cluster, name):
    """Block every SQL statement on a controller's store for the duration of the block."""
    thawed = threading.Event()
    with _before_each_statement(cluster, name, lambda cursor: thawed.wait(2 * TIMEOUT_S)):
        try:
            yield
        finally:
            thawed.set()


@contextlib.contextmanager
def locked_store(cluster, name):
    """Hold an exclusive lock on a controller's store for the duration of the block."""
    with contextlib.closing(sqlite3.connect(cluster.store(name))) as connection:
        connection.execute("BEGIN EXCLUSIVE")
        cluster.run_jobs(1)
        yield


def assert_reported(cluster, name, logs, message):
    """Assert that a store fault shows in the status, health check, metrics, log and `storage check`."""
    wait_until(lambda: message in cluster.failure(name), TIMEOUT_S)
    wait_until(lambda: "accounting" in json.loads(cluster.http(name, "/health")).get("failing", {}), TIMEOUT_S)
    assert "flurm_accounting_store_failing 1.0" in cluster.http(name, "/metrics")
    wait_until(lambda: any(message in str(entry) for entry in logs if entry["log_level"] != "debug"))
    checked = cluster.flurm(name, "storage check --running")
    assert checked.exit_code == 1 and message in checked.output


@thorough_only
@pytest.mark.parametrize(
    ("fault", "message"), [(full_store, "is full"), (frozen_store, "frozen"), (locked_store, "locked")]
)
def test_temporary_fault_is_bypassed_and_reported_until_it_ends(cluster, fault, message):
    with capture_logs() as logs, fault(cluster, "c3"):
        assert cluster.sacct("c3") == cluster.ids
        assert_reported(cluster, "c3", logs, message)
    wait_until(lambda: "flurm_accounting_store_failing 0.0" in cluster.http("c3", "/metrics"), TIMEOUT_S)
    assert cluster.stored("c3") == cluster.ids


@thorough_only
def test_corrupt_store_is_bypassed_reported_and_repaired(cluster, monkeypatch):
    monkeypatch.setattr("flurm.controller.ha.scrubber.Scrubber._repair_history", lambda self: None)  # not by itself
    corrupt(cluster, "c3")
    with capture_logs() as logs:
        assert cluster.sacct("c3") == cluster.ids
        assert_reported(cluster, "c3", logs, "repair-history")
    repaired = cluster.flurm("c3", "storage repair-history")
    assert repaired.exit_code == 0, repaired.output
    assert cluster.flurm("c3", "storage check --running").exit_code == 0
    assert cluster.stored("c3") == cluster.ids
    assert any(cluster.store("c3").parent.glob("history.db.replaced-*"))


@thorough_only
def test_without_a_healthy_store_queries_fail_and_repair_changes_nothing(cluster):
    for name in ("c1", "c2", "c3"):
        cluster.stored(name)
        corrupt(cluster, name)
    with pytest.raises(PersistentRpcError, match="damaged"):
        cluster.sacct("c3")
    refused = cluster.flurm("c3", "storage repair-history")
    assert refused.exit_code == 1 and "nothing was changed" in refused.output
    assert not any(cluster.store("c3").parent.glob("history.db.replaced-*"))


def test_forwarded_queries_have_the_results_and_permissions_of_local_ones(cluster, monkeypatch):
    cluster.store("c3").unlink()
    assert cluster.sacct("c3", OTHER_UID) == []
    monkeypatch.setattr("flurm.controller.accounting.query_failover.CHUNK_BYTES", 200)
    comment = w.DbdModifyJob(job_filter(cluster.ids[:1]), w.DbJob(derived_es="checked"))
    with cluster.connect("c3", OTHER_UID) as other_user, pytest.raises(PersistentRpcError) as error:
        other_user.ask(Dbd.DBD_MODIFY_JOB, comment)
    assert error.value.code == Errno.SLURM_NO_CHANGE_IN_DATA
    now_s = int(time.time())
    period = {"with_usage": 1, "usage_start": now_s - 7200, "usage_end": now_s + 7200}
    jobs = job_filter(cluster.ids)
    jobs.step_list.append(w.SelectedStep(array_bitmap=Bits(100, 1 << 99)))
    requests = {
        Dbd.DBD_GET_JOBS_COND: jobs,
        Dbd.DBD_GET_EVENTS: w.DbEventCond(),
        Dbd.DBD_GET_RESVS: w.DbReservationCond(),
        Dbd.DBD_GET_TXN: w.DbTxnCond(),
        Dbd.DBD_GET_ASSOCS: w.DbAssocCond(flags=AssocCondFlag.WITH_USAGE, **period),
        Dbd.DBD_GET_USERS: w.DbUserCond(
            assoc_cond=w.DbAssocCond(flags=AssocCondFlag.WITH_USAGE, **period), with_assocs=1
        ),
        Dbd.DBD_GET_WCKEYS: w.DbWckeyCond(**period),
        Dbd.DBD_FIX_RUNAWAY_JOB: w.DbdJobs([w.DbJob(jobid=99)]),
    }
    with cluster.connect("c3") as faulty, cluster.connect("c1") as healthy:
        faulty.ask(Dbd.DBD_MODIFY_JOB, comment)
        faulty.ask(Dbd.DBD_FINI, w.DbdFini(commit=1))
        cluster.await_applied()
        assert healthy.ask(Dbd.DBD_GET_JOBS_COND, comment.cond).items[0].derived_es == "checked"
        forwarded = cluster.env("c3").accounts.forwarded_queries
        for msg_type, request in requests.items():
            assert faulty.ask(msg_type, request) == healthy.ask(msg_type, request)
        assert cluster.env("c3").accounts.forwarded_queries == forwarded + len(requests)
        assert [each.name for each in faulty.ask(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(**period)).items] == ["three"]
    assert cluster.flurm("c3", "audit").output.count("cancel") == len(cluster.ids)


@thorough_only
def test_frozen_audit_trail_on_leader_does_not_delay_events_to_dbd(tmp_path):
    (port,) = free_ports(1)
    with (
        Replicas(tmp_path, daemon_port=port) as cluster,
        frozen_store(cluster, "c1"),
        start_flurmdbd(tmp_path, port) as process,
    ):
        try:
            cluster.run_jobs(2)
            cluster.await_all_jobs(cluster.sacct, "c1")
        finally:
            process.kill()
