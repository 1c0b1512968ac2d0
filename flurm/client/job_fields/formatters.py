"""Formatters that convert wire values to text for squeue and scontrol."""

from typing import Any

from flurm.client.formatting import format_time
from protocol.constants import INFINITE16, NO_VAL16


def str_or_null(value: Any) -> str:
    """Return the value as a string, or `(null)` if it is None."""
    return "(null)" if value is None else str(value)


def or_na(value: Any) -> str:
    """Return the value as a string, or `N/A` if it is empty or zero."""
    return str(value) if value else "N/A"


def or_na16(value: int) -> str:
    """Format a 16-bit count, or return `N/A` if it is unset."""
    return "N/A" if value in (NO_VAL16, INFINITE16) else str(value)


def or_none(value: Any) -> str | None:
    """Return the value as a string, or None if it is empty or zero."""
    return str(value) if value else None


def time_or_na(value: int) -> str:
    """Format a timestamp, or return `N/A` if it is unset."""
    return format_time(value, "N/A")


def or_empty(value: Any) -> Any:
    """Return the value, or an empty string if it is None."""
    return "" if value is None else value
