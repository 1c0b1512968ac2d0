"""Keywords that can be abbreviated. In tables, `TimeL[imit]` means that at least `TimeL` is required."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple


class Keyword(NamedTuple):
    """A keyword and the length of its shortest abbreviation."""

    full: str
    min_length: int

    def matches(self, typed: str) -> bool:
        """Return whether `typed` is a valid abbreviation of the keyword, ignoring case."""
        return len(typed) >= self.min_length and self.full.lower().startswith(typed.lower())


def parse_keywords(text: str) -> Iterator[Keyword]:
    """Yield the keywords in a space-separated specification such as `al[l] d[etails]`.

    The letters in brackets may be left out when the keyword is typed.
    """
    for spec in text.split():
        yield Keyword(re.sub(r"[\[\]]", "", spec), len(spec.partition("[")[0]))


def primary_keywords(*tables: Iterable[str]) -> list[str]:
    """Return the first keyword of each row in full: `all` for the row `al[l] ev[erything]`."""
    return [next(parse_keywords(text)).full for table in tables for text in table]


def lookup_keyword[T](typed: str, table: Mapping[str, T]) -> tuple[str, T] | None:
    """Return (full keyword, value) for the first table entry that `typed` abbreviates, or None.

    Each key lists keywords such as `TimeL[imit]`, with the optional letters in brackets. A shorter prefix also matches
    if it is unique and has at least three letters.
    """
    for text, value in table.items():
        for keyword in parse_keywords(text):
            if keyword.matches(typed):
                return keyword.full, value
    return _match_unique_prefix(
        typed, ((keyword.full, value) for text, value in table.items() for keyword in parse_keywords(text))
    )


def _match_unique_prefix[T](typed: str, known: Iterable[tuple[str, T]]) -> tuple[str, T] | None:
    """Return the only entry that starts with `typed` (at least three letters), or None."""
    matches = [
        entry for entry in known if len(typed) >= _MIN_PREFIX_LENGTH and entry[0].lower().startswith(typed.lower())
    ]
    return matches[0] if len(matches) == 1 else None


_MIN_PREFIX_LENGTH = 3
