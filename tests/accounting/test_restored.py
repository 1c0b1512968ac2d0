"""Yesterday's backup comes onto a controller whose history has survived: what has happened since stays so."""

import pytest

from flurm.accounting.books import Books
from flurm.accounting.chronicle import census
from flurm.accounting.history import schema
from flurm.accounting.history.taking import take_census
from flurm.config.ages import ages
from flurm.core import commands as c
from flurm.core.records.enums import JobState
from flurm.storage.placing import RESTORED_HISTORY
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd

HOUR_S = 3600


def backup(ledger):
    taken = ledger.cluster, list(ledger.log), list(ledger.books.pages())
    ledger.now_s += HOUR_S
    return taken


def restore(ledger, taken):
    ledger.books.current()
    ledger.books.close()
    ledger.now_s += HOUR_S
    ledger.cluster, ledger.log[:], pages = taken
    state_dir = ledger.books.directory.parent
    (state_dir / RESTORED_HISTORY).mkdir(parents=True)
    for number, page in enumerate(pages):
        (state_dir / RESTORED_HISTORY / f"{number:08}").write_bytes(page)
    ledger.books = Books(state_dir, cluster="cluster")
    told, ids = list(census(ledger.cluster, ledger.now_s)), list(ledger.cluster.jobs)
    ledger.books.settle_restore(lambda database: take_census(database, "cluster", told, ids, ledger.now_s))


def rows(ledger, table, names, where=True):
    with ledger.books.current().reading() as connection:
        found = connection.execute(table.select().where(where).order_by(*table.primary_key))
        return [tuple(getattr(row, name) for name in names.split()) for row in found]


def runs(ledger):
    return [(job.state, job.start, job.end, [step.start for step in job.steps]) for job in ledger.sacct()]


def reserved(ledger):
    return rows(ledger, schema.reservations, "start end", schema.reservations.c.start < schema.reservations.c.end)


def reserve(ledger, kind, start_s, end_s):
    told = w.DbReservation(id=1, name="class", time_start=start_s, time_end=end_s, time_start_prev=ledger.now_s)
    ledger.log.append(None)
    ledger.note(len(ledger.log), ledger.now_s, [(kind, told)])
    return kind, told


def test_a_node_that_was_resumed_since_was_not_away_in_between(ledger):
    drained_s = ledger.now_s
    ledger.do(c.UpdateNode(0, "n1", "drain", "fan", now_s=ledger.now_s))
    taken = backup(ledger)
    ledger.do(c.UpdateNode(0, "n1", "resume", None, now_s=ledger.now_s))
    restore(ledger, taken)
    away = rows(ledger, schema.events, "start end", schema.events.c.node_name == "n1")
    assert away == [(drained_s, drained_s + HOUR_S), (ledger.now_s, schema.NEVER)]


@pytest.mark.parametrize("has_ended", [True, False])
@pytest.mark.parametrize("is_cancelled", [True, False])
def test_a_job_that_waited_and_has_run_since_keeps_that_run(ledger, has_ended, is_cancelled):
    job = ledger.submit(digest="script")
    taken = backup(ledger)
    start_s = ledger.now_s
    ledger.schedule()
    ledger.now_s += 60
    if has_ended:
        ledger.end(job)
    restore(ledger, taken)
    state, end_s = (JobState.COMPLETED, start_s + 60) if has_ended else (JobState.CANCELLED, ledger.now_s)
    assert runs(ledger) == [first := (state, start_s, end_s, [start_s])]
    ledger.now_s += 60
    if is_cancelled:
        ledger.kill(job)
        assert runs(ledger)[0] == first and runs(ledger)[1][0] == JobState.CANCELLED
    else:
        ledger.schedule()
        assert runs(ledger) == [first, (JobState.RUNNING, ledger.now_s, 0, [ledger.now_s])]


def test_reports_that_come_twice_are_of_one_run(ledger):
    told, note = [], ledger.note
    ledger.note = lambda index, time_s, some: (told.extend(some), note(index, time_s, some))
    job = ledger.submit(digest="script")
    ledger.now_s += 60
    ledger.schedule()
    ledger.now_s += 60
    ledger.end(job)
    once = runs(ledger)
    note(len(ledger.log) + 1, ledger.now_s + 60, told)
    assert runs(ledger) == once


def test_a_begin_time_that_was_brought_forward_and_is_told_again_makes_no_second_run(ledger):
    told, note = [], ledger.note
    ledger.note = lambda index, time_s, some: (told.extend(some), note(index, time_s, some))
    job = ledger.submit(digest="script", begin_s=ledger.now_s + 100)
    ledger.update(job, begin_s=ledger.now_s)
    ledger.schedule()
    ledger.now_s += 10
    ledger.end(job)
    once = runs(ledger)
    for index, each in enumerate(told, len(ledger.log) + 1):
        note(index, ledger.now_s + 600, [each])
        assert runs(ledger) == once


def test_a_job_that_is_put_off_after_a_restore_leaves_its_first_run_as_it_was(ledger):
    job, submitted_s = ledger.submit(digest="script"), ledger.now_s
    taken = backup(ledger)
    ledger.schedule()
    ledger.now_s += 60
    ledger.end(job)
    restore(ledger, taken)
    ledger.update(job, begin_s=ledger.now_s + 60)
    ledger.sacct()
    ledger.now_s += 60
    ledger.schedule()
    assert [each.eligible for each in ledger.sacct()] == [submitted_s, ledger.now_s]


def test_usage_stays_whose_jobs_were_purged_since(ledger):
    ledger.run()
    ledger.books.add_up(ledger.now_s)
    taken = backup(ledger)
    ledger.run(100)
    ledger.now_s += 3 * HOUR_S
    while ledger.books.add_up(ledger.now_s) or ledger.books.purge(ages({"job": "1 hour"}), None, ledger.now_s):
        pass
    before, then_s = rows(ledger, schema.usage, names := "period whose start tres alloc_secs"), ledger.now_s
    restore(ledger, taken)
    while ledger.books.add_up(then_s):
        pass
    assert rows(ledger, schema.usage, names) == before


def test_a_newer_backup_brings_what_the_history_of_an_older_one_lacks(ledger, tmp_path):
    job = ledger.start(digest="script")
    older = backup(ledger)
    ledger.end(job)
    newer, true = backup(ledger), runs(ledger)
    ledger.books.close()
    ledger.books = Books(tmp_path / "other", cluster="cluster")
    restore(ledger, older)
    restore(ledger, newer)
    assert runs(ledger) == true


def test_a_reservation_that_was_deleted_since_held_nothing_in_between(ledger):
    start_s, end_s = ledger.now_s, ledger.now_s + 9 * HOUR_S
    made = reserve(ledger, Dbd.DBD_ADD_RESV, start_s, end_s)
    ledger.now_s += HOUR_S
    reserve(ledger, Dbd.DBD_REMOVE_RESV, start_s, end_s)
    for _ in range(2):
        take_census(ledger.books.current(), "cluster", [made], [], start_s + 2 * HOUR_S)
        assert reserved(ledger) == [(start_s, start_s + HOUR_S), (start_s + 2 * HOUR_S, end_s)]


def test_a_reservation_that_was_made_since_ends_with_the_restore(ledger):
    taken = backup(ledger)
    reserve(ledger, Dbd.DBD_ADD_RESV, start_s := ledger.now_s, ledger.now_s + 9 * HOUR_S)
    restore(ledger, taken)
    assert reserved(ledger) == [(start_s, ledger.now_s)]


def test_a_reservation_that_was_brought_forward_and_deleted_holds_nothing(ledger):
    for kind, hours in (Dbd.DBD_ADD_RESV, 9), (Dbd.DBD_MODIFY_RESV, 5), (Dbd.DBD_REMOVE_RESV, 5):
        reserve(ledger, kind, ledger.now_s + hours * HOUR_S, ledger.now_s + (hours + 1) * HOUR_S)
    assert reserved(ledger) == []
