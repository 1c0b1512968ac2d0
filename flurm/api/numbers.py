"""Parameters that count or time something, checked before anything is sent."""

from __future__ import annotations

import numbers
import operator
from typing import Any

__all__ = ["check_timeout", "whole"]


def whole(name: str, value: Any, least: int) -> int:
    """The value as an int; `2.0`, which a division gives, is one. Raises TypeError, ValueError."""
    try:
        number = int(value) if isinstance(value, float) and value.is_integer() else operator.index(value)
    except TypeError:
        raise TypeError(f"{name}={value!r}: expected a whole number") from None
    if number < least:
        raise ValueError(f"{name}={value}: expected {least} or more")
    return number


def check_timeout(timeout: object) -> None:
    """Raises TypeError."""
    if timeout is not None and not isinstance(timeout, numbers.Real):
        raise TypeError(f"timeout={timeout!r}: expected a number of seconds, or None")
