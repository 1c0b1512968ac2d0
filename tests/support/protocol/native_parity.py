"""Helpers that run a call with both the native extension and pure Python, and compare the results."""

import io
import pickle
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from protocol import native_compiler
from protocol.auth import k12, munge
from protocol.errors import ProtocolError
from protocol.native import core

NATIVE_MODULES = (native_compiler, k12, munge)
"""The modules of `protocol` that use the native extension."""


class NativeMismatchError(AssertionError):
    """The native extension and the Python implementation gave different results."""


@contextmanager
def without_native() -> Iterator[None]:
    """Disable the native extension within the `with` block."""
    original = native_compiler.core
    for module in NATIVE_MODULES:
        module.core = None
    try:
        yield
    finally:
        for module in NATIVE_MODULES:
            module.core = original


def call_both_implementations(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Call `function` with and without the native extension and return or raise the common result.

    Raise NativeMismatchError unless the results are identical, including types and bit patterns.
    """
    if core is None:
        return function(*args, **kwargs)
    native = _result_or_error(function, args, kwargs)
    with without_native():
        python = _result_or_error(function, args, kwargs)
    if _comparison_key(native) != _comparison_key(python):
        raise NativeMismatchError(f"{function.__name__}: {native!r} with the native core, {python!r} in Python")
    if isinstance(native, ProtocolError):
        raise native
    return native


def _result_or_error(function: Callable[..., Any], args: tuple, kwargs: dict) -> Any:
    try:
        return function(*args, **kwargs)
    except ProtocolError as error:
        return error


def _comparison_key(outcome: Any) -> Any:
    if isinstance(outcome, ProtocolError):
        return type(outcome), str(outcome), vars(outcome)
    pickler = pickle.Pickler(out := io.BytesIO())
    pickler.fast = True  # Disable memoization so that object identity does not affect the bytes.
    pickler.dump(outcome)
    return out.getvalue()
