"""Results of doctor checks. Every problem comes with advice."""

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

_MAX_NAMES = 5


class Level(StrEnum):
    """The severity of a `flurm doctor` result."""

    OK = "ok"
    NOTE = "note"
    WARNING = "warning"
    FAILURE = "failure"


class Finding(NamedTuple):
    """The result of one `flurm doctor` check, with advice if action is possible."""

    level: Level
    text: str
    advice: str | None = None


def ok(text: str) -> Finding:
    """Return a finding for a check that passed."""
    return Finding(Level.OK, text)


def note(text: str, advice: str) -> Finding:
    """Return an informational finding that suggests an improvement."""
    return Finding(Level.NOTE, text, advice)


def warning(text: str, advice: str) -> Finding:
    """Return a finding for a problem that limits FLURM or will soon make it fail."""
    return Finding(Level.WARNING, text, advice)


def failure(text: str, advice: str) -> Finding:
    """Return a finding for a problem that prevents FLURM from working."""
    return Finding(Level.FAILURE, text, advice)


def abbreviate_names(names: Sequence[str]) -> str:
    """Join the first few names, followed by "and N more" if there are others."""
    omitted = len(names) - _MAX_NAMES
    return ", ".join(names[:_MAX_NAMES]) + (f" and {omitted} more" if omitted > 0 else "")
