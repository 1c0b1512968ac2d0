"""Expansion and compression of Slurm hostlist expressions such as `n[1-3,07-09],login`.

The grammar follows `scontrol show hostnames|hostlist|hostlistsorted`. Names are separated by commas or whitespace, and
empty names are ignored. A name may contain bracket groups of comma-separated numbers and ranges, with text after them.
The first number of a range sets its zero-padded width. Several groups expand to all combinations in Slurm's order: the
last group varies fastest, then the first, the second and so on.

`fold` matches `show hostlist` and `fold_sorted` matches `show hostlistsorted`. Both keep duplicates; pass a set to
remove them. Unlike Slurm, this module rejects unmatched brackets and does not clamp numbers to 64 bits. Apart from
sorting, all operations take time linear in the text and the number of names.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import chain, product

MAX_HOSTS = 1 << 20
"""Larger lists are rejected as a mistake or an attack."""

MAX_UNTRUSTED_HOSTS, MAX_UNTRUSTED_LENGTH = 1 << 16, 1 << 20
"""The limits on names and characters for a list that a daemon expands for a user."""

MAX_NAME_LENGTH = 255
"""Maximum length of a name generated from brackets, so that a short expression cannot use much memory."""

_DIGITS = "0123456789"
_MAX_NUMBER = (1 << 64) - 1
_SAFE_DIGITS = len(str(_MAX_NUMBER)) - 1
_WHITESPACE = " \t\n"
_LITERAL_END = re.compile(r"[\[\], \t\n]|$")
_DIGIT_RUN = re.compile("[0-9]+")


_Range = tuple[int, int, int]
"""(first number, last number, minimum number of digits)."""

_Group = list[_Range]


class HostlistError(ValueError):
    """An invalid hostlist expression. The message gives the offending text and its position."""


def expand(text: str | None) -> list[str]:
    """Expand a hostlist expression into names, keeping order and duplicates. Raises HostlistError."""
    names: list[str] = []
    for part in _parse(text or ""):
        names += part.expand() if isinstance(part, _BracketPattern) else part
    return names


def expand_untrusted(text: str | None) -> list[str]:
    """Expand a host list from a user's request, under limits that protect the daemon. Raises HostlistError."""
    if text and (len(text) > MAX_UNTRUSTED_LENGTH or count(text) > MAX_UNTRUSTED_HOSTS):
        limits = f"{MAX_UNTRUSTED_HOSTS} hosts or {MAX_UNTRUSTED_LENGTH} characters"
        raise HostlistError(f"more than {limits} in {_quote_truncated(text)}")
    return expand(text)


def count(text: str | None) -> int:
    """Count the names in a hostlist expression without expanding it. Raises HostlistError."""
    return sum(part.size if isinstance(part, _BracketPattern) else len(part) for part in _parse(text or ""))


def contains(text: str | None, name: str) -> bool:
    """Return whether a hostlist expression includes `name`. Raises HostlistError."""
    parts = list(_parse(text or ""))
    return any(part.matches(name) if isinstance(part, _BracketPattern) else name in part for part in parts)


def intersect(text: str | None, other: str | None) -> list[str]:
    """Return the names in `text` that are also in `other`, keeping order and duplicates.

    Raises HostlistError.
    """
    included = set(expand(other))
    return [name for name in expand(text) if name in included]


def difference(text: str | None, other: str | None) -> list[str]:
    """Return the names in `text` that are not in `other`, keeping order and duplicates.

    Raises HostlistError.
    """
    excluded = set(expand(other))
    return [name for name in expand(text) if name not in excluded]


def fold(names: Iterable[str]) -> str:
    """Compress names into a hostlist expression with ranges, keeping order and duplicates."""
    folded: list[str] = []
    ranges: list[str] = []
    current_prefix = ""
    for prefix, range_text in _consecutive_ranges(names):
        if ranges and range_text and prefix == current_prefix:
            ranges.append(range_text)
            continue
        if ranges:
            folded.append(_format_ranges(current_prefix, ranges))
        if range_text:
            current_prefix, ranges = prefix, [range_text]
        else:
            folded.append(prefix)
            ranges = []
    if ranges:
        folded.append(_format_ranges(current_prefix, ranges))
    return ",".join(folded)


def fold_sorted(names: Iterable[str]) -> str:
    """Sort names and compress them into a hostlist expression.

    Names are sorted by prefix, then by the length and value of the trailing number. Numbers within the prefix compare
    numerically (`r2n1` before `r10n1`), and those with a leading zero come first.
    """
    return fold(sort_hostnames(names))


def sort_hostnames(names: Iterable[str]) -> list[str]:
    """Sort names in Slurm's node order, which `fold_sorted` also uses."""
    by_stem: dict[str, list[str]] = {}
    for name in names:
        by_stem.setdefault(name.rstrip(_DIGITS), []).append(name)
    for group in by_stem.values():
        group.sort()
        group.sort(key=len)
    return list(chain.from_iterable(by_stem[stem] for stem in sorted(by_stem, key=_natural_sort_key)))


class _BracketPattern:
    """A host name pattern such as `r[1-2]n[1-8]`, stored as a sequence of literals and bracket groups."""

    def __init__(self, parts: list[str | _Group]) -> None:
        """Store a host name pattern such as `r[1-2]n[1-8]`, and count its names in `size`.

        Each part is literal text or the contents of one bracket pair, as (first, last, width) ranges.
        """
        self.parts = parts
        self.size = 1
        for part in parts:
            if not isinstance(part, str):
                self.size *= sum([last - first + 1 for first, last, _ in part])

    @property
    def max_name_length(self) -> int:
        """The length of the longest name that the pattern generates."""
        return sum(
            len(part) if isinstance(part, str) else max([max(width, len(str(last))) for _, last, width in part])
            for part in self.parts
        )

    def expand(self) -> list[str]:
        """Return all names that the pattern generates."""
        prefixes, group, suffix = self._split_at_last_group()
        names = (
            [name for prefix in prefixes for name in _expand_group(prefix, group)]
            if len(prefixes) > 1
            else _expand_group(prefixes[0], group)
        )
        return [name + suffix for name in names] if suffix else names

    def matches(self, name: str) -> bool:
        """Return whether the pattern generates `name`."""
        prefixes, group, suffix = self._split_at_last_group()
        for prefix in prefixes:
            digits = name[len(prefix) : len(name) - len(suffix)]
            if _is_number(digits) and name == prefix + digits + suffix:
                value = int(digits)
                if any(
                    first <= value <= last and len(digits) == max(width, len(str(value)))
                    for first, last, width in group
                ):
                    return True
        return False

    def _split_at_last_group(self) -> tuple[list[str], _Group, str]:
        """Return (all expanded prefixes before the last bracket group, that group, the suffix after it)."""
        *leading, last = self.parts
        suffix = ""
        if isinstance(last, str):
            suffix, last = last, leading.pop()
        choices = [[part] if isinstance(part, str) else _expand_group("", part) for part in leading]
        prefixes = ["".join(reversed(combination)) for combination in product(*reversed(choices))]
        assert not isinstance(last, str)
        return prefixes, last, suffix


def _parse(text: str) -> Iterator[list[str] | _BracketPattern]:
    """Parse a hostlist, yielding lists of plain names and bracket patterns in order."""
    total = position = 0
    while position <= len(text):
        opening = text.find("[", position)
        *plain, prefix = _split_plain_names(text, position, opening if opening >= 0 else len(text))
        if opening < 0:
            plain, position = [*plain, prefix], len(text) + 1
        names = [name for name in plain if name]
        total += len(names)
        _check_size(total, text)
        yield names
        if opening >= 0:
            expression, position = _parse_pattern(text, prefix, opening)
            total += expression.size
            _check_size(total, text)
            yield expression


def _split_plain_names(text: str, start: int, end: int) -> list[str]:
    """Split the bracket-free `text[start:end]` at commas and whitespace."""
    segment = text[start:end]
    if "]" in segment:
        raise HostlistError(f"unmatched closing bracket {_format_position(text, start + segment.index(']'))}")
    for separator in _WHITESPACE:
        segment = segment.replace(separator, ",")
    return segment.split(",")


def _parse_pattern(text: str, prefix: str, opening: int) -> tuple[_BracketPattern, int]:
    """Parse the pattern whose first bracket is at `opening` and return (pattern, end position)."""
    parts: list[str | _Group] = [prefix] if prefix else []
    end = start = opening
    while text[end : end + 1] == "[":
        closing = text.find("]", end)
        if closing < 0:
            raise HostlistError(f"unmatched opening bracket {_format_position(text, end)}")
        parts.append(_parse_group(text, end + 1, closing))
        if len(parts) > MAX_NAME_LENGTH:  # Each part adds a character, so the check below fails whatever follows.
            break
        match = _LITERAL_END.search(text, closing + 1)
        end = match.start() if match else len(text)
        if end > closing + 1:
            parts.append(text[closing + 1 : end])
    expression = _BracketPattern(parts)
    if expression.max_name_length > MAX_NAME_LENGTH:
        raise HostlistError(f"host name longer than {MAX_NAME_LENGTH} characters {_format_position(text, start)}")
    return expression, end


def _parse_group(text: str, start: int, end: int) -> _Group:
    """Parse the inside of a host list's brackets, such as `1-3,07`, into (first, last, width) ranges."""
    group: _Group = []
    for item in text[start:end].split(","):
        if _is_number(item):
            number = int(item)
            group.append((number, number, len(item)))
        else:
            group.append(_parse_range(item, text, start))
        start += len(item) + 1
    return group


def _parse_range(item: str, text: str, start: int) -> _Range:
    """Parse a range such as `1-3` into (first, last, width). Leading blanks add to the width, as in Slurm."""
    first, dash, last = item.partition("-")
    low = first.strip(_WHITESPACE) if dash else first.lstrip(_WHITESPACE)
    high = last.lstrip(_WHITESPACE) if last else low
    if not (_is_number(low) and _is_number(high)):
        raise HostlistError(f"{_quote_truncated(item)} is neither a number nor a range {_format_position(text, start)}")
    if int(high) < int(low):
        raise HostlistError(f"the range {_quote_truncated(item)} is descending {_format_position(text, start)}")
    return int(low), int(high), len(first)


def _is_number(text: str) -> bool:
    """Return whether the text consists of ASCII digits and is short enough for a host name."""
    return text.isdigit() and text.isascii() and len(text) <= MAX_NAME_LENGTH


def _expand_group(prefix: str, group: _Group) -> list[str]:
    """Return one name per number in a bracket group: `prefix` followed by the zero-padded number."""
    names: list[str] = []
    for first, last, width in group:
        if first == last:
            names.append(prefix + str(first).zfill(width))
            continue
        padded_end = min(last + 1, max(first, 10 ** (width - 1)))
        if first < padded_end:
            names += _format_numbered_names(prefix, range(10**width + first, 10**width + padded_end), "1")
        if padded_end <= last:
            names += _format_numbered_names(prefix, range(padded_end, last + 1), "")
    return names


def _format_numbered_names(prefix: str, numbers: range, leading_digits: str) -> list[str]:
    """Return `prefix` plus each number, with `leading_digits` removed from the front of the number."""
    # Formatting the whole list as one string is much faster than formatting each number.
    text = str(list(numbers))[1 + len(leading_digits) : -1]
    return (prefix + text.replace(", " + leading_digits, "," + prefix)).split(",")


def _consecutive_ranges(names: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield (prefix, "3" or "3-5") per run of consecutive names, or (name, "") for an unnumbered name."""
    prefix = first = next_name = ""
    number = range_start = -1
    width = 0
    for name in names:
        if name == next_name and len(name) <= MAX_NAME_LENGTH:
            number += 1
            next_name = prefix + str(number + 1).zfill(width)
            continue
        if first:
            yield prefix, first if number == range_start else f"{first}-{str(number).zfill(width)}"
        prefix = name.rstrip(_DIGITS)
        first = name[len(prefix) :]
        width = len(first)
        if not first or len(name) > MAX_NAME_LENGTH or (width > _SAFE_DIGITS and int(first) > _MAX_NUMBER):
            yield name, ""
            first = next_name = ""
            continue
        number = range_start = int(first)
        next_name = prefix + str(number + 1).zfill(width)
    if first:
        yield prefix, first if number == range_start else f"{first}-{str(number).zfill(width)}"


def _check_size(total: int, text: str) -> None:
    """Raise HostlistError if `total`, the number of names in the host list `text`, exceeds MAX_HOSTS."""
    if total > MAX_HOSTS:
        raise HostlistError(f"more than {MAX_HOSTS} hosts in {_quote_truncated(text)}")


def _format_ranges(prefix: str, ranges: list[str]) -> str:
    """Format `prefix[ranges]`, omitting the brackets for a single number."""
    if len(ranges) == 1 and "-" not in ranges[0]:
        return prefix + ranges[0]
    return f"{prefix}[{','.join(ranges)}]"


def _natural_sort_key(stem: str) -> str:
    """Return a key that sorts embedded numbers by value, by prefixing each with its length.

    Numbers with leading zeros compare digit by digit from the left, so they get a terminator that sorts first.
    """
    return _DIGIT_RUN.sub(lambda run: run[0] + "\0" if run[0][0] == "0" else f"1{chr(len(run[0]))}{run[0]}", stem)


def _quote_truncated(text: str) -> str:
    """Quote text for an error message, truncated to 60 characters."""
    return repr(text if len(text) <= 60 else f"{text[:57]}...")


def _format_position(text: str, position: int) -> str:
    """Describe a position in `text` for an error message, with some surrounding text."""
    start = max(position - 20, 0)
    return f"at character {position + 1}, near {_quote_truncated(text[start : position + 40])}"
