"""The plan and the scoring of the node fault benchmark."""

import itertools
from collections import Counter

from bench.node_faults.plan import WORK_NODES, make_plan, node_time_s
from bench.node_faults.scoring import (
    JobScore,
    Line,
    Recovery,
    Result,
    find_start,
    format_recoveries,
    format_report,
    parse_log,
    score_job,
)


def rank_log(start_s, first, last, run=0, rank=0):
    """Return the log of a rank that works from tick `first` to tick `last`."""
    lines = [Line(start_s, run, rank, "w1", "start", first)]
    for tick in range(first + 1, last + 1):
        lines.append(Line(start_s + (tick - first) / 2, run, rank, "w1", "tick", tick))
        if rank == 0 and tick % 20 == 0:
            lines.append(lines[-1]._replace(event="checkpoint"))
    return lines


def test_seed_determines_the_plan():
    assert make_plan(1, 300) == make_plan(1, 300) != make_plan(2, 300)


def test_plan_fills_the_nodes_with_every_kind_of_job():
    jobs = make_plan(1, 300).jobs
    assert node_time_s(jobs) >= 300 * len(WORK_NODES)
    assert {(job.nodes, job.array_size) for job in jobs} == {(1, 40), (1, 0), (2, 0)}


def test_plan_has_three_faults_of_each_kind():
    kinds = Counter(fault.kind for fault in make_plan(1, 300).faults if fault.start_s < 300)
    assert kinds == {"power loss": 3, "reboot": 3, "partition": 3}


def test_node_has_one_fault_at_a_time():
    for seed in range(20):
        pairs = itertools.combinations(make_plan(seed, 900).faults, 2)
        assert all(first.end_s < second.start_s for first, second in pairs if first.node == second.node)


def test_incomplete_last_line_is_ignored():
    assert parse_log("1.5 2 1 w3 tick 7\n2.0 2") == [Line(1.5, 2, 1, "w3", "tick", 7)]


def test_job_that_never_ran_scores_nothing():
    assert score_job([], 300) == JobScore(0, 0, 0, 0)


def test_work_after_the_last_checkpoint_is_lost():
    assert score_job(rank_log(0, 0, 26), 300) == JobScore(useful_s=10, lost_s=3, overlap_s=0, reruns=0)


def test_work_of_an_active_run_is_useful_up_to_the_end():
    assert score_job(rank_log(0, 0, 40), 13) == JobScore(useful_s=13, lost_s=0, overlap_s=0, reruns=0)


def test_repeated_work_is_useful_once():
    lines = rank_log(0, 0, 26) + rank_log(30, 20, 40, run=1)
    assert score_job(lines, 300) == JobScore(useful_s=20, lost_s=3, overlap_s=0, reruns=1)


def test_both_ranks_count_and_waiting_is_lost():
    lines = [*rank_log(0, 0, 20), *rank_log(0, 0, 20, rank=1), Line(10.5, 0, 1, "w2", "tick", 20)]
    assert score_job(lines, 300) == JobScore(useful_s=20, lost_s=0.5, overlap_s=0, reruns=0)


def test_overlap_of_three_runs_is_counted_once():
    lines = rank_log(0, 0, 40) + rank_log(12, 20, 40, run=1) + rank_log(15, 20, 24, run=2)
    assert score_job(lines, 300).overlap_s == 8


def test_next_run_begins_when_both_ranks_have_started():
    starts = [rank_log(run, 0, 0, run, rank)[0] for run, rank in [(0, 0), (0, 1), (1, 0), (2, 1), (2, 0)]]
    assert find_start(starts[:4], after_run=0) == []
    assert find_start(starts, after_run=0) == [starts[4], starts[3]]


def test_unfinished_recovery_is_shown_only_if_it_is_the_longest():
    finished = [Recovery(12), Recovery(13), Recovery(17)]
    assert format_recoveries([*finished, Recovery(5, False)]) == "13.0 / 17.0 s (n=3)"
    assert format_recoveries([*finished, Recovery(90, False)]) == "13.0 / 17.0 s (n=3), then no rerun in 90 s"


def test_report_adds_up_the_jobs_of_a_side():
    states, recoveries = Counter(COMPLETED=2, FAILED=1, PENDING=4), {"batch": [Recovery(290, False)], "other": []}
    report = format_report({"A": Result(states, [JobScore(600, 4, 1.5, 1)] * 2, recoveries)})
    cells = [row.split("|")[2].strip() for row in report.splitlines()]
    assert cells == ["A", "---", "2 of 7", "1", "2", "1,200 s", "8 s", "3.0 s", "no rerun in 290 s", "no sample"]
