"""Tests for parsing job IDs and array specifications, including worst-case parse time."""

import time

import pytest

from flurm.core.jobs.arrays import new_array
from flurm.core.jobs.targets import MAX_ARRAY_TASKS, ArrayRequest, Target, format_tasks, parse_array, parse_target
from flurm.core.records.bits import bit_indexes


@pytest.mark.parametrize(
    ("text", "tasks", "limit"),
    [
        ("0-3", [0, 1, 2, 3], 0),
        ("0-9:3%2", [0, 3, 6, 9], 2),
        ("1,3,5-6", [1, 3, 5, 6], 0),
        ("7", [7], 0),
        ("[1-4]", [1, 2, 3, 4], 0),
        ("1,1-3,2-5", [1, 2, 3, 4, 5], 0),
        ("00001", [1], 0),
        ("0-3%", [0, 1, 2, 3], 0),
        ("0-3%x", [0, 1, 2, 3], 0),
        ("0-3%2x", [0, 1, 2, 3], 2),
        ("1-3%2,5", [1, 2, 3, 5], 2),
        ("[0-3]%2", [0, 1, 2, 3], 2),
        (" 1,,2,", [1, 2], 0),
    ],
)
def test_valid_array_spec_is_parsed(text, tasks, limit):
    request = parse_array(text, 1001)
    assert (bit_indexes(request.tasks), request.max_running) == (tasks, limit)


@pytest.mark.parametrize(
    "text", ["", "a", "3-1", "1-1001", "%2", ",", "1--2", "-1", "0-9:0", "9" * 5000, "1-" + "9" * 5000]
)
def test_invalid_array_spec_is_rejected(text):
    assert parse_array(text, 1001) is None


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("12", Target(12)),
        ("00000000000012", Target(12)),
        ("+12", Target(12)),
        (" 12 ", Target(12)),
        ("12_*", Target(12)),
        ("12_3", Target(12, 1 << 3)),
        ("12_0003", Target(12, 1 << 3)),
        ("12_[1-3,5]", Target(12, 0b101110)),
        ("12_1-3,5", Target(12, 0b101110)),
        ("12_[4-5%2]", Target(12, 0b110000)),
    ],
)
def test_job_id_forms_are_parsed(text, target):
    assert parse_target(text) == target
    assert parse_target(str(target)) == target


@pytest.mark.parametrize("text", ["", "x", "12x", "12_", "12_x", "12_5x", "_3", "12,13", "12_[", "9" * 12, "-1"])
def test_invalid_job_id_is_rejected(text):
    assert parse_target(text) is None


@pytest.mark.parametrize(
    "text",
    [
        ",".join(map(str, range(0, 42_000, 2))),
        f"0-{MAX_ARRAY_TASKS - 1}",
        f"0-{MAX_ARRAY_TASKS - 1}:2",
        ",".join([f"0-{MAX_ARRAY_TASKS - 1}"] * 13_000),
        ",".join([f"0-{MAX_ARRAY_TASKS - 1}:7"] * 13_000),
        "9" * 128 * 1024,
        "0" * 128 * 1024 + "x",
        "1-2," * 32 * 1024,
    ],
    ids=[
        "126 kB of ids",
        "largest array",
        "half of it",
        "ranges repeated",
        "with steps",
        "a number",
        "zeros",
        "no end",
    ],
)
def test_parsing_is_fast_for_worst_case_input(text):
    """Regression test: each ID copied the whole set, so 126 kB took seconds and cost the leader its role."""
    start_s = time.thread_time()
    parse_array(text)
    parse_target(f"1_[{text}]")
    assert time.thread_time() - start_s < 1


def test_tasks_are_formatted_as_ranges():
    assert format_tasks(0b10001111, 2) == "0-3,7%2"
    assert format_tasks((1 << 5000) - 1) == "0-4999"
    assert str(Target(3, 1 << 4)) == "3_4"


def test_default_array_request_has_no_tasks():
    assert ArrayRequest().tasks == 0


@pytest.mark.parametrize(("text", "step"), [("2,4,8", 1), ("1-9:4", 4), ("3,4,9-13:2%5", 2)])
def test_array_step_comes_from_spec(text, step):
    assert new_array(1, parse_array(text)).step == step
