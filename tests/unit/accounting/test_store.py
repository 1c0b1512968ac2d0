"""Tests of the accounting store: writing events from the outbox to the database, and reading them back."""

import gc
import random
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.events import full_state_events
from flurm.accounting.history import database, pages, purge, rollup, schema
from flurm.accounting.history.log_ingest import resync_history
from flurm.accounting.store import AccountingStore
from flurm.config.purge_ages import parse_purge_ages
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.slurm.periods import DAY, HOUR, MONTH
from flurm.storage.install_state import RESTORED_HISTORY
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from tests.support.accounting.harness import AccountingHarness
from tests.support.core.world import EMPTY_CLUSTER
from tests.thorough import THOROUGH, thorough_only

MARCH_30 = 1711756800


def dump_history(store):
    """Return the sorted rows of each history table, without their last column."""
    with store.flushed_database().reading() as connection:
        return {t.name: sorted(row[:-1] for row in connection.execute(t.select())) for t in schema.HISTORY_TABLES}


def iter_pages_after(store, cursor):
    """Yield the pages of history that follow `cursor`."""
    while cursor:
        page, cursor = pages.read_page(store.flushed_database(), cursor)
        yield page


def run_random_commands(harness, rng, count):
    """Apply `count` random job and node operations to the cluster."""
    for _ in range(count):
        harness.now_s += rng.randrange(3)
        job, node = rng.choice([1, *sorted(harness.cluster.jobs)]), rng.choice(["n1", "n2"])
        match rng.randrange(8):
            case 0 | 1:
                harness.submit(digest="script", array=rng.choice([None, "1-3"]))
            case 2:
                rng.choice([harness.kill, harness.requeue])(job)
            case 3:
                harness.do(c.UpdateNode(0, node, rng.choice(["drain", "resume"]), "why", now_s=harness.now_s))
            case 4 | 5 if harness.cluster.active:
                harness.end(min(harness.cluster.active), rng.choice([0, 256]))
            case _:
                harness.schedule()


@pytest.mark.parametrize("seed", range(8 if THOROUGH else 2))
def test_history_is_identical_after_crashes_and_snapshot_installs(harness, tmp_path, seed):
    rng, other = random.Random(seed), AccountingHarness(tmp_path / "other")
    run_random_commands(harness, rng, 120)
    snapshot = EMPTY_CLUSTER, 0

    def copy_missed_pages(database, after, upto):
        for page in iter_pages_after(harness.store, pages.initial_cursor(database, after, harness.now_s)):
            pages.load_page(database, page)

    other.store.fill_gap = copy_missed_pages
    while len(other.log) < len(harness.log):
        other.do(harness.log[len(other.log)])
        match rng.randrange(30):
            case 0:
                other.store.flushed_database()
            case 1 | 2:
                other.store.outbox.save()
                snapshot = other.cluster, len(other.log)
            case (3 | 4) as action:
                snapshot = (other.cluster, len(other.log)) if action == 4 else snapshot  # 4: sent by the leader
                other.cluster, other.log = snapshot[0], other.log[: snapshot[1]]
                other.store = AccountingStore(tmp_path / "other", cluster="cluster")
                other.store.fill_gap = copy_missed_pages
                other.store.outbox.skip_to(snapshot[1])
    assert dump_history(other.store) == dump_history(harness.store)
    assert {job.jobid: job.state for job in harness.sacct()} == {
        i: job.state for i, job in harness.cluster.jobs.items()
    }


def test_full_database_accepts_queued_events_once_space_is_free(harness):
    def set_max_pages(count):
        with harness.store.database().reading() as connection:
            connection.exec_driver_sql(f"PRAGMA max_page_count={count}")

    set_max_pages(1)
    jobs = [harness.run(name="x" * 900) for _ in range(20)]
    with pytest.raises(AccountingUnavailableError, match="full"):
        harness.store.flushed_database()
    harness.store.outbox.save()
    set_max_pages(1 << 20)
    assert [record.jobid for record in harness.sacct()] == jobs
    assert not any((harness.store.directory / "waiting").iterdir())


def test_new_raft_log_is_not_mistaken_for_the_old_one(harness, tmp_path):
    for _ in range(3):
        harness.run()
    harness.store.flushed_database()
    fresh = AccountingHarness(tmp_path)
    fresh.now_s = 5000
    fresh.run()
    assert [record.jobid for record in fresh.sacct()] == [1, 1, 2, 3]


def test_resync_ends_run_unknown_to_restored_cluster(harness):
    job = harness.start()
    backup = harness.cluster
    harness.now_s += 10
    harness.requeue(job)
    resync_history(harness.store.flushed_database(), "cluster", list(full_state_events(backup, 1020)), [job], 1020)
    assert [record.end for record in harness.sacct()] == [1010, 1020]


def test_resync_ends_suspension_unknown_to_restored_cluster(harness):
    job = harness.start()
    backup = harness.cluster
    harness.do(c.SuspendJob(0, Target(job), now_s=1010))
    resync_history(harness.store.flushed_database(), "cluster", list(full_state_events(backup, 1020)), [job], 1020)
    harness.cluster, harness.now_s = backup, 1100
    harness.end(job)
    assert [(record.elapsed, record.suspended) for record in harness.sacct()] == [(90, 10)]


def test_bad_events_are_quarantined_without_blocking_others(harness):
    oversized = Dbd.DBD_STEP_COMPLETE, w.DbdStepComplete(jobacct=w.JobAccounting(1, 1 << 63))
    for _ in range(2):
        harness.store.outbox.add_durably(
            "cluster", 1, [oversized, (Dbd.DBD_JOB_START, w.DbdJobStart(job_id=9, eligible_time=5))]
        )
    (harness.store.directory / "waiting/1").write_bytes(b"torn")
    assert [item.jobid for item in harness.sacct()] == [9]
    assert [len([*harness.store.directory.glob(item)]) for item in ("refused/*", "waiting/*.damaged")] == [1, 1]


@pytest.mark.parametrize("setup", ["", "create table other (id)"], ids=["created directly", "migrated"])
def test_new_database_matches_schema_and_newer_database_is_rejected(tmp_path, setup):
    (tmp_path / "accounting").mkdir()
    sqlite3.connect(tmp_path / "accounting/history.db").executescript(setup)
    with AccountingStore(tmp_path).database().reading() as connection:
        connection.exec_driver_sql("drop table if exists other")
        context = MigrationContext.configure(
            connection, opts={"version_table": "flurm_revision", "compare_server_default": True}
        )
        assert compare_metadata(context, schema.METADATA) == []
    sqlite3.connect(tmp_path / "accounting/history.db").executescript("update flurm_revision set version_num = '99'")
    with pytest.raises(AccountingUnavailableError, match="newer release"):
        AccountingStore(tmp_path).database()


def test_interrupted_creation_of_sqlite_database_leaves_no_tables(tmp_path, monkeypatch):
    def fail(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr(database._revision, "create", fail)
    with pytest.raises(KeyboardInterrupt):
        AccountingStore(tmp_path).database()
    assert sqlite3.connect(tmp_path / "accounting/history.db").execute("select * from sqlite_master").fetchall() == []


def test_recreated_database_gets_tables_without_restart(tmp_path):
    store = AccountingStore(tmp_path)
    with store.database().writing() as connection:
        schema.METADATA.drop_all(connection)
        connection.exec_driver_sql("drop table flurm_revision")
    with pytest.raises(AccountingUnavailableError, match="no such table"):
        record_job(store, 1, MARCH_30, MARCH_30 + 100)
    assert len(dump_history(store)[schema.jobs.name]) == 1


def test_corrupt_database_error_names_file_and_remedy(tmp_path):
    (tmp_path / "accounting").mkdir()
    (tmp_path / "accounting/history.db").write_bytes(b"x" * 4096)
    with pytest.raises(
        AccountingUnavailableError, match=r"accounting/history.db is damaged .* move the database file away"
    ):
        AccountingStore(tmp_path).database()


def test_reader_sees_progress_while_history_is_restored(tmp_path, monkeypatch):
    def load(database, page, **_):
        with ThreadPoolExecutor(1) as pool:
            errors.append(str(pool.submit(store.flushed_database).exception()))

    (tmp_path / RESTORED_HISTORY).mkdir()
    for name in "12":
        (tmp_path / RESTORED_HISTORY / name).write_bytes(msgspec.msgpack.encode(pages.make_page(schema.jobs, [])))
    store, errors = AccountingStore(tmp_path), []
    monkeypatch.setattr("flurm.accounting.store.LOCK_TIMEOUT_S", 0)
    monkeypatch.setattr(pages, "load_page", load)
    store.flushed_database()
    assert errors == [
        f"the accounting history is being restored from the backup ({percent} % so far)" for percent in (0, 50)
    ]
    assert store.blocking_operation is None


def test_state_directory_may_contain_special_characters(tmp_path):
    AccountingStore(tmp_path / "a b?%20#").database()
    assert (tmp_path / "a b?%20#/accounting/history.db").exists()


def cpu_seconds(store):
    """Return the associations' total CPU seconds in the hourly, daily and monthly rollups."""
    rows = [row for row in dump_history(store)["flurm_usage"] if (row[2], row[6]) == (rollup.ASSOCIATION, 1)]
    return [sum(row[8] for row in rows if row[1] == period) for period in (HOUR, DAY, MONTH)]


def record_job(store, job_id, start_s, end_s, **extra):
    """Record a completed one-CPU job and roll up its usage."""
    key = {"job_id": job_id, "submit_time": start_s}
    job_start = w.DbdJobStart(job_state=1, start_time=start_s, nodes="n1", tres_alloc_str="1=1", **key, **extra)
    job_end = w.DbdJobComplete(job_state=3, end_time=end_s, **key)
    store.outbox.add_durably("c", end_s, [(Dbd.DBD_JOB_START, job_start), (Dbd.DBD_JOB_COMPLETE, job_end)])
    while store.roll_up(MARCH_30 + 12 * 86400):
        pass


@pytest.fixture(params=["Europe/Berlin", "Asia/Kolkata", "Australia/Lord_Howe"])
def _timezone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


@thorough_only
@pytest.mark.usefixtures("_timezone")
def test_rollup_counts_each_second_once_across_dst_and_late_events(tmp_path):
    store = AccountingStore(tmp_path)
    record_job(store, 1, MARCH_30 + 7, MARCH_30 + 900_007)
    record_job(store, 2, MARCH_30 + 100_000, MARCH_30 + 100_050)
    assert cpu_seconds(store) == [900_050] * 3


def test_returning_controller_copies_only_missed_usage(tmp_path, monkeypatch):
    def add_job(store, index, day, until_day):
        """Record a ten-hour job on `day` and roll up usage until `until_day`."""
        key = {"job_id": index, "submit_time": (start_s := MARCH_30 + day * 86400)}
        job_start = w.DbdJobStart(job_state=1, start_time=start_s, nodes="n1", tres_alloc_str="1=1", **key)
        job_end = w.DbdJobComplete(job_state=3, end_time=start_s + 36000, **key)
        store.outbox.add(index, start_s, [(Dbd.DBD_JOB_START, job_start), (Dbd.DBD_JOB_COMPLETE, job_end)])
        roll_up(store, until_day)

    def roll_up(store, until_day):
        while store.roll_up(MARCH_30 + until_day * 86400):
            pass

    monkeypatch.setattr(pages, "MAX_ROWS_SCANNED", 3)
    online, offline = (AccountingStore(tmp_path / name, cluster="c") for name in ("stays", "away"))
    for store in (online, offline):
        for index, day in enumerate((0, 5, 8), 1):
            add_job(store, index, day, until_day=min(day + 1, 8))
    roll_up(online, 9)  # The rollup advances without a new log entry.
    for late in ((), (4, 5, 9)):
        if late:
            add_job(online, *late)
        copied = list(iter_pages_after(online, pages.initial_cursor(offline.database(), 3, MARCH_30 + 10 * 86400)))
        for page in copied:
            pages.load_page(offline.database(), page)
        assert dump_history(offline) == dump_history(online)
        assert min(row[3] for page in copied if page.table == schema.usage.name for row in page.rows) > MARCH_30 + 86400


def test_idle_time_is_computed_per_version_of_modified_reservation(tmp_path):
    store, common = AccountingStore(tmp_path), {"id": 1, "assocs": "7", "time_end": MARCH_30 + 300}
    small = w.DbReservation(time_start=MARCH_30, tres_str="1=1", **common)
    large = w.DbReservation(time_start=MARCH_30 + 100, time_start_prev=MARCH_30, tres_str="1=10", **common)
    store.outbox.add_durably("c", MARCH_30 + 100, [(Dbd.DBD_ADD_RESV, small), (Dbd.DBD_MODIFY_RESV, large)])
    record_job(store, 1, MARCH_30 + 20, MARCH_30 + 110, resv_id=1)
    assert cpu_seconds(store) == [90 + 20 + 10 * 190] * 3


def test_purge_keeps_usage_and_archive_restores_jobs(tmp_path):
    store = AccountingStore(tmp_path)
    record_job(store, 1, MARCH_30, MARCH_30 + 100)
    record_job(store, 2, MARCH_30 + 800_000, MARCH_30 + 800_010)
    all_jobs = dump_history(store)["flurm_jobs"]
    while store.purge(parse_purge_ages({"job": "5 days, archive"}), None, MARCH_30 + 900_000):
        pass
    record_job(store, 2, MARCH_30 + 800_000, MARCH_30 + 800_010)
    record_job(store, 3, MARCH_30, MARCH_30)
    assert [row[0] for row in dump_history(store)["flurm_jobs"]] == [2, 3] and cpu_seconds(store) == [110] * 3
    (archive,) = (store.directory / "archive").iterdir()
    purge.load_archive_file(store.database(), archive)
    assert dump_history(store)["flurm_jobs"][:2] == all_jobs
    archive.write_bytes(archive.read_bytes()[:-9])
    with pytest.raises(ValueError, match="not a complete FLURM accounting archive"):
        purge.load_archive_file(store.database(), archive)


def test_last_array_task_is_stored_once_despite_two_submit_times(harness):
    for submit_s in (9, 10, 9):
        job_start = w.DbdJobStart(job_id=7, array_job_id=7, db_index=77, submit_time=submit_s, eligible_time=9)
        harness.store.outbox.add_durably("cluster", 10, [(Dbd.DBD_JOB_START, job_start)])
    assert [record.submit for record in harness.sacct()] == [9]


def test_restored_history_has_no_gap_before_later_log_entries(harness, tmp_path):
    """With a gap, the controller would refuse to send its history to a newly added controller."""
    harness.run()
    (restored := tmp_path / "new" / RESTORED_HISTORY).mkdir(parents=True)
    for number, page in enumerate(harness.store.backup_pages()):
        (restored / str(number)).write_bytes(page)
    store, index = AccountingStore(tmp_path / "new", cluster="cluster"), len(harness.log)
    store.fill_gap = lambda *_: pytest.fail("the restored history has a gap")
    store.outbox.skip_to(index)
    store.outbox.add(index + 1, harness.now_s + 1, [(Dbd.DBD_JOB_START, w.DbdJobStart(job_id=9, submit_time=5))])
    assert [row[0] for row in dump_history(store)[schema.jobs.name]] == [1, 9]


def test_rollup_counts_the_wait_of_each_pending_job_once(tmp_path):
    store = AccountingStore(tmp_path)
    for job_id, (offset_s, cpus, tasks) in enumerate([(7, 2, 0), (7, 2, 0), (7, 3, 5), (90_000, 1, 0)], 1):
        times = {"submit_time": MARCH_30 + offset_s, "eligible_time": MARCH_30 + offset_s}
        pending = w.DbdJobStart(job_id=job_id, req_cpus=cpus, array_task_pending=tasks, **times)
        store.outbox.add_durably("c", MARCH_30 + offset_s, [(Dbd.DBD_JOB_START, pending)])
    while store.roll_up(MARCH_30 + 3 * 86400):
        pass
    with store.flushed_database().reading() as connection:
        demand = sum(row.over_secs for row in connection.execute(schema.usage.select()) if row.period == HOUR)
    assert demand == 19 * (3 * 86400 - 7) + (3 * 86400 - 90_000)


@pytest.mark.parametrize(("change", "repeats_rollup"), [({"array_task_pending": 4}, False), ({"req_cpus": 2}, True)])
def test_pending_job_event_repeats_the_rollup_only_if_the_wait_changes(tmp_path, change, repeats_rollup):
    store, now_s = AccountingStore(tmp_path), MARCH_30 + 3 * 86400
    job = {"job_id": 1, "submit_time": MARCH_30, "eligible_time": MARCH_30, "req_cpus": 1, "array_task_pending": 5}
    store.outbox.add_durably("c", MARCH_30, [(Dbd.DBD_JOB_START, w.DbdJobStart(**job))])
    while store.roll_up(now_s):
        pass
    store.outbox.add_durably("c", now_s, [(Dbd.DBD_JOB_START, w.DbdJobStart(**job | change))])
    assert store.roll_up(now_s) == repeats_rollup


def test_start_of_an_old_array_does_not_repeat_the_rollup(harness):
    harness.submit(digest="script", array="1-100")
    harness.now_s += 3 * 86400
    while harness.store.roll_up(harness.now_s):
        pass
    harness.schedule()
    assert harness.cluster.active and harness.cluster.pending
    assert not harness.store.roll_up(harness.now_s)


def test_job_query_is_freed_without_the_cycle_collector(harness):
    harness.run()
    gc.disable()
    try:
        assert len(harness.sacct()) == 1
        assert [item for item in gc.get_objects(0) if type(item).__name__ == "_JobSearch"] == []
    finally:
        gc.enable()
