"""The output format strings of squeue and sinfo, which are parsed into lists of columns.

In `-o "%.18i %9P|..."`, each column has a percent sign, a dot for right alignment, a width, a letter and a suffix. In
`-O "JobID:8|,Name:.10"`, each has a name, then a colon with the dot, width and suffix. Without a colon the width is 20.
"""

import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import repeat
from typing import Any, Literal, NamedTuple

from flurm.util.batches import batched, map_distinct

Truncation = Literal["all", "heading", "text", "reason", "nothing"]


class FormatField(NamedTuple):
    """An output field of squeue or sinfo: its header and a function that formats an item's value.

    `text` takes the item, such as a job, and the command's formatting context. `truncation` selects what is truncated
    in a right-aligned column; "reason" means only text in parentheses. `trailing_mark` survives truncation.
    `min_version` is the first protocol version with the field, if 22.05 lacks it. If `reads` names all the item's
    attributes that `text` uses, items that are equal in those are formatted once.
    """

    header: str
    text: Callable[[Any, Any], str | None]
    truncation: Truncation = "all"
    trailing_mark: str = ""
    min_version: int = 0
    reads: tuple[str, ...] = ()

    def texts(self, items: Sequence[Any], view: Any) -> list[str | None]:
        """Return the value of each item. `view` is the command's formatting context."""
        return map_distinct(self.text, items, self.reads, view)


class Column(NamedTuple):
    """An output column of squeue or sinfo: a field with its width, alignment and suffix.

    If `field` is None, the column is only the literal suffix.
    """

    field: FormatField | None
    width: int = 0
    right: bool = False
    suffix: str = ""

    def heading(self) -> str:
        """Return the header, padded or truncated to the column width, with the suffix."""
        if not self.field:
            return self.suffix
        is_cut = self.field.truncation in ("all", "heading") or not self.right
        return self._pattern(is_cut=False) % (self._cut(self.field.header) if is_cut else self.field.header)

    def cells(self, items: Sequence[Any], view: Any) -> tuple[str, Iterable[str]]:
        """Return the column's part of the lines of `items`: a pattern for the % operator, and the values to insert."""
        if not self.field:
            return "%s", repeat(self.suffix, len(items))
        texts: list[Any] = self.field.texts(items, view)
        if None in texts:  # Match how glibc prints a NULL string.
            null = "" if 0 < self.width < len(_NULL) and not self.right else _NULL
            texts = [null if text is None else text for text in texts]
        is_cut = self.field.truncation in ("all", "text") or not self.right
        if is_cut and self.field.trailing_mark:
            texts = list(map(self._cut, texts))
        elif self.right and self.field.truncation == "reason":
            texts = [self._cut(text) if text.startswith("(") else text for text in texts]
        return self._pattern(is_cut=is_cut), texts

    def _pattern(self, *, is_cut: bool) -> str:
        """Return the pattern that pads a value, and with `is_cut` truncates it, and appends the suffix."""
        precision = f".{self.width}" if is_cut else ""
        width = f"{'' if self.right else '-'}{self.width}{precision}" if self.width else ""
        return f"%{width}s{self.suffix.replace('%', '%%')}"

    def _cut(self, text: str) -> str:
        """Truncate `text` to the column width, keeping the field's trailing mark."""
        if not 0 < self.width < len(text):
            return text
        mark = self.field.trailing_mark if self.field and text.endswith(self.field.trailing_mark) else ""
        return text[: self.width - len(mark)] + mark


BATCH_SIZE = 1000
"""The number of lines that are formatted together, column by column."""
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
    for batch in batched(items, BATCH_SIZE):
        patterns, values = zip(*(column.cells(batch, view) for column in columns or [Column(None)]), strict=True)
        yield from map("".join(patterns).__mod__, zip(*values, strict=True))
