"""The format languages of squeue and sinfo.

`-o "%.18i %9P|..."`: a percent sign, a dot for right alignment, a width, a letter, and text up to the next one.
`-O "JobID:8|,Name:.10"`: words, with dot, width and text behind a colon, 20 wide where there is no colon. Both become a
list of columns. Of `-o` a column that was not understood stays as the text that it was written as, of `-O` it is left
out, after a complaint on stderr.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

__all__ = [
    "Column",
    "Cut",
    "Field",
    "complain_to_stderr",
    "every_field",
    "long_format",
    "render",
    "short_format",
    "version_for",
]


Cut = Literal["all", "heading", "text", "reason", "nothing"]


class Field(NamedTuple):
    """One thing that can be shown: its heading and how its text comes from an item and its surroundings.

    `cut` says what is cut off where it is too long for a column that stands to the right: with `reason`, only a text
    in parentheses. The `mark` at the end of a text stays. `since` is the first version of the wire that tells it, for
    one that 22.05's does not.
    """

    header: str
    text: Callable[[Any, Any], str | None]
    cut: Cut = "all"
    mark: str = ""
    since: int = 0


class Column(NamedTuple):
    """A field with its place; without a field the suffix is all there is."""

    field: Field | None
    width: int = 0
    right: bool = False
    suffix: str = ""

    def heading(self) -> str:
        """The field's heading in its place."""
        return self._fit(self.field.header, self.field.cut in ("all", "heading")) if self.field else self.suffix

    def text(self, item: Any, view: Any) -> str:
        """What the item has there, in its place."""
        if not self.field:
            return self.suffix
        text, cut = self.field.text(item, view), self.field.cut
        return self._fit(text, cut in ("all", "text") or (cut == "reason" and (text or "").startswith("(")))

    def _fit(self, text: str | None, is_cut: bool) -> str:
        if text is None:  # as the C library prints what is not there
            text = "" if 0 < self.width < len(_NULL) and not self.right else _NULL
        if not self.width:
            return text + self.suffix
        if len(text) > self.width and (is_cut or not self.right):
            mark = self.field.mark if self.field and text.endswith(self.field.mark) else ""
            text = text[: self.width - len(mark)] + mark
        return (text.rjust(self.width) if self.right else text.ljust(self.width)) + self.suffix


_NULL = "(null)"
_SHORT = re.compile(r"(\.?)(\d*)(.?)(.*)", re.S)
_LONG = re.compile(r"(\.?)(\d*)(.*)", re.S)
_DEFAULT_WIDTH = 20
_WIDEST = 4096
"""Columns are no wider, whatever is asked for."""


def complain_to_stderr(text: str) -> None:
    """How complaints about a format are made unless a test wants them."""
    print(text, file=sys.stderr)


def short_format(
    text: str, fields: Mapping[str, Field], complaint: str, complain: Callable[[str], None] = complain_to_stderr
) -> list[Column]:
    """The columns of a `-o` format; `complaint` is what stands before a letter that is none."""
    before, _, rest = text.partition("%")
    columns = [Column(None, suffix=before)] if before else []
    if rest.startswith("all"):
        return columns + every_field(fields, rest[3:].removeprefix("%")[:1] or "|")
    for written in filter(None, rest.split("%")):
        dot, width, letter, suffix = _SHORT.fullmatch(written).groups()  # type: ignore[union-attr]
        if letter in fields:
            columns.append(Column(fields[letter], _width(width), bool(dot), suffix))
        else:
            complain(f"{complaint}: {letter}")
            columns.append(Column(None, suffix=f"%{written}"))
    return columns


def every_field(fields: Mapping[str, Field], separator: str) -> list[Column]:
    """All fields that have a letter in 22.05, small letters first."""
    letters = sorted((each for each in fields if not fields[each].since), key=lambda letter: (letter.isupper(), letter))
    ends = [separator] * (len(letters) - 1) + [""]
    return [Column(fields[each], suffix=end) for each, end in zip(letters, ends, strict=True)]


def long_format(
    text: str, fields: Mapping[str, Field], complaint: str, complain: Callable[[str], None] = complain_to_stderr
) -> list[Column]:
    """The columns of a `-O` format; fields are found by lower-case name."""
    columns: list[Column] = []
    for word in filter(None, text.split(",")):
        name, colon, place = word.partition(":")
        dot, width, suffix = _LONG.fullmatch(place).groups()  # type: ignore[union-attr]
        if (field := fields.get(name.strip().lower())) is None:
            complain(f"{complaint}: {name}")
            continue
        columns.append(Column(field, _width(width) if colon else _DEFAULT_WIDTH, bool(dot), suffix))
    return columns


def version_for(columns: Iterable[Column]) -> int:
    """The first version of the wire that tells all that they show; 0 for any."""
    return max((each.field.since for each in columns if each.field), default=0)


def _width(digits: str) -> int:
    return min(int(digits[:9] or 0), _WIDEST)


def render(columns: Sequence[Column], items: Iterable[Any], view: Any, *, header: bool = True) -> Iterable[str]:
    """The lines: headings first, then one per item."""
    if header:
        yield "".join(each.heading() for each in columns)
    for item in items:
        yield "".join(each.text(item, view) for each in columns)
