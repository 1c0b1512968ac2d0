"""What sbatch does not say of values that it refuses, for the short commands and for Python."""

import re

__all__ = ["with_form"]

_FORMS = (
    ("time|time-min", "minutes, or a form such as 2:00:00 (two hours) or 1-12 (a day and a half)"),
    ("mem|mem-per-cpu|mem-per-gpu|tmp", "a whole number with K, M, G or T, such as 1500M"),
    ("begin|deadline", "a form such as 16:00, now+2hours, tomorrow or 2030-01-31T16:00"),
)


def with_form(refusal: str) -> str:
    """A refusal with what was expected, where that is known."""
    forms = (form for options, form in _FORMS if re.fullmatch(f"Invalid --(?:{options}) specification", refusal))
    return ": expected ".join([refusal, *forms])
