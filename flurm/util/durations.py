"""Slurm's syntax for durations, shared by the commands, the configuration and the state machine.

`format_full_duration` writes the subjects of job mail into the replicated state, so a change of its output needs a new
machine version.
"""

import re

_DURATION = r"(?:([0-9]+)-)?([0-9]+)(?::([0-9]+))?(?::([0-9]+))?"
_DAY_S = 86_400


def parse_seconds(text: str, *, bare_unit_s: int = 60) -> int:
    """Parse a duration as seconds. Raises ValueError.

    The forms are `90` (in units of `bare_unit_s`), `1:30` (minutes and seconds), `1:30:00`, `1-2` (days and hours),
    `1-2:30` and `1-2:30:00`.
    """
    if not (match := re.fullmatch(_DURATION, text)):
        raise ValueError(text)
    days, first, second, third = match.groups()
    if days is not None or third is not None:
        return int(days or 0) * _DAY_S + int(first) * 3600 + int(second or 0) * 60 + int(third or 0)
    return int(first) * bare_unit_s if second is None else int(first) * 60 + int(second)


def format_full_duration(seconds: int) -> str:
    """Format a duration as `[days-]HH:MM:SS`, as scontrol does."""
    if seconds < 0:
        return "INVALID"
    days, rest = divmod(seconds, _DAY_S)
    clock_text = f"{rest // 3600:02}:{rest % 3600 // 60:02}:{rest % 60:02}"
    return f"{days}-{clock_text}" if days else clock_text
