"""Curves whose steps go back, and lines that a kill has torn."""

import json
from itertools import batched, pairwise

import pytest

from protocol.curve_summary import add_lines, split_whole_lines
from protocol.curves import Curves


def run(steps, value, **others):
    return [{"step": step, "y": value, **others} for step in steps]


def summarize(rows, block_rows=1000):
    summary = Curves()
    for block in batched(rows, block_rows, strict=False):
        add_lines(summary, "".join(json.dumps(row) + "\n" for row in block).encode())
    return summary


def points(summary, name="y"):
    return [(bucket.x, bucket.mean) for bucket in summary.curves[name].buckets]


HISTORIES = {
    "resume": (run([1, 2, 3, 4], 9) + run([3, 4, 5], 1), [(1, 9), (2, 9), (3, 1), (4, 1), (5, 1)]),
    "resume that is not yet as far": (run([1, 2, 3, 4], 9) + run([2], 1), [(1, 9), (2, 1)]),
    "start from scratch": (run([0, 1], 9) + run([0, 1, 2], 1), [(0, 1), (1, 1), (2, 1)]),
    "start from scratch with epochs": (run([0, 1, 2], 9, epoch=0) + run([0], 1, epoch=0), [(0, 1)]),
    "epochs": (run([0, 1], 9, epoch=0) + run([0, 1, 2], 1, epoch=1), [(0, 9), (1, 9), (2, 1), (3, 1), (4, 1)]),
    "epochs without their key": (
        run([1, 2], 9) + run([1, 2], 5) + run([1], 1),
        [(1, 9), (2, 9), (3, 5), (4, 5), (5, 1)],
    ),
    "one point in each epoch": (run([10], 9, epoch=1) + run([10], 1, epoch=2), [(10, 9), (20, 1)]),
    "steps that count on through epochs": (
        run([1, 2], 9, epoch=0) + run([2, 3], 1, epoch=1),
        [(1, 9), (2, 9), (2, 1), (3, 1)],
    ),
    "resume in an earlier epoch": (
        run([1, 2], 9, epoch=0)
        + run([1, 2], 8, epoch=1)
        + run([1], 7, epoch=2)
        + run([2], 2, epoch=1)
        + run([1], 1, epoch=2),
        [(1, 9), (2, 9), (3, 8), (4, 2), (5, 1)],
    ),
    "epoch as the axis": ([{"epoch": epoch, "y": y} for epoch, y in ((0, 9), (1, 9), (0, 1))], [(0, 1)]),
}


@pytest.mark.parametrize("block_rows", [1, 1000])
@pytest.mark.parametrize("name", HISTORIES)
def test_curve_has_the_steps_that_count(name, block_rows):
    rows, expected = HISTORIES[name]
    summary = summarize(rows, block_rows)
    assert (points(summary), summary.curves["y"].first, summary.curves["y"].last) == (
        expected,
        expected[0],
        expected[-1],
    )


@pytest.mark.parametrize("resumed_step", [1, 102, 1001, 2345])
def test_thinned_curve_keeps_no_abandoned_value(resumed_step):
    rows = run(range(1, resumed_step), 1) + run(range(resumed_step, 3000), 1e9) + run(range(resumed_step, 4000), 1)
    curve = summarize(rows).curves["y"]
    positions = [bucket.x for bucket in curve.buckets]
    assert {bucket.high for bucket in curve.buckets} == {1} and curve.last == (3999, 1)
    assert positions == sorted(positions) and sum(bucket.count for bucket in curve.buckets) > 3950


def test_rare_metric_that_repeats_its_first_step_has_resumed():
    rows = [*run([1, 2], 9), {"step": 2, "acc": 9}, {"step": 4, "acc": 9}, *run([2], 1), {"step": 2, "acc": 1}]
    assert points(summarize(rows), "acc") == [(2, 1)]


def test_ranks_that_share_the_file_do_not_thin_its_curve_away():
    rows = run((step - lag for step in range(5, 3000) for lag in (0, 2)), 1)
    positions = [0, *(x for x, _ in points(summarize(rows))), 3000]
    assert max(abs(after - before) for before, after in pairwise(positions)) < 50


@pytest.mark.parametrize("length", range(1, 42))
def test_line_after_a_torn_one_counts(length):
    torn, summary = b'{"step": 2, "val": {"acc": 0.5}, "y": 9}\0'[:length], Curves()
    add_lines(summary, b'{"step": 1, "y": 3}\n' + torn + b'{"step": 3, "y": 1, "val": {"acc": 1}}\n')
    assert (points(summary)[-1], summary.values) == ((3, 1), {"step": 3, "y": 1, "val.acc": 1})


def test_inner_object_of_an_unfinished_line_is_no_line():
    assert split_whole_lines(b'{"step": 2, "val": {"acc": 0.5}') == b""
