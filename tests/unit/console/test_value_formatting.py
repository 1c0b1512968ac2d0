"""Formatting of console values as text and as JSON."""

from enum import Enum

import msgspec

from flurm.console.formatting import format_value, to_jsonable


class Colour(Enum):
    RED = 1


class Point(msgspec.Struct):
    x: int
    y: object


def test_records_with_same_keys_are_shown_as_table():
    rows = [{"node": "n1", "cpus": 4}, {"node": "longer", "cpus": None}]
    assert format_value(rows) == "node    cpus\nn1      4\nlonger"


def test_strings_are_shown_verbatim_and_none_as_nothing():
    assert format_value("two\nlines") == "two\nlines"
    assert format_value(None) == ""
    assert format_value({"a": 1, "long": "x"}) == "a     1\nlong  x"
    assert format_value([1, 2]) == "[1, 2]"


def test_long_output_is_truncated_with_notice():
    output = format_value("x" * 1_000_000)
    assert output.endswith("more characters") and len(output) < 300_000


def test_records_enums_and_mappings_convert_to_json():
    assert to_jsonable(Point(1, {"c": Colour.RED, 2: (1, {3})})) == {"x": 1, "y": {"c": "RED", "2": [1, [3]]}}
    assert to_jsonable(object).startswith("<class")


def test_self_referential_value_terminates():
    loop: list[object] = []
    loop.append(loop)
    assert "[" in str(to_jsonable(loop))
