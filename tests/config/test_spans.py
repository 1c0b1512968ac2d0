"""Spans of time that count in seconds."""

import pytest

from flurm.config.values import seconds


@pytest.mark.parametrize(
    ("text", "meant"),
    [("90", 90), ("0:30", 30), ("00:10:00", 600), ("01:02:03", 3723), ("1-2", 93600), ("1-2:03", 93780),
     ("1-02:03:04", 93784), ("unlimited", None)],
)  # fmt: skip
def test_hours_minutes_and_seconds_are_what_they_say(text, meant):
    assert seconds(text) == meant
