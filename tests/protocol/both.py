"""The same work with the native core and in Python, in one process."""

from __future__ import annotations

import io
import pickle
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from protocol import programs
from protocol.auth import k12, munge
from protocol.errors import ProtocolError
from protocol.native import core

USERS = (programs, k12, munge)
"""The modules of `protocol` that ask the core."""


class Disagreement(AssertionError):
    """The native core does not do what Python does."""


@contextmanager
def in_python() -> Iterator[None]:
    """Inside there is no native core."""
    before = programs.core
    for module in USERS:
        module.core = None
    try:
        yield
    finally:
        for module in USERS:
            module.core = before


def agreed(function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    """What the function gives or raises, once that is seen to be the same both ways: types and bits too."""
    if core is None:
        return function(*arguments, **named)
    native = _outcome(function, arguments, named)
    with in_python():
        python = _outcome(function, arguments, named)
    if _exactly(native) != _exactly(python):
        raise Disagreement(f"{function.__name__}: {native!r} with the native core, {python!r} in Python")
    if isinstance(native, ProtocolError):
        raise native
    return native


def _outcome(function: Callable[..., Any], arguments: tuple, named: dict) -> Any:
    try:
        return function(*arguments, **named)
    except ProtocolError as error:
        return error


def _exactly(outcome: Any) -> Any:
    if isinstance(outcome, ProtocolError):
        return type(outcome), str(outcome), vars(outcome)
    pickler = pickle.Pickler(out := io.BytesIO())
    pickler.fast = True  # equal values, whether they are one object or two
    pickler.dump(outcome)
    return out.getvalue()
