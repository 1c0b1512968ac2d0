"""A node's decisions when and where to copy."""

import errno

import pytest

from flurm.node import spool
from flurm.node.copies import durability
from flurm.node.copies.ledger import AWAY_S, LATE_S, RECORDS_DIR, UNREACHABLE_S, Ledger, Round
from flurm.node.copies.states import BEHIND_S, Committed, Deleted, Ending, Looked, Stage, Stopped, advance
from flurm.node.daemon.messages import StepLaunched
from flurm.node.output_records import MAX_RECORDS
from protocol.job_copies import BEHIND, MAX_NAMED_JOBS, MAX_REPORTED, Holder, SendAgain

NAME, CLEAN = "job-7-abcdef", Ending(5, is_clean=True)


def holders(**states):
    return [Holder(name, name, 6818, is_up) for name, is_up in states.items()]


def launch(ledger, run=0):
    ledger.note_launch(StepLaunched(7, run, False, 1000, "7", NAME, "0" * 64, rank=0), 0)


def succeed(ledger, now_s=1):
    """Complete the round that is due, and return its holder."""
    ((copy, holder),) = ledger.due(now_s)
    after = Committed(holder.name, 1, 0, copy.ending)
    ledger.finish(Round(copy, after), now_s)
    return holder.name


@pytest.fixture
def ledger(tmp_path):
    (ledger := Ledger(tmp_path)).note_holders(holders(n2=True, n3=True), 0)
    launch(ledger)
    assert succeed(ledger) == "n2"
    return ledger


@pytest.mark.parametrize(("number", "switch_s"), [(errno.ENOSPC, 10), (errno.EHOSTUNREACH, 10 + UNREACHABLE_S)])
def test_failing_holder_is_replaced_unless_it_is_only_restarting(ledger, number, switch_s):
    for now_s in range(10, int(switch_s) + 1):
        ((copy, holder),) = ledger.due(now_s)
        assert holder.name == "n2"
        ledger.finish(Round(copy, Looked(problem="failed"), 0, "n2", number), now_s)
    assert succeed(ledger, switch_s) == "n3"


@pytest.mark.parametrize("is_removed", [False, True])
def test_finished_job_gets_a_new_copy_when_its_holder_is_gone(ledger, tmp_path, is_removed):
    ledger.note_end(7, 0, CLEAN)
    succeed(ledger)
    restarted = Ledger(tmp_path)
    restarted.note_holders(holders(n3=True, n2=False), 10)
    assert not list(restarted.due(10)) and restarted.build_report("n1", 10).single == 1
    now_s = 11 if is_removed else 10 + AWAY_S
    restarted.note_holders(holders(n3=True) + holders(n2=False) * (not is_removed), now_s)
    assert (succeed(restarted, now_s), restarted.build_report("n1", now_s).single) == ("n3", 0)


@pytest.mark.parametrize(("saving", "reason"), [("", ""), ("a.pt", ", because 'a.pt' is always being written")])
def test_copy_is_behind_from_ten_minutes_after_a_change_until_it_is_complete(ledger, saving, reason):
    def after(copy, *events):
        for event in events:
            copy = advance(copy, event)[0]
        return copy

    assert after(ledger.copies[NAME], Looked(BEHIND_S, saving)).report().problem == ""
    behind = after(ledger.copies[NAME], Looked(BEHIND_S + 1, saving))
    assert behind.report().problem == BEHIND + reason
    assert after(behind, Stopped(Ending(700, is_torn=True)), Looked()).report().problem == BEHIND + reason
    assert after(behind, Committed("n2", 2, 0)).report().problem == ""


@pytest.mark.parametrize("has_ended", [False, True])
def test_directory_that_may_have_lost_data_with_the_power_is_never_sent(ledger, tmp_path, monkeypatch, has_ended):
    durability.note_launch(tmp_path, NAME)
    if has_ended:
        ledger.note_end(7, 0, CLEAN)
    monkeypatch.setattr(durability, "_this_boot", lambda: "the next")
    (rebooted := Ledger(tmp_path)).note_holders(holders(n3=True), 0)
    rebooted.note_damage(SendAgain(7, NAME, "n2"))
    (report,) = rebooted.build_report("n1", 0).directories
    assert (list(rebooted.due(1)), report.holder, report.is_final) == ([], "n2", True)


@pytest.mark.parametrize(
    ("flags", "stage"),
    [
        ({}, Stage.FILLING),
        ({"ending": {"time_s": 1}}, Stage.UNSEEN),
        ({"is_filled": True, "changed_s": 5}, Stage.RUNNING),
        ({"is_filled": True, "ending": {"time_s": 1}}, Stage.STOPPED),
        ({"is_filled": True, "is_done": True}, Stage.COPIED),
        ({"is_filled": True, "is_done": True, "is_shared": True}, Stage.SHARED),
    ],
)
def test_record_of_0_4_0_gets_its_stage(tmp_path, flags, stage):
    (tmp_path / RECORDS_DIR).mkdir()
    old = {"type": "directory", "job_id": 7, "run": 0, "name": NAME, "started_s": 9, "rank": 0, "digest": "0"} | flags
    spool.write_record(tmp_path / RECORDS_DIR, NAME, old | {"run": 1, "earlier": old})
    assert ((copy := Ledger(tmp_path).copies[NAME]).stage, copy.earlier.stage) == (stage, stage)


def test_contact_counts_finished_copies_without_visiting_them(ledger):
    class Unlisted(dict):
        __iter__ = items = values = None

    ledger.note_end(7, 0, CLEAN)
    succeed(ledger)
    ledger.copies = Unlisted(ledger.copies)
    ledger.note_holders(holders(n2=True, n3=False), 10)
    report = ledger.build_report("n1", 10)
    assert (ledger.holders_in_use(), report.jobs, report.single) == (["n2"], 1, 0)


def test_finished_copy_with_a_problem_stays_counted_until_it_is_deleted(ledger, tmp_path):
    ledger.note_end(7, 0, CLEAN)
    ((copy, _),) = ledger.due(2)
    ledger.finish(Round(copy, Committed("n2", 2, 0, CLEAN, "cannot read x")), 2)
    (restarted := Ledger(tmp_path)).note_holders(holders(n2=True), 3)
    assert ledger.build_report("n1", 3).reason == restarted.build_report("n1", 3).reason == "cannot read x"
    launch(ledger, run=1)
    ((copy, _),) = ledger.due(4)
    ledger.finish(Round(copy, Deleted()), 4)
    report = ledger.build_report("n1", 4)
    assert (ledger.holders_in_use(), report.jobs, report.single) == ([], 0, 0)


def test_sweep_leaves_room_in_the_report_for_the_jobs_before_and_after_it(tmp_path):
    (ledger := Ledger(tmp_path)).note_holders([], 0)
    tasks = {10 + task: f"10_{task}" for task in range(MAX_REPORTED + 100)}
    for job_id, label in (tasks | {1: "1", 5000: "5000"}).items():
        ledger.note_launch(StepLaunched(job_id, 0, False, 1000, label, f"job-{label}-abcdef", "0" * 64, rank=0), 0)
        ledger.note_launch(StepLaunched(job_id, 0, True, 1000, label, "", "", rank=None), 0)
    report = ledger.build_report("n1", LATE_S + 1)
    assert (report.single, report.job_ids[:3]) == (len(tasks) + 2, [1, 10, 5000])
    assert (len(report.job_ids), len({*report.job_ids, *report.more_job_ids})) == (MAX_NAMED_JOBS, MAX_REPORTED)


def test_holder_reports_the_oldest_and_the_newest_jobs_of_a_lost_node(ledger):
    ledger.held_alone = dict.fromkeys(range(100, 100 + 3 * MAX_REPORTED), "n3 is down")
    report = ledger.build_report("n1", 1)
    assert (report.job_ids[0], report.more_job_ids[-1]) == (100, 99 + 3 * MAX_REPORTED)


def test_job_that_ends_during_a_round_gets_another(ledger):
    ((copy, _),) = ledger.due(2)
    ledger.begin(copy)
    ledger.note_end(7, 0, CLEAN)
    assert not list(ledger.due(2))
    ledger.finish(Round(copy, Committed("n2", 2, 0), 100), 3)
    assert [(copy.ending, copy.generation) for copy, _ in ledger.due(3)] == [(CLEAN, 2)]


def test_round_of_an_earlier_run_does_not_count_for_the_next(ledger):
    ledger.note_end(7, 0, CLEAN)
    ((copy, _),) = ledger.due(2)
    launch(ledger, run=1)
    ledger.finish(Round(copy, Committed("n2", 2, 0, CLEAN)), 3)
    assert [(copy.run, copy.is_done) for copy, _ in ledger.due(3)] == [(1, False)]


def test_files_of_a_job_that_died_with_the_machine_count_as_torn(ledger, tmp_path):
    (rebooted := Ledger(tmp_path)).note_steps(set(), 100)
    assert rebooted.copies[NAME].ending.is_torn


def test_only_a_new_generation_waits_for_the_next_report(ledger):
    ledger.note_reported(ledger.build_report("n1", 1), 1)
    ledger.finish(Round(ledger.copies[NAME], Committed("n2", 2, 0)), 2)
    assert ledger.build_report("n1", 2).directories == []
    ledger.note_end(7, 0, CLEAN)
    succeed(ledger, 3)
    assert [item.is_final for item in ledger.build_report("n1", 3).directories] == [True]


def test_single_machine_keeps_no_record(tmp_path):
    (ledger := Ledger(tmp_path)).note_holders([], 0)
    launch(ledger)
    ledger.note_end(7, 0, CLEAN)
    assert (ledger.copies, list(tmp_path.iterdir())) == ({}, [])


def test_output_of_a_job_with_a_directory_is_still_copied_when_a_later_job_takes_its_slot(tmp_path):
    (ledger := Ledger(tmp_path)).note_holders(holders(n2=True), 0)
    for job_id, name in ((7, NAME), (7 + MAX_RECORDS, "")):
        ledger.note_launch(StepLaunched(job_id, 0, True, 1000, str(job_id), name, "", rank=None), 0)
    ledger.note_end(7, 0, CLEAN)
    assert {copy.job_id: copy.ending for copy, _ in ledger.due(1)} == {7: CLEAN, 7 + MAX_RECORDS: None}
