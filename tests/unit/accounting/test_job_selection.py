"""Accounting sends only the jobs that a listing shows, and folds those that are only counted."""

import os
import sqlite3
from contextlib import closing, nullcontext
from functools import partial
from itertools import product
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from flurm.accounting.history import recent_jobs, schema
from flurm.accounting.history.database import Database
from flurm.cli.jobs.history import fetch_entries
from flurm.cli.jobs.stats import fetch_stats
from flurm.client.accounting.usage_hours import TimeRange, fetch_usage
from flurm.client.history.recent import recent_jobs_filter, select_last
from flurm.net.persistent import PersistentRpcError
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import JobState
from protocol.messages import DbJobCond
from tests.support.accounting.job_rows import (
    ANN,
    BEN,
    DAY_S,
    NOW_S,
    connect,
    job_row,
    list_history,
    step_row,
    summarize_everything,
    write_mixed_history,
    write_rows,
)
from tests.support.accounting.replicas import database_server
from tests.thorough import thorough_only

TODAY = TimeRange(NOW_S - 3600, NOW_S)
ROWS_READ = {
    "postgresql": (
        "ANALYZE",
        "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relname LIKE 'flurm_jobs%'",
    ),
    "mariadb": (
        "ANALYZE TABLE flurm_jobs",
        "SELECT sum(variable_value) FROM information_schema.session_status WHERE variable_name LIKE 'HANDLER_READ%'",
    ),
}


@pytest.fixture
def database(tmp_path):
    with closing(Database(f"sqlite:///{tmp_path}/db")) as database:
        yield database


def check_against_a_server_without_selections(database, monkeypatch, seed, count):
    write_mixed_history(database, seed, count)
    expected = summarize_everything(connect(database, ignores_selection=True))
    assert expected[1][1][1]["gpu_util"] and any(is_cut for _, is_cut in expected[0])
    for few_rows in (2, 200):
        monkeypatch.setattr(recent_jobs, "FEW_ROWS", few_rows)
        assert summarize_everything(connect(database)) == expected


def test_results_equal_those_from_all_records(database, monkeypatch):
    check_against_a_server_without_selections(database, monkeypatch, 1, 30)


def check_rows_read(database, analyze, count_rows):
    """Check that a server reads a small part of a long history for the last jobs."""
    ids = range(1000, 11000)
    states = dict.fromkeys(ids[:10], JobState.FAILED)
    write_rows(database, [job_row(n, states.get(n, JobState.COMPLETE), submit=NOW_S - 11200 + n) for n in ids])
    with database.writing() as connection:
        connection.exec_driver_sql(analyze)
    for query, failed in product((list_history, list_last_ended), (False, True)):
        with database.reading() as connection:
            before = connection.scalar(sa.text(count_rows))
            query(connect(SimpleNamespace(reading=partial(nullcontext, connection))), failed=failed)
            assert connection.scalar(sa.text(count_rows)) - before < len(ids) / 5, (query, failed)
    name = os.urandom(4000).hex()  # Too long for an entry of a B-tree.
    write_rows(database, [job_row(20000, jobname=name)])
    assert len(fetch_entries(connect(database), ANN, 1, select_last(5), NOW_S, name)) == 1


@thorough_only
@pytest.mark.timeout(600)
@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
def test_database_servers_give_the_same_results_and_use_the_indexes(kind, monkeypatch):
    with database_server(kind) as url, closing(Database(url)) as database:
        check_against_a_server_without_selections(database, monkeypatch, 2, 80)
        check_rows_read(database, *ROWS_READ[kind])
        with database.reading() as connection:
            names = {index["name"] for index in sa.inspect(connection).get_indexes("flurm_jobs")}
        assert names == {index.name for index in schema.jobs.indexes}


def list_last_ended(client, *, failed):
    selection = select_last(5, by_end=True, only_failed=failed)
    return client.fetch_items(Dbd.DBD_GET_JOBS_COND, DbJobCond(**recent_jobs_filter(ANN, NOW_S - DAY_S, selection)))


@pytest.mark.parametrize("query", [lambda client, failed: list_history(client, 5, failed=failed), list_last_ended])
@pytest.mark.parametrize(
    ("failed", "columns"),
    [(False, {}), (False, {"uid": BEN}), (False, {"end": 9}), (True, {}), (True, {"end_state": int(JobState.FAILED)})],
    ids=["own", "another user's", "old", "few failed", "many failed"],
)
def test_work_for_the_last_jobs_does_not_grow_with_the_history(database, monkeypatch, query, failed, columns):
    def count_steps_with(job_ids):
        write_rows(database, [job_row(job_id, submit=NOW_S - 9000 + job_id) | columns for job_id in job_ids])
        steps = []

        def count_steps(connection):
            connection.connection.set_progress_handler(lambda: steps.append(1), 10)

        query(connect(database, prepare=count_steps), failed=failed)
        return len(steps)

    monkeypatch.setattr(recent_jobs, "FEW_ROWS", 10)
    write_rows(database, [job_row(job_id, JobState.FAILED, submit=NOW_S - 10000) for job_id in (1, 2, 3)])
    assert 1.3 * count_steps_with(range(10, 40)) > count_steps_with(range(40, 400))


def test_search_for_a_name_is_exact_and_does_not_read_jobs_of_other_names(database):
    def count_steps_with(job_ids):
        write_rows(database, [job_row(job_id, submit=NOW_S - 9000 + job_id) for job_id in job_ids])
        steps = []
        client = connect(database, prepare=lambda db: db.connection.set_progress_handler(lambda: steps.append(1), 10))
        assert [entry.job_id for entry in fetch_entries(client, ANN, 1, select_last(5), NOW_S, "rare")] == [1]
        return len(steps)

    write_rows(database, [job_row(1, jobname="rare"), job_row(2, jobname="Rare"), job_row(3, jobname="rare", uid=BEN)])
    assert 1.3 * count_steps_with(range(10, 40)) > count_steps_with(range(40, 400))


def test_alike_tasks_travel_as_one_record(database):
    tasks = [job_row(1 + n, array_job_id=1, array_task_id=n, wait_s=n) for n in range(50)]
    write_rows(database, tasks, map(step_row, tasks))
    client = connect(database)
    assert list_history(client)[0][0].states == {"COMPLETED": 50}
    assert fetch_stats(client, ANN, 7, NOW_S)[1].items() >= {"jobs": 50, "wait_s": 24.5, "gpu_util": 0.5}.items()
    assert fetch_usage(client, TODAY, "account").total.gpu_hours == 0.8333
    assert client.record_count == 3


def test_private_jobs_are_in_no_listing_or_total_of_another_user(database):
    write_rows(database, [job_row(1, JobState.FAILED), job_row(2, uid=BEN, run_s=36)])
    client = connect(database, uid=BEN, private_data=("jobs",))
    assert list_history(client) == list_history(client, failed=True) == ([], False)
    assert fetch_stats(client, ANN, 7, NOW_S)[1]["jobs"] == 0
    assert fetch_usage(client, TODAY, "account").total.gpu_hours == 0.01


@pytest.mark.parametrize("text", ["{", '{"last": -1}', '{"last": 99999999999999999999}', '{"fold": "x"}'])
def test_invalid_selection_is_refused(database, text):
    with pytest.raises(PersistentRpcError, match="selection of jobs is invalid"):
        connect(database).fetch_items(Dbd.DBD_GET_JOBS_COND, DbJobCond(format_list=[f"flurm={text}"]))


def test_database_of_an_earlier_release_gets_the_indexes_and_keeps_its_revision(database, tmp_path):
    write_rows(database, [job_row(1)])
    listing = "SELECT name FROM sqlite_master UNION SELECT version_num FROM flurm_revision ORDER BY 1"
    with closing(sqlite3.connect(tmp_path / "db")) as connection:
        expected = connection.execute(listing).fetchall()
        connection.executescript("DROP INDEX flurm_jobs_by_user_and_id; DROP INDEX flurm_jobs_by_user_and_state")
        assert len(list_history(connect(database))[0]) == 1
        Database(f"sqlite:///{tmp_path}/db").close()
        assert connection.execute(listing).fetchall() == expected and ("1",) in expected
