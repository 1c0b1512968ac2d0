"""Words that may be shortened, as tables write them: of `TimeL[imit]` at least `TimeL` must be typed."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, TypeVar

__all__ = ["Word", "find", "in_full", "words"]

_T = TypeVar("_T")


class Word(NamedTuple):
    """A word, and how much of it is enough."""

    full: str
    enough: int

    def is_meant(self, typed: str) -> bool:
        """Whether somebody who typed this means the word; case does not matter."""
        return len(typed) >= self.enough and self.full.lower().startswith(typed.lower())


def words(text: str) -> Iterator[Word]:
    """The words of a text with blanks between them."""
    for each in text.split():
        yield Word(re.sub(r"[\[\]]", "", each), len(each.partition("[")[0]))


def in_full(*tables: Iterable[str]) -> list[str]:
    """The first word of each row of these tables."""
    return [next(words(text)).full for table in tables for text in table]


def find(typed: str, table: Mapping[str, _T]) -> tuple[str, _T] | None:
    """The word that is meant and what the table has for it, the first that fits; None where none does."""
    for text, value in table.items():
        for word in words(text):
            if word.is_meant(typed):
                return word.full, value
    return _only(typed, ((word.full, value) for text, value in table.items() for word in words(text)))


def _only(typed: str, known: Iterable[tuple[str, _T]]) -> tuple[str, _T] | None:
    """What three letters or more can only mean counts as well."""
    meant = [each for each in known if len(typed) >= _LEAST and each[0].lower().startswith(typed.lower())]
    return meant[0] if len(meant) == 1 else None


_LEAST = 3
