"""Conversion of console values to readable text and to JSON-compatible data."""

import pprint
from collections.abc import Mapping
from enum import Enum
from typing import Any

import msgspec

from flurm.core.records.notifications import Secret
from flurm.core.records.record import stored_names
from flurm.util.terminal_text import align_columns, sanitize_text

WIDTH = 110
MAX_TEXT = 256 * 1024
MAX_CELL = 60
MAX_DEPTH = 12


def format_value(value: Any) -> str:
    """Format a console value for display.

    Strings appear unquoted, uniform rows as a table, and None as "". Other values are pretty-printed.
    """
    if value is None:
        return ""
    if isinstance(value, str):
        return _truncate(sanitize_text(value, multiline=True))
    if _is_table(value):
        return _truncate(_format_table(value))
    if isinstance(value, Mapping) and value and all(_is_scalar(item) for item in value.values()):
        key_width = max(len(str(key)) for key in value)
        return _truncate("\n".join(f"{key!s:<{key_width}}  {_format_cell(item)}" for key, item in value.items()))
    return _truncate(pprint.pformat(value, width=WIDTH, sort_dicts=False))


def to_jsonable(value: Any, depth: int = 0) -> Any:
    """Convert a value to JSON-compatible data, using `repr` for unsupported types."""
    if isinstance(value, Enum):
        return value.name
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if depth > MAX_DEPTH or isinstance(value, Secret):
        return repr(value)
    if isinstance(value, msgspec.Struct):
        # Stored names do not change between releases, so scripts can rely on them.
        names = stored_names(type(value))
        return {stored: to_jsonable(getattr(value, name), depth + 1) for name, stored in names.items()}
    if isinstance(value, Mapping):
        return {str(key): to_jsonable(item, depth + 1) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [to_jsonable(item, depth + 1) for item in value]
    return repr(value)


def _is_table(value: Any) -> bool:
    """Return whether `value` is a non-empty list of dictionaries with the same keys and scalar values."""
    if not isinstance(value, list) or not value or not all(isinstance(row, dict) for row in value):
        return False
    keys = list(value[0])
    return all(list(row) == keys for row in value) and all(_is_scalar(item) for row in value for item in row.values())


def _is_scalar(value: Any) -> bool:
    """Return whether `value` is None, a string or a number."""
    return value is None or isinstance(value, str | int | float)


def _format_table(rows: list[dict[str, Any]]) -> str:
    """Format rows as aligned columns, headed by the keys of the first row."""
    columns = list(rows[0])
    return align_columns([columns, *([_format_cell(row[name]) for name in columns] for row in rows)])


def _format_cell(value: Any) -> str:
    """Format a value for a console table, replacing control characters and shortening long text."""
    rendered = "" if value is None else value.name if isinstance(value, Enum) else sanitize_text(str(value))
    return rendered if len(rendered) <= MAX_CELL else rendered[: MAX_CELL - 1] + "…"


def _truncate(rendered: str) -> str:
    """Cut console output to `MAX_TEXT` characters, noting how many were left out."""
    return (
        rendered
        if len(rendered) <= MAX_TEXT
        else f"{rendered[:MAX_TEXT]}\n… {len(rendered) - MAX_TEXT} more characters"
    )
