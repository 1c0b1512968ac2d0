"""Sanitizing of request strings to valid Unicode without NUL bytes.

The log, other controllers and clients handle only Unicode, and programs, paths and user names cannot contain NUL.
Strings are truncated at the first NUL, as in C; otherwise a hook could check a different name from the one that takes
effect.

A job's paths, arguments and name must round-trip exactly even if they are not UTF-8. Each invalid byte is therefore
escaped as a character of Unicode's last private-use plane, and `restore_text` reverses this.
"""

from annotationlib import get_annotations
from collections import ChainMap
from collections.abc import Callable
from functools import cache
from itertools import compress, repeat
from typing import Any

from protocol.native import core
from protocol.schema import Record

_VERBATIM_FIELDS = frozenset({"script", "environment"})
"""These fields hold user data that reaches the job byte for byte."""
_ESCAPE_TABLE = {0xDC00 + byte: 0x10FE00 + byte for byte in range(0x80, 0x100)}
_UNESCAPE_TABLE = {stand_in: byte for byte, stand_in in _ESCAPE_TABLE.items()}


def sanitize_record(record: Record) -> None:
    """Truncate a request's strings at their first NUL and escape non-UTF-8 bytes, in place.

    A job's `script` and `environment` are left unchanged.
    """
    if core is None or not core.is_plain(record, Record):
        transform_strings(record, sanitize_text)


def sanitize_text(text: str) -> str:
    """Truncate a string at its first NUL and escape invalid bytes, so that it can be stored."""
    if "\0" in text:
        text = text[: text.index("\0")]
    return text if text.isascii() else text.translate(_ESCAPE_TABLE)


def restore_text[Text: (str, str | None)](text: Text) -> Text:
    """Restore the non-UTF-8 bytes that `sanitize_text` escaped."""
    return text if text is None or text.isascii() else text.translate(_UNESCAPE_TABLE)


def restore_record(record: Record) -> None:
    """Restore the non-UTF-8 bytes that `sanitize_text` escaped in a record's strings, in place.

    The strings can then be used as paths or arguments.
    """
    transform_strings(record, restore_text)


def transform_strings(record: Record, transform: Callable[[str], str]) -> None:
    """Apply `transform` in place to a record's strings, including those in lists and nested records.

    A job's `script` and `environment` are left unchanged.
    """
    names = _non_integer_fields(type(record))
    for name in compress(names, map(getattr, repeat(record), names)):
        value = getattr(record, name)
        new_value = transform(value) if type(value) is str else _transform_value(value, transform)
        if new_value is not value:
            setattr(record, name, new_value)


def _transform_value(value: Any, transform: Callable[[str], str]) -> Any:
    """Return a field value with `transform` applied to its strings. Nested records change in place."""
    if isinstance(value, str):
        return transform(value)
    if isinstance(value, Record):
        transform_strings(value, transform)
    elif isinstance(value, list) and value and not isinstance(value[0], int):
        return [_transform_value(item, transform) for item in value]
    return value


@cache
def _non_integer_fields(record_type: type[Record]) -> tuple[str, ...]:
    """Return the names of a record type's non-`int` fields, except `script` and `environment`.

    Those two hold user data that must reach the job byte for byte.
    """
    annotations = ChainMap(*map(get_annotations, record_type.__mro__))
    return tuple(
        name for name in record_type.__struct_fields__ if annotations[name] is not int and name not in _VERBATIM_FIELDS
    )
