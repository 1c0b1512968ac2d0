"""What a check says. Whatever is not in order comes with what to do about it."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

_MOST_NAMED = 5


class Level(StrEnum):
    """How much a finding matters."""

    OK = "ok"
    NOTE = "note"
    WARNING = "warning"
    FAILURE = "failure"


class Finding(NamedTuple):
    """One thing that was looked at."""

    level: Level
    text: str
    advice: str | None = None


def ok(text: str) -> Finding:
    """It is as it should be."""
    return Finding(Level.OK, text)


def note(text: str, advice: str) -> Finding:
    """Nothing is wrong, and more could be had."""
    return Finding(Level.NOTE, text, advice)


def warning(text: str, advice: str) -> Finding:
    """FLURM works, without something or not for long."""
    return Finding(Level.WARNING, text, advice)


def failure(text: str, advice: str) -> Finding:
    """FLURM does not work."""
    return Finding(Level.FAILURE, text, advice)


def some(names: Sequence[str]) -> str:
    """The first of many."""
    more = len(names) - _MOST_NAMED
    return ", ".join(names[:_MOST_NAMED]) + (f" and {more} more" if more > 0 else "")
