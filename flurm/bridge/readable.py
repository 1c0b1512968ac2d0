"""Texts of requests as everything behind the wire may rely on them: Unicode that ends where C ends it.

The log, other controllers and every client hold Unicode only, and programs, paths and names of users know no zero byte.
A program in C reads no further than to the first one; so nothing else may either, or a hook would judge another name
than the one that counts.

A job's paths, arguments and name have to come back byte for byte, UTF-8 or not: a character of Unicode's last private
plane stands in for each stray byte, until `as_given` takes it back.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cache
from itertools import compress, repeat
from typing import Any, TypeVar

from protocol.native import core
from protocol.schema import Record

__all__ = ["as_given", "change_texts", "give_back", "make_readable", "readable"]

_Text = TypeVar("_Text", str, str | None)

_KEPT_AS_BYTES = frozenset({"script", "environment"})
"""What these hold is the user's own and goes to his job byte for byte."""
_STAND_INS = {0xDC00 + byte: 0x10FE00 + byte for byte in range(0x80, 0x100)}
_STRAY_BYTES = {stand_in: byte for byte, stand_in in _STAND_INS.items()}


def make_readable(record: Record) -> None:
    """Replace what is no such text in a request."""
    if core is None or not core.is_plain(record, Record):
        change_texts(record, readable)


def readable(text: str) -> str:
    """A text as the state may hold it."""
    if "\0" in text:
        text = text[: text.index("\0")]
    return text if text.isascii() else text.translate(_STAND_INS)


def as_given(text: _Text) -> _Text:
    """A text with the bytes that it came with."""
    return text if text is None or text.isascii() else text.translate(_STRAY_BYTES)


def give_back(record: Record) -> None:
    """Have all texts of a record as they came, for whoever opens or runs what they name."""
    change_texts(record, as_given)


def change_texts(record: Record, change: Callable[[str], str]) -> None:
    """Put other texts in the place of a record's, also in its lists and in the records in it."""
    names = _no_numbers(type(record))
    for name in compress(names, map(getattr, repeat(record), names)):
        value = getattr(record, name)
        found = change(value) if type(value) is str else _changed(value, change)
        if found is not value:
            setattr(record, name, found)


def _changed(value: Any, change: Callable[[str], str]) -> Any:
    if isinstance(value, str):
        return change(value)
    if isinstance(value, Record):
        change_texts(value, change)
    elif isinstance(value, list) and value and not isinstance(value[0], int):
        return [_changed(item, change) for item in value]
    return value


@cache
def _no_numbers(kind: type[Record]) -> tuple[str, ...]:
    """The names of a record's fields that hold anything else than a number, as it is written there."""
    annotations = {
        name: text for each in reversed(kind.__mro__) for name, text in inspect.get_annotations(each).items()
    }
    return tuple(name for name in kind.__struct_fields__ if annotations[name] != "int" and name not in _KEPT_AS_BYTES)
