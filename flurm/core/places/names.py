"""Node names in text: ``n[1-3,7],login`` to names, and names to node masks.

Users and administrators write node lists in bracket form, and the state keeps what they wrote because `scontrol show
job` echoes it. This is the small half of a host list that the core needs, reading; the wire has its own, complete one.
"""

import itertools
import re
from typing import NamedTuple

from flurm.core.records.cluster import Cluster

MOST_NAMES = 65_536
"""No list may stand for more names than this."""

_PART = re.compile(r"([^\[\],]*)\[([^\[\]]*)\]|([^\[\],]+)")


class BadNodeList(ValueError):
    """The text is no node list; the message says which part is wrong."""


class _Range(NamedTuple):
    numbers: range
    width: int


class _Entry(NamedTuple):
    """One entry of a node list before expansion: its literals and bracket groups, and how many names it stands for."""

    pieces: list[str | list[_Range]]
    size: int


def known_nodes(cluster: Cluster, text: str) -> list[str] | None:
    """The cluster's nodes that a list, or ALL, names; None where it names none, or one that there is not."""
    try:
        names = list(cluster.node_order) if text.upper() == "ALL" else expand(text)
    except BadNodeList:
        return None
    return names if names and all(name in cluster.nodes for name in names) else None


def expand(text: str) -> list[str]:
    """The names that a node list stands for, in the order written. Raises BadNodeList."""
    return ["".join(name) for entry in _parse(text) for name in itertools.product(*map(_spellings, entry.pieces))]


def expansion_work(text: str | None) -> int:
    """Estimate the work of `expand` without doing it: one unit per name, and more for very long names."""
    if not text:
        return 0
    try:
        entries = _parse(text)
    except BadNodeList:
        return len(text)
    return len(text) // 4 + sum(entry.size * (1 + sum(map(_max_length, entry.pieces)) // 64) for entry in entries)


def split(text: str) -> list[str]:
    """The parts of a list at the commas outside brackets. Raises BadNodeList where brackets do not pair."""
    parts, depth, start = [], 0, 0
    for position, char in enumerate(text):
        if char == "[":
            depth += 1
        elif char == "]":
            depth -= 1
        elif char == "," and depth == 0:
            parts.append(text[start:position])
            start = position + 1
        if not 0 <= depth <= 1:
            break
    if depth:
        raise BadNodeList(f"unbalanced brackets in {text[:40]!r}")
    parts.append(text[start:])
    return [part.strip() for part in parts if part.strip()]


def node_mask(cluster: Cluster, text: str | None) -> int:
    """The nodes of a list as a mask; ALL is every node. Raises BadNodeList, and KeyError for a name of no node."""
    if not text:
        return 0
    if text.upper() == "ALL":
        return (1 << len(cluster.node_order)) - 1
    return cluster.mask_of(expand(text))


def names_unknown_nodes(cluster: Cluster, text: str | None) -> bool:
    """Whether a list that is given is none, or has a name of no node."""
    return bool(text and known_nodes(cluster, text) is None)


def mask_of_those_left(cluster: Cluster, text: str) -> int:
    """`node_mask` without the nodes that have been deleted. Raises BadNodeList."""
    if text.upper() == "ALL":
        return node_mask(cluster, text)
    return cluster.mask_of([name for name in expand(text) if name in cluster.nodes])


def _parse(text: str) -> list[_Entry]:
    """Check a whole list before any name is built, in time proportional to the text. Raises BadNodeList."""
    entries, total = [], 0
    for entry in map(_parse_entry, split(text)):
        entries.append(entry)
        if (total := total + entry.size) > MOST_NAMES:
            raise BadNodeList(f"{text[:40]!r} expands to more than {MOST_NAMES} node names")
    return entries


def _parse_entry(entry: str) -> _Entry:
    pieces: list[str | list[_Range]] = []
    total = 1
    for literal, ranges, plain in _PART.findall(entry):
        pieces.append(plain or literal)
        if ranges:
            group, size = _parse_ranges(ranges, entry)
            pieces.append(group)
            total = min(total * size, MOST_NAMES + 1)
        elif not plain:
            raise BadNodeList(f"empty brackets in {entry[:40]!r}")
    if total > MOST_NAMES:
        raise BadNodeList(f"{entry[:40]!r} expands to more than {MOST_NAMES} node names")
    return _Entry(pieces, total)


def _parse_ranges(ranges: str, entry: str) -> tuple[list[_Range], int]:
    group, size = [], 0
    for piece in ranges.split(","):
        group.append(_parse_range(piece, entry))
        if (size := size + len(group[-1].numbers)) > MOST_NAMES:
            raise BadNodeList(f"{entry[:40]!r} expands to more than {MOST_NAMES} node names")
    return group, size


def _spellings(piece: str | list[_Range]) -> list[str]:
    if isinstance(piece, str):
        return [piece]
    return [str(number).zfill(width) for numbers, width in piece for number in numbers]


def _max_length(piece: str | list[_Range]) -> int:
    return len(piece) if isinstance(piece, str) else max(max(width, len(str(numbers[-1]))) for numbers, width in piece)


def _parse_range(piece: str, entry: str) -> _Range:
    first, dash, last = piece.strip().partition("-")
    last = last if dash else first
    if (
        not (first.isascii() and first.isdigit() and last.isascii() and last.isdigit())
        or len(first) > 18
        or len(last) > 18
    ):
        raise BadNodeList(f"{piece!r} is not a number or a numeric range in {entry[:40]!r}")
    low, high, width = int(first), int(last), len(first)
    if high < low or high - low >= MOST_NAMES:
        raise BadNodeList(f"range {piece!r} is descending or too large in {entry[:40]!r}")
    return _Range(range(low, high + 1), width)


def compress(names: list[str] | tuple[str, ...]) -> str:
    """The bracket form of names in their order: runs that differ in their trailing number fold."""
    folded: list[tuple[str, list[list[str]]]] = []
    for name in names:
        match = re.fullmatch(r"(.*?)([0-9]{1,18})", name, re.DOTALL)
        if match is None:
            folded.append((name, []))
            continue
        prefix, digits = match.groups()
        if not (folded and folded[-1][0] == prefix and (ranges := folded[-1][1])):
            folded.append((prefix, [[digits, digits]]))
        elif digits == str(int(ranges[-1][1]) + 1).zfill(len(ranges[-1][0])):
            ranges[-1][1] = digits
        else:
            ranges.append([digits, digits])
    return ",".join(_fold(*entry) for entry in folded)


def _fold(prefix: str, ranges: list[list[str]]) -> str:
    if not ranges:
        return prefix
    pieces = [low if low == high else f"{low}-{high}" for low, high in ranges]
    if len(pieces) == 1 and "-" not in pieces[0]:
        return prefix + pieces[0]
    return f"{prefix}[{','.join(pieces)}]"
