"""The output format strings of squeue and sinfo, which are parsed into lists of columns.

In `-o "%.18i %9P|..."`, each column has a percent sign, a dot for right alignment, a width, a letter and a suffix. In
`-O "JobID:8|,Name:.10"`, each has a name, then a colon with the dot, width and suffix. Without a colon the width is 20.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

Truncation = Literal["all", "heading", "text", "reason", "nothing"]


class FormatField(NamedTuple):
    """An output field of squeue or sinfo: its header and a function that formats an item's value.

    `text` takes the item, such as a job, and the command's formatting context. `truncation` selects what is truncated
    in a right-aligned column; "reason" means only text in parentheses. `trailing_mark` survives truncation.
    `min_version` is the first protocol version with the field, if 22.05 lacks it.
    """

    header: str
    text: Callable[[Any, Any], str | None]
    truncation: Truncation = "all"
    trailing_mark: str = ""
    min_version: int = 0


class Column(NamedTuple):
    """An output column of squeue or sinfo: a field with its width, alignment and suffix.

    If `field` is None, the column is only the literal suffix.
    """

    field: FormatField | None
    width: int = 0
    right: bool = False
    suffix: str = ""

    def heading(self) -> str:
        """Return the header, padded or truncated to the column width."""
        return self._fit(self.field.header, self.field.truncation in ("all", "heading")) if self.field else self.suffix

    def text(self, item: Any, view: Any) -> str:
        """Return the item's value, padded or truncated to the column width.

        `view` is the command's formatting context, which is passed to the field's function.
        """
        if not self.field:
            return self.suffix
        text, truncation = self.field.text(item, view), self.field.truncation
        return self._fit(
            text, truncation in ("all", "text") or (truncation == "reason" and (text or "").startswith("("))
        )

    def _fit(self, text: str | None, truncate: bool) -> str:
        """Pad or cut `text` to the column width and append the suffix.

        A right-aligned column is cut only if `truncate` is set.
        """
        if text is None:  # Match how glibc prints a NULL string.
            text = "" if 0 < self.width < len(_NULL) and not self.right else _NULL
        if not self.width:
            return text + self.suffix
        if len(text) > self.width and (truncate or not self.right):
            mark = self.field.trailing_mark if self.field and text.endswith(self.field.trailing_mark) else ""
            text = text[: self.width - len(mark)] + mark
        return (text.rjust(self.width) if self.right else text.ljust(self.width)) + self.suffix


_NULL = "(null)"
_SHORT_SPEC = re.compile(r"(\.?)(\d*)(.?)(.*)", re.S)
_LONG_SPEC = re.compile(r"(\.?)(\d*)(.*)", re.S)
_DEFAULT_WIDTH = 20
_MAX_WIDTH = 4096
"""Larger requested widths are clamped to this."""


def print_to_stderr(text: str) -> None:
    """Print a format error. This is the default error handler, which tests replace."""
    print(text, file=sys.stderr)


def parse_short_format(
    text: str, fields: Mapping[str, FormatField], error_prefix: str, on_error: Callable[[str], None] = print_to_stderr
) -> list[Column]:
    """Parse a `-o` format of squeue or sinfo into columns.

    An unknown letter is reported and kept as literal text.
    """
    prefix, _, rest = text.partition("%")
    columns = [Column(None, suffix=prefix)] if prefix else []
    if rest.startswith("all"):
        return columns + all_columns(fields, rest[3:].removeprefix("%")[:1] or "|")
    for spec in filter(None, rest.split("%")):
        dot, width, letter, suffix = _SHORT_SPEC.fullmatch(spec).groups()  # type: ignore[union-attr]
        if letter in fields:
            columns.append(Column(fields[letter], _parse_width(width), bool(dot), suffix))
        else:
            on_error(f"{error_prefix}: {letter}")
            columns.append(Column(None, suffix=f"%{spec}"))
    return columns


def all_columns(fields: Mapping[str, FormatField], separator: str) -> list[Column]:
    """Return the columns for `%all`: every field that has a letter in 22.05, lowercase first."""
    letters = sorted(
        (key for key in fields if not fields[key].min_version), key=lambda letter: (letter.isupper(), letter)
    )
    suffixes = [separator] * (len(letters) - 1) + [""]
    return [Column(fields[key], suffix=suffix) for key, suffix in zip(letters, suffixes, strict=True)]


def parse_long_format(
    text: str, fields: Mapping[str, FormatField], error_prefix: str, on_error: Callable[[str], None] = print_to_stderr
) -> list[Column]:
    """Parse a `-O` format of squeue or sinfo into columns.

    An unknown name is reported and omitted. The keys of `fields` must be lowercase.
    """
    columns: list[Column] = []
    for token in filter(None, text.split(",")):
        name, colon, spec = token.partition(":")
        dot, width, suffix = _LONG_SPEC.fullmatch(spec).groups()  # type: ignore[union-attr]
        if (field := fields.get(name.strip().lower())) is None:
            on_error(f"{error_prefix}: {name}")
            continue
        columns.append(Column(field, _parse_width(width) if colon else _DEFAULT_WIDTH, bool(dot), suffix))
    return columns


def required_version(columns: Iterable[Column]) -> int:
    """Return the oldest protocol version that supplies all the columns, or 0 if any does."""
    return max((column.field.min_version for column in columns if column.field), default=0)


def _parse_width(digits: str) -> int:
    """Parse a column width, capped at `_MAX_WIDTH`. No digits give 0, which means no fixed width."""
    return min(int(digits[:9] or 0), _MAX_WIDTH)


def render(columns: Sequence[Column], items: Iterable[Any], view: Any, *, header: bool = True) -> Iterable[str]:
    """Yield the header line of a table, if requested, and then one line per item.

    `view` is the command's formatting context, which is passed to each field's function.
    """
    if header:
        yield "".join(column.heading() for column in columns)
    for item in items:
        yield "".join(column.text(item, view) for column in columns)
