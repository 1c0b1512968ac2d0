"""Expressions of `--extra`, such as ``(disk>=100&tier=gold)|spare=true``, which filter nodes by their Extra JSON.

The type of a node's value decides how it is compared. Each comparison is evaluated once per distinct value of its key.
"""

import re
from functools import reduce
from operator import and_, or_
from typing import NamedTuple

import msgspec

from flurm.core.records.cluster import Cluster
from flurm.core.records.state_cache import StateCache

MAX_COMPARISONS, MAX_DEPTH = 64, 20
_TOLERANCE = 1e-5
_COMPARISON = re.compile(r"([^<>=!]+)(<=|>=|!=|[<>=])([^<>=!]+)")
_NUMBER = re.compile(r"[-+]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")
_ACCEPTED_SIGNS = {"=": (0,), "!=": (-1, 1), "<": (-1,), "<=": (-1, 0), ">": (1,), ">=": (0, 1)}
_FALSE_WORDS = ("0", "f", "false", "n", "no", "off")
_Values = dict[tuple[type, str | float], int]
"""The node mask for each value of one key. The type keeps true apart from 1."""
_INDEX = StateCache[None, dict[str, _Values]]("node_order shape_version")


class Comparison(NamedTuple):
    """A comparison of the value that a node has for `key` with a job's text."""

    key: str
    operator: str
    text: str


class Group(NamedTuple):
    """Operands that are all joined by OR or all by AND."""

    is_or: bool
    parts: tuple[Group | Comparison, ...]


def parse(text: str) -> Group:
    """Parse an --extra expression. Raises ValueError with a message for the user."""
    if sum(map(text.count, "&,|")) >= MAX_COMPARISONS:
        raise ValueError(f"at most {MAX_COMPARISONS} comparisons are allowed")
    return _parse_group(["", *reversed(re.findall(r"[&,|()]|[^&,|()]+", text))], 0)


def _parse_group(tokens: list[str], depth: int) -> Group:
    """Parse operands up to the end of their group. `tokens` is a stack with "" at its bottom."""
    if depth > MAX_DEPTH:
        raise ValueError(f"at most {MAX_DEPTH} levels of parentheses are allowed")
    parts, or_flags = list[Group | Comparison](), set[bool]()
    while True:
        if (token := tokens.pop()) == "(":
            parts.append(_parse_group(tokens, depth + 1))
        elif match := _COMPARISON.fullmatch(token):
            parts.append(Comparison(*match.groups()))
        else:
            raise ValueError(f"expected a comparison such as key>=1, found {token!r}")
        if (joiner := tokens.pop()) not in ("&", ",", "|"):
            break
        or_flags.add(joiner == "|")
    if joiner != (")" if depth else ""):
        raise ValueError(f"unexpected {joiner!r}" if joiner else "a closing parenthesis is missing")
    if len(or_flags) > 1:
        raise ValueError("use parentheses to combine & and |")
    return Group(any(or_flags), tuple(parts))


def parse_node_extra(text: str) -> dict[str, object] | None:
    """Return the keys and values in a node's Extra, or None if it is not JSON."""
    try:
        data = msgspec.json.decode(text)
    except msgspec.DecodeError, RecursionError, UnicodeError:
        return None
    return data if isinstance(data, dict) else {}


def matching_nodes(cluster: Cluster, text: str | None) -> int:
    """Return the mask of the nodes that satisfy a job's valid --extra expression, or -1 if none applies."""
    return _evaluate(parse(text), _index(cluster)) if text and cluster.settings.has_extra_constraints else -1


def evaluation_work(cluster: Cluster, text: str | None) -> int:
    """Return the number of node values that an --extra expression is compared with."""
    matches = filter(None, map(_COMPARISON.fullmatch, re.split(r"[&,|()]", text or "")))
    return sum(len(_index(cluster).get(match[1], ())) for match in matches)


def _index(cluster: Cluster) -> dict[str, _Values]:
    cache = _INDEX.for_state(cluster)
    if None not in cache:
        index: dict[str, _Values] = {}
        for node in cluster.nodes.values():
            for key, value in (parse_node_extra(node.extra or "{}") or {}).items():
                if isinstance(value, str | int | float):
                    masks, typed = index.setdefault(key, {}), (type(value), value)
                    masks[typed] = masks.get(typed, 0) | 1 << node.index
        cache[None] = index
    return cache[None]


def _evaluate(tree: Group | Comparison, index: dict[str, _Values]) -> int:
    if isinstance(tree, Group):
        return reduce(or_ if tree.is_or else and_, [_evaluate(part, index) for part in tree.parts])
    text, nodes = tree.text, 0
    number, truth = float(text) if _NUMBER.fullmatch(text) else None, text.lower() not in _FALSE_WORDS
    for (_, value), mask in index.get(tree.key, {}).items():
        if isinstance(value, str):
            sign = (value > text) - (value < text)
        elif isinstance(value, bool):
            sign = value - truth
        elif number is not None:
            sign = (value > number + _TOLERANCE) - (value < number - _TOLERANCE)
        else:
            continue
        if sign in _ACCEPTED_SIGNS[tree.operator]:
            nodes |= mask
    return nodes
