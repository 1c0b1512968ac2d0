"""Commands, configuration files and `#FLURM` lines read Slurm's durations in the same way."""

from collections.abc import Callable

import pytest

from flurm.client.formatting import format_duration
from flurm.config import values
from flurm.slurm.times import parse_seconds
from flurm.util.durations import format_full_duration
from protocol.job_options import parse_minutes_s

PARSERS = (parse_seconds, values.duration_s, parse_minutes_s)


@pytest.mark.parametrize("parse", PARSERS)
def test_every_form_is_parsed(parse: Callable[[str], int]) -> None:
    forms = {"90": 5400, "1:30": 90, "1:30:05": 5405, "1-2": 93_600, "1-2:3": 93_780, "1-2:3:4": 93_784}
    assert {text: parse(text) for text in forms} == forms


@pytest.mark.parametrize("parse", PARSERS)
def test_leading_zeros_are_ignored(parse: Callable[[str], int]) -> None:
    assert parse("00000000005:07") == 307


@pytest.mark.parametrize("parse", PARSERS)
@pytest.mark.parametrize("text", ["", "1:2:3:4", "1:", " 1", "1_0"])
def test_malformed_duration_is_rejected(parse: Callable[[str], int], text: str) -> None:
    with pytest.raises(ValueError):
        parse(text)


@pytest.mark.parametrize("parse", [parse_seconds, parse_minutes_s])
def test_job_options_take_only_ascii_digits(parse: Callable[[str], int]) -> None:
    with pytest.raises(ValueError):
        parse("\N{ARABIC-INDIC DIGIT THREE}")


def test_configuration_of_release_0_2_0_with_other_digits_still_loads() -> None:
    assert values.duration_s("\N{FULLWIDTH DIGIT THREE}:\N{ARABIC-INDIC DIGIT FIVE}") == 185


def test_unit_applies_only_to_a_bare_number() -> None:
    assert [values.seconds(text) for text in ("90", "1:30", "0-1")] == [90, 90, 3600]


@pytest.mark.parametrize(
    ("seconds", "full", "short"),
    [
        (-1, "INVALID", "INVALID"),
        (0, "00:00:00", "0:00"),
        (600, "00:10:00", "10:00"),
        (3605, "01:00:05", "1:00:05"),
        (36_000, "10:00:00", "10:00:00"),
        (86_400, "1-00:00:00", "1-00:00:00"),
    ],
)
def test_duration_is_formatted_like_scontrol_and_squeue(seconds: int, full: str, short: str) -> None:
    assert (format_full_duration(seconds), format_duration(seconds)) == (full, short)
