"""Duration parsing and format hints for sbatch options, used by the job commands and Python API."""

import re

from protocol.fault_tolerance import parse_duration_s

__all__ = ["add_format_hint", "slurm_duration"]

_FORMAT_HINTS = (
    ("time|time-min", "minutes, or a form such as 2:00:00 (two hours) or 1-12 (a day and a half)"),
    ("mem|mem-per-cpu|mem-per-gpu|tmp", "a whole number with K, M, G or T, such as 1500M"),
    ("begin|deadline", "a form such as 16:00, now+2hours, tomorrow or 2030-01-31T16:00"),
)


def slurm_duration(text: str) -> str:
    """Convert a duration with units, such as 2h or 1h30m, to minutes, rounding up. Return other text unchanged."""
    return text if (seconds := parse_duration_s(text)) is None else str((seconds + 59) // 60)


def add_format_hint(message: str) -> str:
    """Append the expected format, if known, to sbatch's error message for an invalid value."""
    hints = (hint for options, hint in _FORMAT_HINTS if re.fullmatch(f"Invalid --(?:{options}) specification", message))
    return ": expected ".join([message, *hints])
