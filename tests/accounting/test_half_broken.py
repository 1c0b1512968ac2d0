"""Databases that are restored, removed, locked or read-only under those who write to them."""

import sqlite3
import time
from contextlib import closing

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from actors.accounting.daemon import Daemon
from flurm.accounting.errors import Away
from flurm.accounting.history import rollup
from flurm.accounting.history.database import Database
from flurm.config import Config
from flurm.core.records.registry import CPU, Account
from flurm.net.persistent import TurnedDown
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from tests.accounting.ledger import Ledger
from tests.accounting.office import POSTGRES, Cast, Office, why_not
from tests.accounting.test_daemon import PID, await_completed, end
from tests.slurm.flurm_cluster import spawn
from tests.thorough import thorough_only

MARIADB = "mariadb -S /mnt/db/socket"


def with_servers(test):
    reason = why_not("22.05")
    return thorough_only(pytest.mark.slurm(pytest.mark.skipif(bool(reason), reason=str(reason))(test)))


def sql(file, statements):
    with closing(sqlite3.connect(file)) as connection:
        connection.executescript(statements)


def copy(source, target):
    with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
        one.backup(other)


def daemon_in(place, **read_later):
    config = Config(state_dir=str(place), accounting_url=f"sqlite:///{place}/db")
    return closing(Daemon(config, lambda: replace(config, **read_later), None))


def add(daemon, name):
    assert daemon.commit(daemon.registry().version, [Account(name, name, name)], ())


def test_flurmdbd_writes_nothing_into_an_older_dump_and_goes_on_with_a_current_one(tmp_path):
    with daemon_in(tmp_path) as daemon:
        for name in ("old", "new"):
            add(daemon, name)
            copy(tmp_path / "db", tmp_path / name)
        copy(tmp_path / "old", tmp_path / "db")
        daemon.report("c", [(Dbd.DBD_JOB_START, w.DbdJobStart(job_id=1))], None)
        for work in (daemon.books.current, daemon.go_on):
            with pytest.raises(Away, match="restart flurmdbd"):
                work()
        assert daemon.books.outbox.waiting and "new" in daemon.registry().accounts
        copy(tmp_path / "new", tmp_path / "db")
        daemon.go_on()
        assert not daemon.books.outbox.waiting


def test_an_older_dump_does_not_become_current_by_the_changes_of_another_flurmdbd(tmp_path):
    with daemon_in(tmp_path) as daemon, daemon_in(tmp_path) as restarted:
        add(daemon, "old")
        copy(tmp_path / "db", tmp_path / "old")
        add(daemon, "new")
        copy(tmp_path / "old", tmp_path / "db")
        for name in ("a", "b", "c"):
            with pytest.raises(Away, match="restart flurmdbd"):
                daemon.go_on()
            add(restarted, name)


def test_a_change_that_cannot_be_written_is_refused_before_its_commit_whose_answer_sacctmgr_ignores(tmp_path):
    with daemon_in(tmp_path) as daemon:
        with daemon.books.database().reading() as connection:
            connection.exec_driver_sql("PRAGMA query_only = 1")
        with pytest.raises(TurnedDown, match="readonly"):
            Ledger.client(daemon)(Dbd.DBD_ADD_CLUSTERS, w.DbdClusters([w.DbCluster(name="x")]))


def test_flurmdbd_says_that_another_password_takes_a_restart(tmp_path):
    with daemon_in(tmp_path, accounting_url="mariadb://u:secret@db/d") as daemon, capture_logs() as said:
        daemon.reconfigure()
    assert "restart" in str(said) and "secret" not in str(said)


def test_flurmdbd_names_a_key_without_effect_that_it_reads_at_a_reconfiguration(tmp_path):
    with daemon_in(tmp_path, warnings=("DefaultQOS is without effect",)) as daemon, capture_logs() as said:
        daemon.reconfigure()
    assert [each["event"] for each in said] == ["DefaultQOS is without effect"]


def test_a_database_of_slurmdbd_that_comes_up_late_is_not_taken_for_an_empty_one(tmp_path):
    sql(tmp_path / "db", "CREATE TABLE acct_coord_table (name)")
    with daemon_in(tmp_path) as daemon, pytest.raises(Away, match="flurm import"):
        daemon.registry()


def test_reports_wait_while_the_history_is_not_where_it_was_opened(ledger):
    ledger.sacct()
    file = ledger.books.directory / "history.db"
    aside, job = file.rename(file.with_name("aside")), ledger.run()
    with pytest.raises(Away, match="removed or replaced"):
        ledger.books.current()
    aside.rename(file)
    assert [each.jobid for each in ledger.sacct()] == [job]


def test_a_table_of_the_history_that_a_dump_has_left_out_is_made_at_the_start(tmp_path):
    for _ in range(2):
        Database(f"sqlite:///{tmp_path}/db").close()
        sql(tmp_path / "db", "DROP TABLE flurm_steps")


def test_who_asks_for_the_clusters_does_not_wait_for_a_history_that_is_locked(ledger, monkeypatch):
    monkeypatch.setattr("flurm.accounting.history.database._ARGUMENTS", {"sqlite": {"timeout": 0}})
    ledger.sacct()
    ledger.run()
    with closing(sqlite3.connect(ledger.books.directory / "history.db")) as shell:
        shell.execute("BEGIN EXCLUSIVE")
        with pytest.raises(Away, match="locked"):
            ledger.books.current()
        later_s = time.monotonic() + 5
        monkeypatch.setattr(time, "monotonic", lambda: later_s)
        assert ledger.client()(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond())[0].tres_str


def test_a_day_that_was_added_up_in_another_time_zone_is_not_taken_for_the_one_before(ledger):
    day_s, west_s = 86400, 6 * 3600
    ledger.now_s = 2 * day_s + 12 * 3600
    ledger.run(seconds=10)

    def used_on(day):
        cond = w.DbClusterCond(usage_start=day * day_s + west_s, usage_end=(day + 1) * day_s + west_s, with_usage=1)
        (cluster,) = ledger.client()(Dbd.DBD_GET_CLUSTERS, cond)
        return sum(each.alloc_secs for each in cluster.accounting_list if each.tres_rec.id == CPU)

    try:
        with pytest.MonkeyPatch.context() as host:
            host.setenv("TZ", "UTC0")
            time.tzset()
            rollup.roll(ledger.books.current(), day_s, 4 * day_s)
            host.setenv("TZ", "CST6")
            time.tzset()
            assert (used_on(1), used_on(2)) == (0, 10)
    finally:
        time.tzset()


@with_servers
def test_postgresql_is_written_to_when_it_is_read_only_no_more():
    with Office(Cast("embedded", "postgresql", "flurm"), nodes=("n1",)) as office:
        psql = f"{POSTGRES}/psql -h 127.0.0.1 -U postgres template1 -c"
        office.does(f"{psql} 'alter database postgres set default_transaction_read_only = on'")
        office.does(f"{psql} \"select pg_terminate_backend(pid) from pg_stat_activity where datname = 'postgres'\"")
        assert "read-only" in office.tries("srun true; sacct").stderr
        office.does(f"{psql} 'alter database postgres reset all'")
        await_completed(office, 1)


@with_servers
def test_a_script_that_is_too_large_for_mariadb_keeps_no_job_out():
    with Office(
        Cast("flurmdbd", "mariadb", "flurm"), conf=("AccountingStoreFlags=job_script",), nodes=("n1",)
    ) as office:
        office.does(f"{MARIADB} -e 'set global max_allowed_packet = 1048576; kill user slurm'")
        office.write("/mnt/root/large", "#!/bin/sh\n" + "# padding\n" * 200_000)
        office.does("sbatch large; srun true")
        await_completed(office, 2)
        assert "max_allowed_packet" in office.read("/mnt/cluster/dbd.log")


@with_servers
@pytest.mark.parametrize(("keeper", "release"), [("flurmdbd", "22.05"), ("slurmdbd", "22.05"), ("slurmdbd", "24.11")])
def test_a_daemon_that_has_lost_its_database_is_told_of_the_cluster_and_its_running_jobs(keeper, release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Office(Cast(keeper, "mariadb", "flurm"), release, nodes=("n1",)) as office:
        shown = '[ "$(sacct -nXDP -S now-1hour -o jobname,state | xargs)" = "{}" ]'.format
        office.does("sbatch -J long --wrap 'sleep 600'")
        office.until(shown("long|RUNNING"))
        end(office, PID)
        office.does("srun --overlap --jobid $(squeue -ho %i) true; srun true")
        office.does(f"{MARIADB} -e 'drop database slurm_acct_db; create database slurm_acct_db'", host=True)
        office.start_keeper(keeper)
        office.until(shown("long|RUNNING true|COMPLETED"))
        assert "cpu=" in office.does("sacctmgr -nP list cluster format=tres")
        end(office, PID)
        office.start_keeper(keeper)
        office.does("srun true")
        office.until(shown("long|RUNNING true|COMPLETED true|COMPLETED"))
        office.does("scancel -n long")
        office.until(shown("long|CANCELLED by 0 true|COMPLETED true|COMPLETED"))
        assert office.read("/mnt/cluster/flurm.out.log").count("running jobs are missing") == 1


@with_servers
@pytest.mark.timeout(300)
def test_a_damaged_audit_trail_keeps_no_report_from_the_daemon():
    with Office(Cast("flurmdbd", "sqlite", "flurm"), nodes=("n1",)) as office:
        own = "--config /mnt/cluster/flurm.toml"
        office.does(f"flurm stop {own}")
        office.write("/mnt/cluster/flurm/accounting/history.db", "no database" * 100)
        spawn(office, "flurm")
        office.until(f"flurm audit {own} 2>&1; flurm status {own} | grep -q damaged", timeout_s=100)
        office.does("srun true")
        await_completed(office, 1)
