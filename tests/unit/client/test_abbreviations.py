"""Abbreviated keys, and the upper limit on column widths."""

import pytest

from flurm.client.abbreviations import lookup_keyword
from flurm.client.format_strings import FormatField, parse_long_format, parse_short_format, render

KEYS = {"TimeL[imit]": "limit", "TimeM[in]": "least", "Na[me] JobName": "name", "Nodes": "nodes"}
FIELDS = {"i": FormatField("JOBID", lambda item, view: item), "jobid": FormatField("JOBID", lambda item, view: item)}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("timelimit", "limit"),
        ("TIMEL", "limit"),
        ("time", None),
        ("na", "name"),
        ("job", "name"),
        ("nod", "nodes"),
        ("no", None),
        ("namely", None),
        ("", None),
    ],
)
def test_key_matches_declared_prefix_or_unique_three_letters(text, expected):
    match = lookup_keyword(text, KEYS)
    assert (match and match[1]) == expected


@pytest.mark.parametrize(
    "columns", [parse_short_format("%9999999999i", FIELDS, ""), parse_long_format("jobid:99999", FIELDS, "")]
)
def test_column_width_is_capped(columns):
    assert max(map(len, render(columns, ["7"], None))) < 5000
