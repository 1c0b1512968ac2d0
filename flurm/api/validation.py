"""Validation of count and timeout arguments before any request is sent."""

import numbers
import operator
from typing import Any

__all__ = ["check_timeout", "require_int"]


def require_int(name: str, value: Any, minimum: int) -> int:
    """Return an argument as an int of at least `minimum`. Raises TypeError or ValueError.

    Whole floats such as `2.0`, which a division produces, are accepted.
    """
    try:
        number = int(value) if isinstance(value, float) and value.is_integer() else operator.index(value)
    except TypeError:
        raise TypeError(f"{name}={value!r}: expected a whole number") from None
    if number < minimum:
        raise ValueError(f"{name}={value}: expected {minimum} or more")
    return number


def check_timeout(timeout: object) -> None:
    """Raise TypeError unless `timeout` is a number or None."""
    if timeout is not None and not isinstance(timeout, numbers.Real):
        raise TypeError(f"timeout={timeout!r}: expected a number of seconds, or None")
