"""Tests of databases that are restored, removed, locked or made read-only while in use."""

import sqlite3
import time
from contextlib import closing

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from flurm.accounting.daemon.backend import DbdBackend
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.history import rollup
from flurm.accounting.history.database import Database
from flurm.config import Config
from flurm.core.records.registry import CPU, Account
from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from tests.support.accounting.harness import AccountingHarness
from tests.support.accounting.sandbox import (
    DBD_PID,
    POSTGRES,
    AccountingSandbox,
    Deployment,
    accounting_skip_reason,
    await_completed,
    kill_and_wait,
)
from tests.support.slurm.flurm_cluster import spawn_daemon
from tests.thorough import thorough_only

MARIADB = "mariadb -S /mnt/db/socket"


def requires_database_servers(test):
    """Mark a test as thorough, and skip it if Slurm or the database servers are unavailable."""
    reason = accounting_skip_reason("22.05")
    return thorough_only(pytest.mark.slurm(pytest.mark.skipif(bool(reason), reason=str(reason))(test)))


def execute_sql(file, statements):
    with closing(sqlite3.connect(file)) as connection:
        connection.executescript(statements)


def copy_database(source, target):
    with closing(sqlite3.connect(source)) as source_db, closing(sqlite3.connect(target)) as target_db:
        source_db.backup(target_db)


def open_daemon(directory, **reloaded):
    """Return an in-process flurmdbd as a context manager. The `reloaded` settings apply on reconfigure."""
    config = Config(state_dir=str(directory), accounting_url=f"sqlite:///{directory}/db")
    return closing(DbdBackend(config, lambda: replace(config, **reloaded), None))


def add_account(daemon, name):
    assert daemon.commit(daemon.registry().version, [Account(name, name, name)], ())


def test_flurmdbd_rejects_stale_dump_and_resumes_with_current_one(tmp_path):
    with open_daemon(tmp_path) as daemon:
        for name in ("old", "new"):
            add_account(daemon, name)
            copy_database(tmp_path / "db", tmp_path / name)
        copy_database(tmp_path / "old", tmp_path / "db")
        daemon.store_events("c", [(Dbd.DBD_JOB_START, w.DbdJobStart(job_id=1))], None)
        for operation in (daemon.store.flushed_database, daemon.run_maintenance):
            with pytest.raises(AccountingUnavailableError, match="restart flurmdbd"):
                operation()
        assert daemon.store.outbox.pending_batches and "new" in daemon.registry().accounts
        copy_database(tmp_path / "new", tmp_path / "db")
        daemon.run_maintenance()
        assert not daemon.store.outbox.pending_batches


def test_stale_dump_stays_stale_after_writes_by_another_flurmdbd(tmp_path):
    with open_daemon(tmp_path) as daemon, open_daemon(tmp_path) as restarted:
        add_account(daemon, "old")
        copy_database(tmp_path / "db", tmp_path / "old")
        add_account(daemon, "new")
        copy_database(tmp_path / "old", tmp_path / "db")
        for name in ("a", "b", "c"):
            with pytest.raises(AccountingUnavailableError, match="restart flurmdbd"):
                daemon.run_maintenance()
            add_account(restarted, name)


def test_unwritable_change_is_rejected_before_commit(tmp_path):
    """sacctmgr ignores the reply to the commit."""
    with open_daemon(tmp_path) as daemon:
        with daemon.store.database().reading() as connection:
            connection.exec_driver_sql("PRAGMA query_only = 1")
        with pytest.raises(PersistentRpcError, match="readonly"):
            AccountingHarness.client(daemon)(Dbd.DBD_ADD_CLUSTERS, w.DbdClusters([w.DbCluster(name="x")]))


def test_flurmdbd_logs_that_new_password_needs_restart(tmp_path):
    with open_daemon(tmp_path, accounting_url="mariadb://u:secret@db/d") as daemon, capture_logs() as logs:
        daemon.reconfigure()
    assert "restart" in str(logs) and "secret" not in str(logs)


def test_flurmdbd_logs_ignored_key_on_reconfigure(tmp_path):
    with open_daemon(tmp_path, warnings=("DefaultQOS is without effect",)) as daemon, capture_logs() as logs:
        daemon.reconfigure()
    assert [record["event"] for record in logs] == ["DefaultQOS is without effect"]


def test_late_slurmdbd_database_is_not_treated_as_empty(tmp_path):
    execute_sql(tmp_path / "db", "CREATE TABLE acct_coord_table (name)")
    with open_daemon(tmp_path) as daemon, pytest.raises(AccountingUnavailableError, match="flurm import"):
        daemon.registry()


def test_events_stay_queued_while_database_file_is_moved(harness):
    harness.sacct()
    file = harness.store.directory / "history.db"
    moved, job = file.rename(file.with_name("aside")), harness.run()
    with pytest.raises(AccountingUnavailableError, match="removed or replaced"):
        harness.store.flushed_database()
    moved.rename(file)
    assert [record.jobid for record in harness.sacct()] == [job]


def test_missing_history_table_is_created_at_startup(tmp_path):
    for _ in range(2):
        Database(f"sqlite:///{tmp_path}/db").close()
        execute_sql(tmp_path / "db", "DROP TABLE flurm_steps")


def test_cluster_query_does_not_block_on_locked_history(harness, monkeypatch):
    monkeypatch.setattr("flurm.accounting.history.database._CONNECT_ARGS", {"sqlite": {"timeout": 0}})
    harness.sacct()
    harness.run()
    with closing(sqlite3.connect(harness.store.directory / "history.db")) as locker:
        locker.execute("BEGIN EXCLUSIVE")
        with pytest.raises(AccountingUnavailableError, match="locked"):
            harness.store.flushed_database()
        later_s = time.monotonic() + 5
        monkeypatch.setattr(time, "monotonic", lambda: later_s)
        assert harness.client()(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond())[0].tres_str


def test_day_rolled_up_in_other_time_zone_is_not_shifted_back(harness):
    day_s, west_s = 86400, 6 * 3600
    harness.now_s = 2 * day_s + 12 * 3600
    harness.run(seconds=10)

    def cpu_seconds_on(day):
        cond = w.DbClusterCond(usage_start=day * day_s + west_s, usage_end=(day + 1) * day_s + west_s, with_usage=1)
        (cluster,) = harness.client()(Dbd.DBD_GET_CLUSTERS, cond)
        return sum(record.alloc_secs for record in cluster.accounting_list if record.tres_rec.id == CPU)

    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", "UTC0")
            time.tzset()
            rollup.roll_up_range(harness.store.flushed_database(), day_s, 4 * day_s)
            patch.setenv("TZ", "CST6")
            time.tzset()
            assert (cpu_seconds_on(1), cpu_seconds_on(2)) == (0, 10)
    finally:
        time.tzset()


@requires_database_servers
def test_writes_resume_when_postgresql_becomes_writable():
    with AccountingSandbox(Deployment("embedded", "postgresql", "flurm"), nodes=("n1",)) as sandbox:
        psql = f"{POSTGRES}/psql -h 127.0.0.1 -U postgres template1 -c"
        sandbox.check_output(f"{psql} 'alter database postgres set default_transaction_read_only = on'")
        sandbox.check_output(
            f"{psql} \"select pg_terminate_backend(pid) from pg_stat_activity where datname = 'postgres'\""
        )
        assert "read-only" in sandbox.try_run("srun true; sacct").stderr
        sandbox.check_output(f"{psql} 'alter database postgres reset all'")
        await_completed(sandbox, 1)


@requires_database_servers
def test_script_too_large_for_mariadb_does_not_block_job_records():
    with AccountingSandbox(
        Deployment("flurmdbd", "mariadb", "flurm"), conf=("AccountingStoreFlags=job_script",), nodes=("n1",)
    ) as sandbox:
        sandbox.check_output(f"{MARIADB} -e 'set global max_allowed_packet = 1048576; kill user slurm'")
        sandbox.write("/mnt/root/large", "#!/bin/sh\n" + "# padding\n" * 200_000)
        sandbox.check_output("sbatch large; srun true")
        await_completed(sandbox, 2)
        assert "max_allowed_packet" in sandbox.read("/mnt/cluster/dbd.log")


@requires_database_servers
@pytest.mark.parametrize(("backend", "release"), [("flurmdbd", "22.05"), ("slurmdbd", "22.05"), ("slurmdbd", "24.11")])
def test_dbd_that_lost_its_database_receives_cluster_and_running_jobs(backend, release):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    with AccountingSandbox(Deployment(backend, "mariadb", "flurm"), release, nodes=("n1",)) as sandbox:
        sacct_shows = '[ "$(sacct -nXDP -S now-1hour -o jobname,state | xargs)" = "{}" ]'.format
        sandbox.check_output("sbatch -J long --wrap 'sleep 600'")
        sandbox.wait_until(sacct_shows("long|RUNNING"))
        kill_and_wait(sandbox, DBD_PID)
        sandbox.check_output("srun --overlap --jobid $(squeue -ho %i) true; srun true")
        sandbox.check_output(f"{MARIADB} -e 'drop database slurm_acct_db; create database slurm_acct_db'", host=True)
        sandbox.start_dbd(backend)
        sandbox.wait_until(sacct_shows("long|RUNNING true|COMPLETED"))
        assert "cpu=" in sandbox.check_output("sacctmgr -nP list cluster format=tres")
        kill_and_wait(sandbox, DBD_PID)
        sandbox.start_dbd(backend)
        sandbox.check_output("srun true")
        sandbox.wait_until(sacct_shows("long|RUNNING true|COMPLETED true|COMPLETED"))
        sandbox.check_output("scancel -n long")
        sandbox.wait_until(sacct_shows("long|CANCELLED by 0 true|COMPLETED true|COMPLETED"))
        assert sandbox.read("/mnt/cluster/flurm.out.log").count("running jobs are missing") == 1


@requires_database_servers
@pytest.mark.timeout(300)
def test_corrupt_audit_trail_does_not_block_events_to_dbd():
    with AccountingSandbox(Deployment("flurmdbd", "sqlite", "flurm"), nodes=("n1",)) as sandbox:
        config_option = "--config /mnt/cluster/flurm.toml"
        sandbox.check_output(f"flurm stop {config_option}")
        sandbox.write("/mnt/cluster/flurm/accounting/history.db", "no database" * 100)
        spawn_daemon(sandbox, "flurm")
        sandbox.wait_until(
            f"flurm audit {config_option} 2>&1; flurm status {config_option} | grep -q damaged", timeout_s=100
        )
        sandbox.check_output("srun true")
        await_completed(sandbox, 1)
