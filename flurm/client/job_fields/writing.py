"""From values of the wire to what is shown: texts for squeue and scontrol."""

from __future__ import annotations

from typing import Any

from flurm.client.texts import moment
from protocol.constants import INFINITE16, NO_VAL16

__all__ = ["or_empty", "or_na", "or_na16", "or_none", "plain", "when"]


def plain(value: Any) -> str:
    """The value, `(null)` for a string that is not there."""
    return "(null)" if value is None else str(value)


def or_na(value: Any) -> str:
    """The value, `N/A` for nothing and 0."""
    return str(value) if value else "N/A"


def or_na16(value: int) -> str:
    """A 16-bit count, `N/A` where it was not asked for."""
    return "N/A" if value in (NO_VAL16, INFINITE16) else str(value)


def or_none(value: Any) -> str | None:
    """The value, None for nothing and 0."""
    return str(value) if value else None


def when(value: int) -> str:
    """A point in time, `N/A` where there is none."""
    return moment(value, "N/A")


def or_empty(value: Any) -> Any:
    """The value; a string that is not there is an empty one."""
    return "" if value is None else value
