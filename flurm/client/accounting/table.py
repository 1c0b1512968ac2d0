"""Prints tables as Slurm's accounting commands do: in fixed-width columns or separated by a delimiter."""

import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from flurm.client.accounting.connection import split_commas
from flurm.client.help_lists import HelpList
from flurm.client.options import ParsedOptions, flag
from flurm.util.terminal_text import sanitize_text

LAYOUT_OPTIONS = (flag("noheader", "n"), flag("parsable", "p"), flag("parsable2", "P"))


class Column(NamedTuple):
    """A table column with a function that extracts its value from a row. A negative width aligns left."""

    title: str
    width: int
    value: Callable[[Any], object]


class _FloatText(str):
    """A formatted float that switches to exponent notation instead of being truncated in a narrow column."""

    value: float


def format_float(value: float) -> str:
    """Format a float for a table cell, with six decimal places."""
    text = _FloatText(f"{value:f}")
    text.value = value
    return text


def match_keyword[T](text: str, choices: Mapping[str, T], label: str) -> T:
    """Return the choice whose name equals `text`, ignoring case, or else the first that it abbreviates.

    `acct` is accepted for account. Raises ValueError if nothing matches.
    """
    normalized = {name.lower().replace(" ", ""): value for name, value in choices.items()}
    for name in sorted(normalized, key=lambda name: name != text.lower()):
        if text and (name.startswith(text.lower()) or f"{name}s" == text.lower()):
            return normalized[name]
    if text.lower() == "acct" and (
        account := next((name for name in ("account", "accounts") if name in normalized), None)
    ):
        return normalized[account]
    raise ValueError(f'Invalid {label}: "{text}"; valid values are {", ".join(normalized)}')


def collect_options(parsed: ParsedOptions, *list_options: str) -> dict[str, str | None]:
    """Return options by name. The last value wins, also between -p and -P, but `list_options` accumulate."""
    options: dict[str, str | None] = {}
    for name, value in parsed:
        options.pop({"parsable": "parsable2", "parsable2": "parsable"}.get(name, ""), None)
        options[name] = f"{options[name]},{value}" if name in list_options and options.get(name) else value
    return options


def select_columns(
    format_spec: str, columns: Iterable[Column], extra_columns: Iterable[Column] = (), /, **aliases: str
) -> list[Column]:
    """Return the columns named in a format such as `jobid,state%-20`. Raises ValueError.

    `all` omits `extra_columns`. `aliases` maps additional names to column titles.
    """
    standard, selected = {item.title: item for item in columns}, list[Column]()
    available = standard | {item.title: item for item in extra_columns}
    for name, _, width in (item.partition("%") for item in split_commas(format_spec)):
        if not re.fullmatch("([+-]?[0-9]+)?", width):
            raise ValueError(f'Invalid width of {name}: "{width}"; expected a number, as in {name}%20 or {name}%-20')
        is_all = name.lower() == "all"
        matched = (
            standard.values()
            if is_all
            else [match_keyword(_resolve_alias(name, available, aliases), available, "field requested")]
        )
        selected += (item._replace(width=max(-9999, min(int(width), 9999))) if width else item for item in matched)
    return selected


def print_table(columns: Sequence[Column], rows: Iterable[Any], options: Mapping[str, str | None]) -> None:
    """Print a table in fixed-width or delimited columns, as Slurm's accounting commands do.

    The options `noheader`, `parsable`, `parsable2` and `delimiter` select the layout.
    """
    delimiter, is_parsable = (
        options.get("delimiter", "|") or "",
        not options.keys().isdisjoint(("parsable", "parsable2")),
    )
    escape: Callable[[str], str] = sanitize_text if sys.stdout.isatty() else str

    def print_row(cells: Iterable[object], overflow_mark: str = "") -> None:
        """Print one table line. A cell that is cut to its column's width ends in `overflow_mark`."""
        texts = [item if isinstance(item, _FloatText) else "" if item is None else escape(str(item)) for item in cells]
        if is_parsable:
            ending = "" if "parsable2" in options else delimiter
            print(delimiter.join(texts) + ending)
        else:
            print(
                "".join(_fit_cell(text, item.width, overflow_mark) for text, item in zip(texts, columns, strict=True))
            )

    if "noheader" not in options:
        print_row(column.title for column in columns)
        if not is_parsable:
            print_row("-" * abs(column.width) for column in columns)
    for row in rows:
        print_row((column.value(row) for column in columns), "+")


def help_format_list(columns: Iterable[Column], width: int = 19) -> HelpList:
    """Return the list of column titles that --helpformat (`-e`) prints."""
    return HelpList("helpformat", sorted((column.title for column in columns), key=str.lower), 4, width, "e")


def _resolve_alias(name: str, titles: Iterable[str], aliases: Mapping[str, str]) -> str:
    """Return the column title for an alias, or `name` itself.

    An alias may be abbreviated if no title has that prefix. The shortest matching alias wins.
    """
    if (lower_name := name.lower()) in aliases or any(
        item.lower().replace(" ", "").startswith(lower_name) for item in titles
    ):
        return aliases.get(lower_name, name)
    return next((aliases[item] for item in sorted(aliases, key=len) if item.startswith(lower_name)), name)


def _fit_cell(text: str, width: int, overflow_mark: str) -> str:
    """Pad or truncate a cell to the column width and append the separating space."""
    if len(text) > (max_length := abs(width)) > 0:
        if isinstance(text, _FloatText):
            text = f"{text.value:.{max_length - len('1.e+00') if max_length >= len('1.e+00') else 6}e}"
        else:
            text = text[: max_length - len(overflow_mark)] + overflow_mark
    return f"{text.rjust(width).ljust(-width)} "
