"""Tests of parsing durations whose base unit is seconds."""

import pytest

from flurm.config.values import seconds


@pytest.mark.parametrize(
    ("text", "expected"),
    [("90", 90), ("0:30", 30), ("00:10:00", 600), ("01:02:03", 3723), ("1-2", 93600), ("1-2:03", 93780),
     ("1-02:03:04", 93784), ("unlimited", None)],
)  # fmt: skip
def test_duration_formats_convert_to_seconds(text, expected):
    assert seconds(text) == expected
