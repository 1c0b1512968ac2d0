"""From the outbox to the database, and out of it again."""

import random
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

from flurm.accounting.books import Books
from flurm.accounting.chronicle import census
from flurm.accounting.errors import Away
from flurm.accounting.history import pages, purge, rollup, schema
from flurm.accounting.history.taking import take_census
from flurm.accounting.periods import DAY, HOUR, MONTH
from flurm.config.ages import ages
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster
from flurm.storage.placing import RESTORED_HISTORY
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from tests.accounting.ledger import Ledger
from tests.thorough import THOROUGH, thorough_only

MARCH_30 = 1711756800


def contents(books):
    with books.current().reading() as connection:
        return {t.name: sorted(row[:-1] for row in connection.execute(t.select())) for t in schema.HISTORY}


def missed(books, mark):
    while mark:
        page, mark = pages.following(books.current(), mark)
        yield page


def live(ledger, chance, commands):
    for _ in range(commands):
        ledger.now_s += chance.randrange(3)
        job, node = chance.choice([1, *sorted(ledger.cluster.jobs)]), chance.choice(["n1", "n2"])
        match chance.randrange(8):
            case 0 | 1:
                ledger.submit(digest="script", array=chance.choice([None, "1-3"]))
            case 2:
                chance.choice([ledger.kill, ledger.requeue])(job)
            case 3:
                ledger.do(c.UpdateNode(0, node, chance.choice(["drain", "resume"]), "why", now_s=ledger.now_s))
            case 4 | 5 if ledger.cluster.active:
                ledger.end(min(ledger.cluster.active), chance.choice([0, 256]))
            case _:
                ledger.schedule()


@pytest.mark.parametrize("seed", range(8 if THOROUGH else 2))
def test_a_controller_that_crashes_or_copies_has_the_history_of_one_that_does_not(ledger, tmp_path, seed):
    chance, other = random.Random(seed), Ledger(tmp_path / "other")
    live(ledger, chance, 120)
    snapshot = Cluster(machine_version=2), 0

    def copy(database, after, upto):
        for page in missed(ledger.books, pages.behind(database, after, ledger.now_s)):
            pages.load(database, page)

    other.books.bring = copy
    while len(other.log) < len(ledger.log):
        other.do(ledger.log[len(other.log)])
        match chance.randrange(30):
            case 0:
                other.books.current()
            case 1 | 2:
                other.books.outbox.save()
                snapshot = other.cluster, len(other.log)
            case (3 | 4) as how:
                snapshot = (other.cluster, len(other.log)) if how == 4 else snapshot  # one that it is sent
                other.cluster, other.log = snapshot[0], other.log[: snapshot[1]]
                other.books = Books(tmp_path / "other", cluster="cluster")
                other.books.bring = copy
                other.books.outbox.go_on_behind(snapshot[1])
    assert contents(other.books) == contents(ledger.books)
    assert {job.jobid: job.state for job in ledger.sacct()} == {i: job.state for i, job in ledger.cluster.jobs.items()}


def test_a_full_database_takes_it_all_once_there_is_room(ledger):
    def allow(count):
        with ledger.books.database().reading() as connection:
            connection.exec_driver_sql(f"PRAGMA max_page_count={count}")

    allow(1)
    jobs = [ledger.run(name="x" * 900) for _ in range(20)]
    with pytest.raises(Away, match="full"):
        ledger.books.current()
    ledger.books.outbox.save()
    allow(1 << 20)
    assert [each.jobid for each in ledger.sacct()] == jobs
    assert not any((ledger.books.directory / "waiting").iterdir())


def test_a_log_that_begins_anew_is_not_taken_for_the_old_one(ledger, tmp_path):
    for _ in range(3):
        ledger.run()
    ledger.books.current()
    anew = Ledger(tmp_path)
    anew.now_s = 5000
    anew.run()
    assert [each.jobid for each in anew.sacct()] == [1, 1, 2, 3]


def test_a_run_that_a_restored_cluster_does_not_know_ends_though_it_knows_the_job(ledger):
    job = ledger.start()
    backup = ledger.cluster
    ledger.now_s += 10
    ledger.requeue(job)
    take_census(ledger.books.current(), "cluster", list(census(backup, 1020)), [job], 1020)
    assert [each.end for each in ledger.sacct()] == [1010, 1020]


def test_a_suspension_that_a_restored_cluster_does_not_know_ends(ledger):
    job = ledger.start()
    backup = ledger.cluster
    ledger.do(c.SuspendJob(0, Target(job), now_s=1010))
    take_census(ledger.books.current(), "cluster", list(census(backup, 1020)), [job], 1020)
    ledger.cluster, ledger.now_s = backup, 1100
    ledger.end(job)
    assert [(each.elapsed, each.suspended) for each in ledger.sacct()] == [(90, 10)]


def test_what_cannot_be_read_or_held_is_put_aside_and_keeps_nothing_else_out(ledger):
    odd = Dbd.DBD_STEP_COMPLETE, w.DbdStepComplete(jobacct=w.JobAccounting(1, 1 << 63))
    for _ in range(2):
        ledger.books.outbox.keep("cluster", 1, [odd, (Dbd.DBD_JOB_START, w.DbdJobStart(job_id=9, eligible_time=5))])
    (ledger.books.directory / "waiting/1").write_bytes(b"torn")
    assert [each.jobid for each in ledger.sacct()] == [9]
    assert [len([*ledger.books.directory.glob(each)]) for each in ("refused/*", "waiting/*.damaged")] == [1, 1]


def test_migrations_make_the_tables_of_the_schema_and_a_newer_one_is_left_alone(ledger, tmp_path):
    with ledger.books.database().reading() as connection:
        context = MigrationContext.configure(
            connection, opts={"version_table": "flurm_revision", "compare_server_default": True}
        )
        assert compare_metadata(context, schema.METADATA) == []
    sqlite3.connect(tmp_path / "accounting/history.db").executescript("update flurm_revision set version_num = '99'")
    with pytest.raises(Away, match="newer release"):
        Books(tmp_path).database()


def test_a_database_that_was_made_anew_gets_its_tables_without_a_restart(tmp_path):
    books = Books(tmp_path)
    with books.database().writing() as connection:
        schema.METADATA.drop_all(connection)
        connection.exec_driver_sql("drop table flurm_revision")
    with pytest.raises(Away, match="no such table"):
        report(books, 1, MARCH_30, MARCH_30 + 100)
    assert len(contents(books)[schema.jobs.name]) == 1


def test_a_damaged_history_is_named_with_what_to_do(tmp_path):
    (tmp_path / "accounting").mkdir()
    (tmp_path / "accounting/history.db").write_bytes(b"x" * 4096)
    with pytest.raises(Away, match=r"accounting/history.db is damaged .* move the database file away"):
        Books(tmp_path).database()


def test_who_waits_for_the_history_of_a_backup_is_told_so_and_not_that_the_database_hangs(tmp_path, monkeypatch):
    def load(database, page, **_):
        with ThreadPoolExecutor(1) as other:
            told.append(str(other.submit(books.current).exception()))

    (tmp_path / RESTORED_HISTORY).mkdir()
    for name in "12":
        (tmp_path / RESTORED_HISTORY / name).write_bytes(msgspec.msgpack.encode(pages.page_of(schema.jobs, [])))
    books, told = Books(tmp_path), []
    monkeypatch.setattr("flurm.accounting.books.PATIENCE_S", 0)
    monkeypatch.setattr(pages, "load", load)
    books.current()
    assert told == [
        f"the accounting history is being restored from the backup ({percent} % so far)" for percent in (0, 50)
    ]
    assert books.long_work is None


def test_a_state_directory_may_have_any_name(tmp_path):
    Books(tmp_path / "a b?%20#").database()
    assert (tmp_path / "a b?%20#/accounting/history.db").exists()


def cpu_seconds(books):
    rows = [row for row in contents(books)["flurm_usage"] if (row[2], row[6]) == (rollup.ASSOCIATION, 1)]
    return [sum(row[8] for row in rows if row[1] == period) for period in (HOUR, DAY, MONTH)]


def report(books, job_id, start_s, end_s, **more):
    key = {"job_id": job_id, "submit_time": start_s}
    began = w.DbdJobStart(job_state=1, start_time=start_s, nodes="n1", tres_alloc_str="1=1", **key, **more)
    over = w.DbdJobComplete(job_state=3, end_time=end_s, **key)
    books.outbox.keep("c", end_s, [(Dbd.DBD_JOB_START, began), (Dbd.DBD_JOB_COMPLETE, over)])
    while books.add_up(MARCH_30 + 12 * 86400):
        pass


@pytest.fixture(params=["Europe/Berlin", "Asia/Kolkata", "Australia/Lord_Howe"])
def _zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


@thorough_only
@pytest.mark.usefixtures("_zone")
def test_every_second_counts_once_where_clocks_change_and_jobs_are_reported_late(tmp_path):
    books = Books(tmp_path)
    report(books, 1, MARCH_30 + 7, MARCH_30 + 900_007)
    report(books, 2, MARCH_30 + 100_000, MARCH_30 + 100_050)
    assert cpu_seconds(books) == [900_050] * 3


def test_a_controller_that_was_away_copies_the_usage_that_it_has_missed_and_not_that_of_all_time(tmp_path, monkeypatch):
    def ran(books, index, day, until_day):
        key = {"job_id": index, "submit_time": (start_s := MARCH_30 + day * 86400)}
        began = w.DbdJobStart(job_state=1, start_time=start_s, nodes="n1", tres_alloc_str="1=1", **key)
        over = w.DbdJobComplete(job_state=3, end_time=start_s + 36000, **key)
        books.outbox.add(index, start_s, [(Dbd.DBD_JOB_START, began), (Dbd.DBD_JOB_COMPLETE, over)])
        add_up(books, until_day)

    def add_up(books, until_day):
        while books.add_up(MARCH_30 + until_day * 86400):
            pass

    monkeypatch.setattr(pages, "LOOKED_AT", 3, raising=False)
    stays, away = (Books(tmp_path / name, cluster="c") for name in ("stays", "away"))
    for books in (stays, away):
        for index, day in enumerate((0, 5, 8), 1):
            ran(books, index, day, until_day=min(day + 1, 8))
    add_up(stays, 9)  # with no further entry of the log
    for late in ((), (4, 5, 9)):
        if late:
            ran(stays, *late)
        copied = list(missed(stays, pages.behind(away.database(), 3, MARCH_30 + 10 * 86400)))
        for page in copied:
            pages.load(away.database(), page)
        assert contents(away) == contents(stays)
        assert min(row[3] for page in copied if page.table == schema.usage.name for row in page.rows) > MARCH_30 + 86400


def test_a_reservation_that_was_changed_is_idle_in_each_of_its_shapes_for_itself(tmp_path):
    books, same = Books(tmp_path), {"id": 1, "assocs": "7", "time_end": MARCH_30 + 300}
    small = w.DbReservation(time_start=MARCH_30, tres_str="1=1", **same)
    large = w.DbReservation(time_start=MARCH_30 + 100, time_start_prev=MARCH_30, tres_str="1=10", **same)
    books.outbox.keep("c", MARCH_30 + 100, [(Dbd.DBD_ADD_RESV, small), (Dbd.DBD_MODIFY_RESV, large)])
    report(books, 1, MARCH_30 + 20, MARCH_30 + 110, resv_id=1)
    assert cpu_seconds(books) == [90 + 20 + 10 * 190] * 3


def test_usage_stays_when_its_jobs_are_purged_and_an_archive_brings_them_back(tmp_path):
    books = Books(tmp_path)
    report(books, 1, MARCH_30, MARCH_30 + 100)
    report(books, 2, MARCH_30 + 800_000, MARCH_30 + 800_010)
    whole = contents(books)["flurm_jobs"]
    while books.purge(ages({"job": "5 days, archive"}), None, MARCH_30 + 900_000):
        pass
    report(books, 2, MARCH_30 + 800_000, MARCH_30 + 800_010)
    report(books, 3, MARCH_30, MARCH_30)
    assert [row[0] for row in contents(books)["flurm_jobs"]] == [2, 3] and cpu_seconds(books) == [110] * 3
    (archive,) = (books.directory / "archive").iterdir()
    purge.load(books.database(), archive)
    assert contents(books)["flurm_jobs"][:2] == whole
    archive.write_bytes(archive.read_bytes()[:-9])
    with pytest.raises(ValueError, match="not a complete FLURM accounting archive"):
        purge.load(books.database(), archive)


def test_the_last_task_of_an_array_stands_once_though_slurmctld_names_two_times_of_submission(ledger):
    for submit_s in (9, 10, 9):
        told = w.DbdJobStart(job_id=7, array_job_id=7, db_index=77, submit_time=submit_s, eligible_time=9)
        ledger.books.outbox.keep("cluster", 10, [(Dbd.DBD_JOB_START, told)])
    assert [each.submit for each in ledger.sacct()] == [9]


def test_a_history_from_a_backup_misses_nothing_of_the_log_that_goes_on_from_there(ledger, tmp_path):
    """With a gap it would tell a controller that is added meanwhile that it has no history to give."""
    ledger.run()
    (restored := tmp_path / "new" / RESTORED_HISTORY).mkdir(parents=True)
    for number, page in enumerate(ledger.books.pages()):
        (restored / str(number)).write_bytes(page)
    books, index = Books(tmp_path / "new", cluster="cluster"), len(ledger.log)
    books.bring = lambda *_: pytest.fail("it has a gap")
    books.outbox.go_on_behind(index)
    books.outbox.add(index + 1, ledger.now_s + 1, [(Dbd.DBD_JOB_START, w.DbdJobStart(job_id=9, submit_time=5))])
    assert [row[0] for row in contents(books)[schema.jobs.name]] == [1, 9]
