"""Columns as Slurm's accounting commands print them: of fixed widths under a line of dashes, or between bars."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from flurm.client.accounting.asking import parts
from flurm.client.name_lists import NameList
from flurm.client.options import Given, flag
from flurm.console.visible import visible

__all__ = ["LAYOUTS", "Column", "chosen", "fraction", "named", "options_of", "show", "titles"]

T = TypeVar("T")
LAYOUTS = (flag("noheader", "n"), flag("parsable", "p"), flag("parsable2", "P"))


class Column(NamedTuple):
    """With a width below 0 it is set to the left."""

    title: str
    width: int
    value: Callable[[Any], object]


class _Fraction(str):
    """In a column that is too narrow it gets an exponent, and is not cut."""

    value: float


def fraction(value: float) -> str:
    """With six places."""
    text = _Fraction(f"{value:f}")
    text.value = value
    return text


def named(word: str, known: Mapping[str, T], what: str) -> T:
    """What has that name in any case, or else the first whose name begins so; `acct` is short for account.
    Raises ValueError."""
    plain = {name.lower().replace(" ", ""): each for name, each in known.items()}
    for name in sorted(plain, key=lambda name: name != word.lower()):
        if word and (name.startswith(word.lower()) or f"{name}s" == word.lower()):
            return plain[name]
    if word.lower() == "acct" and (account := next((name for name in ("account", "accounts") if name in plain), None)):
        return plain[account]
    raise ValueError(f'Invalid {what}: "{word}"; valid values are {", ".join(plain)}')


def options_of(given: Given, *lists: str) -> dict[str, str | None]:
    """By their names. The last counts, also of -p and -P; those of `lists` add up."""
    options: dict[str, str | None] = {}
    for name, value in given:
        options.pop({"parsable": "parsable2", "parsable2": "parsable"}.get(name, ""), None)
        options[name] = f"{options[name]},{value}" if name in lists and options.get(name) else value
    return options


def chosen(wanted: str, columns: Iterable[Column], by_name: Iterable[Column] = (), /, **others: str) -> list[Column]:
    """Those of a format such as `jobid,state%-20`; `all` leaves out those that go `by_name` alone, and `others` are
    further names for some. Raises ValueError."""
    usual, found = {each.title: each for each in columns}, list[Column]()
    known = usual | {each.title: each for each in by_name}
    for name, _, width in (each.partition("%") for each in parts(wanted)):
        if not re.fullmatch("([+-]?[0-9]+)?", width):
            raise ValueError(f'Invalid width of {name}: "{width}"; expected a number, as in {name}%20 or {name}%-20')
        is_all = name.lower() == "all"
        meant = usual.values() if is_all else [named(_title_for(name, known, others), known, "field requested")]
        found += (each._replace(width=max(-9999, min(int(width), 9999))) if width else each for each in meant)
    return found


def show(columns: Sequence[Column], rows: Iterable[Any], options: Mapping[str, str | None]) -> None:
    """Print them as the options of LAYOUTS say."""
    bar, has_bars = options.get("delimiter", "|") or "", not options.keys().isdisjoint(("parsable", "parsable2"))
    safe: Callable[[str], str] = visible if sys.stdout.isatty() else str

    def line(cells: Iterable[object], mark: str = "") -> None:
        texts = [each if isinstance(each, _Fraction) else "" if each is None else safe(str(each)) for each in cells]
        if has_bars:
            print(bar.join(texts) + bar * ("parsable2" not in options))
        else:
            print("".join(_fitted(text, each.width, mark) for text, each in zip(texts, columns, strict=True)))

    if "noheader" not in options:
        line(each.title for each in columns)
        if not has_bars:
            line("-" * abs(each.width) for each in columns)
    for row in rows:
        line((each.value(row) for each in columns), "+")


def titles(columns: Iterable[Column], width: int = 19) -> NameList:
    """Which there are, for `-e`."""
    return NameList("helpformat", sorted((each.title for each in columns), key=str.lower), 4, width, "e")


def _title_for(name: str, known: Iterable[str], others: Mapping[str, str]) -> str:
    """A further name may be shortened too, where no title begins so; the shortest that fits is meant."""
    if (typed := name.lower()) in others or any(each.lower().replace(" ", "").startswith(typed) for each in known):
        return others.get(typed, name)
    return next((others[each] for each in sorted(others, key=len) if each.startswith(typed)), name)


def _fitted(text: str, width: int, mark: str) -> str:
    if len(text) > (room := abs(width)) > 0:
        if isinstance(text, _Fraction):
            text = f"{text.value:.{room - len('1.e+00') if room >= len('1.e+00') else 6}e}"
        else:
            text = text[: room - len(mark)] + mark
    return f"{text.rjust(width).ljust(-width)} "
