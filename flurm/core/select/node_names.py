"""Conversion between node lists such as ``n[1-3,7],login``, node names and node masks.

The state keeps node lists as users wrote them, because `scontrol show job` echoes them. This is the subset of hostlist
handling that the core needs. The protocol layer has a complete implementation.
"""

import itertools
import re
from typing import NamedTuple

from flurm.core.records.cluster import Cluster

MAX_NAMES = 65_536
"""The maximum number of names that a list may expand to."""

_PART = re.compile(r"([^\[\],]*)\[([^\[\]]*)\]|([^\[\],]+)")


class NodeListError(ValueError):
    """A malformed node list. The message names the invalid part."""


class _Range(NamedTuple):
    """A numeric range in a hostlist's brackets, and its zero-padding width."""

    numbers: range
    width: int


class _Entry(NamedTuple):
    """One entry of a node list before expansion: its literals and bracket groups, and how many names it stands for."""

    pieces: list[str | list[_Range]]
    size: int


def known_nodes(cluster: Cluster, text: str) -> list[str] | None:
    """Return the names in a node list or ALL, or None if it is invalid, empty or has an unknown node."""
    try:
        names = list(cluster.node_order) if text.upper() == "ALL" else expand(text)
    except NodeListError:
        return None
    return names if names and all(name in cluster.nodes for name in names) else None


def expand(text: str) -> list[str]:
    """Expand a node list into names, in the order written. Raises NodeListError."""
    return ["".join(name) for entry in _parse(text) for name in itertools.product(*map(_expand_piece, entry.pieces))]


def expansion_work(text: str | None) -> int:
    """Estimate the work of expanding a hostlist: one unit per name, and more for very long names."""
    if not text:
        return 0
    try:
        entries = _parse(text)
    except NodeListError:
        return len(text)
    return len(text) // 4 + sum(entry.size * (1 + sum(map(_max_length, entry.pieces)) // 64) for entry in entries)


def split(text: str) -> list[str]:
    """Split a node list at the commas outside brackets. Raises NodeListError for unbalanced brackets."""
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
        raise NodeListError(f"unbalanced brackets in {text[:40]!r}")
    parts.append(text[start:])
    return [part.strip() for part in parts if part.strip()]


def node_mask(cluster: Cluster, text: str | None) -> int:
    """Return the mask of a node list or ALL. Raises NodeListError, or KeyError for an unknown node."""
    if not text:
        return 0
    if text.upper() == "ALL":
        return (1 << len(cluster.node_order)) - 1
    return cluster.mask_of(expand(text))


def has_unknown_nodes(cluster: Cluster, text: str | None) -> bool:
    """Return whether a non-empty node list is malformed or names an unknown node."""
    return bool(text and known_nodes(cluster, text) is None)


def existing_node_mask(cluster: Cluster, text: str) -> int:
    """Return the mask of a node list, ignoring nodes that no longer exist. Raises NodeListError."""
    if text.upper() == "ALL":
        return node_mask(cluster, text)
    return cluster.mask_of([name for name in expand(text) if name in cluster.nodes])


def _parse(text: str) -> list[_Entry]:
    """Parse a hostlist into entries without building any name, in time proportional to the text.

    Raises NodeListError if it is malformed or stands for too many names.
    """
    entries, total = [], 0
    for entry in map(_parse_entry, split(text)):
        entries.append(entry)
        if (total := total + entry.size) > MAX_NAMES:
            raise NodeListError(f"{text[:40]!r} expands to more than {MAX_NAMES} node names")
    return entries


def _parse_entry(entry: str) -> _Entry:
    """Parse one hostlist item such as `r[1-2]n[01-04]` without expanding it. Raises NodeListError."""
    pieces: list[str | list[_Range]] = []
    total = 1
    for literal, ranges, plain in _PART.findall(entry):
        pieces.append(plain or literal)
        if ranges:
            group, size = _parse_ranges(ranges, entry)
            pieces.append(group)
            total = min(total * size, MAX_NAMES + 1)
        elif not plain:
            raise NodeListError(f"empty brackets in {entry[:40]!r}")
    if total > MAX_NAMES:
        raise NodeListError(f"{entry[:40]!r} expands to more than {MAX_NAMES} node names")
    return _Entry(pieces, total)


def _parse_ranges(ranges: str, entry: str) -> tuple[list[_Range], int]:
    """Parse the contents of one bracket pair of the hostlist `entry` into ranges and their total size."""
    group, size = [], 0
    for piece in ranges.split(","):
        group.append(_parse_range(piece, entry))
        if (size := size + len(group[-1].numbers)) > MAX_NAMES:
            raise NodeListError(f"{entry[:40]!r} expands to more than {MAX_NAMES} node names")
    return group, size


def _expand_piece(piece: str | list[_Range]) -> list[str]:
    """Return all strings that a literal or a bracket group of a hostlist stands for."""
    if isinstance(piece, str):
        return [piece]
    return [str(number).zfill(width) for numbers, width in piece for number in numbers]


def _max_length(piece: str | list[_Range]) -> int:
    """Return the length of the longest string that a hostlist's literal or bracket group expands to."""
    return len(piece) if isinstance(piece, str) else max(max(width, len(str(numbers[-1]))) for numbers, width in piece)


def _parse_range(piece: str, entry: str) -> _Range:
    """Parse `7` or `01-16` from the brackets of the hostlist `entry`. Raises NodeListError."""
    first, dash, last = piece.strip().partition("-")
    last = last if dash else first
    if (
        not (first.isascii() and first.isdigit() and last.isascii() and last.isdigit())
        or len(first) > 18
        or len(last) > 18
    ):
        raise NodeListError(f"{piece!r} is not a number or a numeric range in {entry[:40]!r}")
    low, high, width = int(first), int(last), len(first)
    if high < low or high - low >= MAX_NAMES:
        raise NodeListError(f"range {piece!r} is descending or too large in {entry[:40]!r}")
    return _Range(range(low, high + 1), width)


def compress(names: list[str] | tuple[str, ...]) -> str:
    """Format names as a bracketed node list, keeping their order."""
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
    return ",".join(_format_ranges(*entry) for entry in folded)


def _format_ranges(prefix: str, ranges: list[list[str]]) -> str:
    """Format a name prefix and its [low, high] ranges as a hostlist item such as `n5` or `n[1-3,7]`."""
    if not ranges:
        return prefix
    pieces = [low if low == high else f"{low}-{high}" for low, high in ranges]
    if len(pieces) == 1 and "-" not in pieces[0]:
        return prefix + pieces[0]
    return f"{prefix}[{','.join(pieces)}]"
