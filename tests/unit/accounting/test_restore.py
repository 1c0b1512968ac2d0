"""Tests that restoring an older backup keeps the newer records of a surviving history database."""

import pytest

from flurm.accounting.events import full_state_events
from flurm.accounting.history import schema
from flurm.accounting.history.log_ingest import resync_history
from flurm.accounting.store import AccountingStore
from flurm.config.purge_ages import parse_purge_ages
from flurm.core import commands as c
from flurm.core.records.enums import JobState
from flurm.storage.install_state import RESTORED_HISTORY
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd

HOUR_S = 3600


def backup(harness):
    """Return (cluster, log, history pages) as a backup, and advance the clock by an hour."""
    saved = harness.cluster, list(harness.log), list(harness.store.backup_pages())
    harness.now_s += HOUR_S
    return saved


def restore(harness, saved):
    """Restore a backup over the existing history, an hour later, and resynchronise the history."""
    harness.store.flushed_database()
    harness.store.close()
    harness.now_s += HOUR_S
    harness.cluster, harness.log[:], pages = saved
    state_dir = harness.store.directory.parent
    (state_dir / RESTORED_HISTORY).mkdir(parents=True)
    for number, page in enumerate(pages):
        (state_dir / RESTORED_HISTORY / f"{number:08}").write_bytes(page)
    harness.store = AccountingStore(state_dir, cluster="cluster")
    events, ids = list(full_state_events(harness.cluster, harness.now_s)), list(harness.cluster.jobs)
    harness.store.reconcile_after_restore(
        lambda database: resync_history(database, "cluster", events, ids, harness.now_s)
    )


def select_rows(harness, table, names, where=True):
    """Return the space-separated columns `names` of the matching rows, in primary key order."""
    with harness.store.flushed_database().reading() as connection:
        result = connection.execute(table.select().where(where).order_by(*table.primary_key))
        return [tuple(getattr(row, name) for name in names.split()) for row in result]


def job_runs(harness):
    """Return (state, start, end, step start times) for each job record."""
    return [(job.state, job.start, job.end, [step.start for step in job.steps]) for job in harness.sacct()]


def reserved_periods(harness):
    """Return (start, end) for each non-empty reservation period in the history."""
    return select_rows(
        harness, schema.reservations, "start end", schema.reservations.c.start < schema.reservations.c.end
    )


def report_reservation(harness, kind, start_s, end_s):
    """Queue a reservation event of type `kind` and return it."""
    record = w.DbReservation(id=1, name="class", time_start=start_s, time_end=end_s, time_start_prev=harness.now_s)
    harness.log.append(None)
    harness.queue_events(len(harness.log), harness.now_s, [(kind, record)])
    return kind, record


def test_node_resumed_after_backup_has_no_outage_until_restore(harness):
    drained_s = harness.now_s
    harness.do(c.UpdateNode(0, "n1", "drain", "fan", now_s=harness.now_s))
    saved = backup(harness)
    harness.do(c.UpdateNode(0, "n1", "resume", None, now_s=harness.now_s))
    restore(harness, saved)
    outages = select_rows(harness, schema.events, "start end", schema.events.c.node_name == "n1")
    assert outages == [(drained_s, drained_s + HOUR_S), (harness.now_s, schema.NEVER)]


@pytest.mark.parametrize("has_ended", [True, False])
@pytest.mark.parametrize("is_cancelled", [True, False])
def test_job_pending_in_backup_keeps_its_later_run(harness, has_ended, is_cancelled):
    job = harness.submit(digest="script")
    saved = backup(harness)
    start_s = harness.now_s
    harness.schedule()
    harness.now_s += 60
    if has_ended:
        harness.end(job)
    restore(harness, saved)
    state, end_s = (JobState.COMPLETED, start_s + 60) if has_ended else (JobState.CANCELLED, harness.now_s)
    assert job_runs(harness) == [first := (state, start_s, end_s, [start_s])]
    harness.now_s += 60
    if is_cancelled:
        harness.kill(job)
        assert job_runs(harness)[0] == first and job_runs(harness)[1][0] == JobState.CANCELLED
    else:
        harness.schedule()
        assert job_runs(harness) == [first, (JobState.RUNNING, harness.now_s, 0, [harness.now_s])]


def test_duplicate_events_create_no_second_run(harness):
    events, note = [], harness.queue_events
    harness.queue_events = lambda index, time_s, batch: (events.extend(batch), note(index, time_s, batch))
    job = harness.submit(digest="script")
    harness.now_s += 60
    harness.schedule()
    harness.now_s += 60
    harness.end(job)
    before = job_runs(harness)
    note(len(harness.log) + 1, harness.now_s + 60, events)
    assert job_runs(harness) == before


def test_replayed_begin_time_change_creates_no_second_run(harness):
    events, note = [], harness.queue_events
    harness.queue_events = lambda index, time_s, batch: (events.extend(batch), note(index, time_s, batch))
    job = harness.submit(digest="script", begin_s=harness.now_s + 100)
    harness.update(job, begin_s=harness.now_s)
    harness.schedule()
    harness.now_s += 10
    harness.end(job)
    before = job_runs(harness)
    for index, event in enumerate(events, len(harness.log) + 1):
        note(index, harness.now_s + 600, [event])
        assert job_runs(harness) == before


def test_deferring_job_after_restore_leaves_first_run_unchanged(harness):
    job, submitted_s = harness.submit(digest="script"), harness.now_s
    saved = backup(harness)
    harness.schedule()
    harness.now_s += 60
    harness.end(job)
    restore(harness, saved)
    harness.update(job, begin_s=harness.now_s + 60)
    harness.sacct()
    harness.now_s += 60
    harness.schedule()
    assert [record.eligible for record in harness.sacct()] == [submitted_s, harness.now_s]


def test_usage_of_jobs_purged_after_backup_is_kept(harness):
    harness.run()
    harness.store.roll_up(harness.now_s)
    saved = backup(harness)
    harness.run(100)
    harness.now_s += 3 * HOUR_S
    while harness.store.roll_up(harness.now_s) or harness.store.purge(
        parse_purge_ages({"job": "1 hour"}), None, harness.now_s
    ):
        pass
    before, rolled_up_s = (
        select_rows(harness, schema.usage, names := "period whose start tres alloc_secs"),
        harness.now_s,
    )
    restore(harness, saved)
    while harness.store.roll_up(rolled_up_s):
        pass
    assert select_rows(harness, schema.usage, names) == before


def test_newer_backup_completes_history_of_older_backup(harness, tmp_path):
    job = harness.start(digest="script")
    older = backup(harness)
    harness.end(job)
    newer, expected = backup(harness), job_runs(harness)
    harness.store.close()
    harness.store = AccountingStore(tmp_path / "other", cluster="cluster")
    restore(harness, older)
    restore(harness, newer)
    assert job_runs(harness) == expected


def test_reservation_deleted_after_backup_is_inactive_until_restore(harness):
    start_s, end_s = harness.now_s, harness.now_s + 9 * HOUR_S
    created = report_reservation(harness, Dbd.DBD_ADD_RESV, start_s, end_s)
    harness.now_s += HOUR_S
    report_reservation(harness, Dbd.DBD_REMOVE_RESV, start_s, end_s)
    for _ in range(2):
        resync_history(harness.store.flushed_database(), "cluster", [created], [], start_s + 2 * HOUR_S)
        assert reserved_periods(harness) == [(start_s, start_s + HOUR_S), (start_s + 2 * HOUR_S, end_s)]


def test_reservation_created_after_backup_ends_at_restore(harness):
    saved = backup(harness)
    report_reservation(harness, Dbd.DBD_ADD_RESV, start_s := harness.now_s, harness.now_s + 9 * HOUR_S)
    restore(harness, saved)
    assert reserved_periods(harness) == [(start_s, harness.now_s)]


def test_future_reservation_moved_earlier_and_deleted_has_no_period(harness):
    for kind, hours in (Dbd.DBD_ADD_RESV, 9), (Dbd.DBD_MODIFY_RESV, 5), (Dbd.DBD_REMOVE_RESV, 5):
        report_reservation(harness, kind, harness.now_s + hours * HOUR_S, harness.now_s + (hours + 1) * HOUR_S)
    assert reserved_periods(harness) == []
