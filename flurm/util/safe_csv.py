"""CSV that a spreadsheet can open without running any of its text as a formula."""

import csv
import io
import re
from collections.abc import Iterable

_NUMBER = re.compile(r"[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?")
_FORMULA_START = re.compile(r"(^|[;\t\r\n])(?=[ \"]*[-+=@])")
"""A spreadsheet in another locale splits at a semicolon and then ignores the quotes, so a cell may start there too."""


def format_csv(rows: Iterable[Iterable[object]]) -> str:
    """Return rows as lines of CSV. None is empty, and text that could be a formula gets an apostrophe in front."""
    return "".join(_format_row([_format_cell(cell) for cell in row]) for row in rows)


def _format_row(cells: list[str]) -> str:
    line = io.StringIO()
    csv.writer(line).writerow(cells)  # With its default line end, the writer also quotes a lone carriage return.
    return line.getvalue().removesuffix("\r\n") + "\n"


def _format_cell(value: object) -> str:
    text = "" if value is None else str(value).encode(errors="replace").decode()
    return text if _NUMBER.fullmatch(text) else _FORMULA_START.sub(r"\1'", text)
