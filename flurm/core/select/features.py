"""Feature expressions of `--constraint`: ``fast&(rack1|rack2)``, ``[rack1|rack2]``, ``big*2&fast*1``.

`&` and `,` mean AND, `|` means OR, and parentheses group. Operators apply from left to right, so `a|b&c` is `(a|b)&c`.
A count, as in `big*2` or `(big&fast)*2`, requires that many matching nodes and leaves the rest unconstrained. Brackets
hold either alternatives of which all nodes must share one, or counts that must all be met.

`parse` builds a tree. `variants` reduces it to a few `Variant`s to try in order, each with an expression for all nodes
and additional node counts.
"""

import re
from collections.abc import Container, Iterable, Mapping
from functools import lru_cache, reduce
from itertools import islice, product
from operator import and_, or_

import msgspec

from flurm.core.records.enums import Refusal

MAX_DEPTH = 20
_MAX_COMBINATIONS = 64
_TOKEN = re.compile(r"\s*(?:([&,|(\[\]])|(\)|[^\s&,|()\[\]*]+)(?:\*([0-9]{1,6}))?)")


class FeatureExpressionError(ValueError):
    """A syntax error in a feature expression."""


class Feature(msgspec.Struct, frozen=True, tag=True):
    """One node feature in a constraint, with the number of nodes that must have it if one is given."""

    name: str
    count: int | None = None


class AllOf(msgspec.Struct, frozen=True, tag="All"):
    """A node feature expression (`a&b`) that matches if every operand does."""

    parts: tuple[Expression, ...]


class AnyOf(msgspec.Struct, frozen=True, tag="Any"):
    """A node feature expression (`a|b`) that matches if any operand does, which may differ by node."""

    parts: tuple[Expression, ...]


class OperatorChain(msgspec.Struct, frozen=True, tag="InTurn"):
    """Node feature operands combined from left to right, by OR where `or_flags` is true, else by AND.

    It is flat because the equivalent tree could be too deep.
    """

    parts: tuple[Expression, ...]
    or_flags: tuple[bool, ...] = msgspec.field(name="are_either")


class MatchingOr(msgspec.Struct, frozen=True, tag="Same"):
    """Bracketed feature alternatives (`[a|b]`), of which the same one must match on all nodes."""

    parts: tuple[Expression, ...]


class CountedGroup(msgspec.Struct, frozen=True, tag="Counted"):
    """A parenthesized feature expression that must match on `count` nodes, as in `(a&b)*2`."""

    parts: tuple[Expression, ...]
    count: int


Expression = Feature | AllOf | AnyOf | OperatorChain | MatchingOr | CountedGroup


class Variant(msgspec.Struct, frozen=True):
    """One way to satisfy a constraint: an expression for all nodes, plus (expression, node count) pairs."""

    common: Expression | None = None
    counts: tuple[tuple[str | Expression, int], ...] = ()


_CACHE_SIZE = 512
"""A long expression takes half a megabyte, so only those of accepted jobs are cached."""


@lru_cache(maxsize=_CACHE_SIZE)
def parse(text: str) -> Expression:
    """Parse and cache the node feature expression of an accepted job. Raises FeatureExpressionError."""
    return parse_uncached(text)


def parse_uncached(text: str) -> Expression:
    """Parse a feature expression without caching it. Raises FeatureExpressionError."""
    parser = _Parser(text)
    tree = parser.parse_chain()
    if parser.kind is not None:
        raise FeatureExpressionError(f"unexpected {parser.token!r} in feature expression {text!r}")
    return tree


def is_expression(text: str, *, is_accepted: bool = False) -> bool:
    """Return whether the text is a valid feature expression, caching it if its job `is_accepted`.

    Accepted jobs need this check too: the first release did not validate --prefer and --batch.
    """
    try:
        (parse if is_accepted else parse_uncached)(text)
    except FeatureExpressionError:
        return False
    return True


def has_zero_count(text: str) -> bool:
    """Return whether an expression asks for a feature on zero nodes, as in `[a*0]`.

    New requests are refused for this. The parser accepts it, because stored jobs may have it.
    """
    return "*0" in text and re.search(r"\*0+(?![0-9])", text) is not None


def check(text: str | None, known_features: Container[str]) -> Refusal | None:
    """Return INVALID_FEATURE if an expression is malformed or names an unknown feature, else None."""
    try:
        names = (_short_names_in if len(text) <= _MAX_SHORT_CHARS else names_in)(text) if text else ()
    except FeatureExpressionError:
        return Refusal.INVALID_FEATURE
    return None if all(name in known_features for name in names) else Refusal.INVALID_FEATURE


def names_in(expression: Expression | str | None) -> set[str]:
    """Return all feature names in an expression. Raises FeatureExpressionError for invalid text."""
    if expression is None or isinstance(expression, str):
        return names_in(parse_uncached(expression)) if expression else set()
    if isinstance(expression, Feature):
        return {expression.name}
    return set().union(*(names_in(part) for part in expression.parts))


_MAX_SHORT_CHARS = 256
_short_names_in = lru_cache(256)(names_in)
"""Unlike `parse`, this may see the expressions of rejected jobs."""


def masks_by_feature(groups: Iterable[tuple[Iterable[str], int]]) -> dict[str, int]:
    """Return the mask of the nodes that have each feature, given the features and the mask of each group of nodes."""
    masks: dict[str, int] = {}
    for names, mask in groups:
        for name in names:
            masks[name] = masks.get(name, 0) | mask
    return masks


def matching(expression: Expression | str | None, masks: Mapping[str, int]) -> int:
    """Return the mask of the nodes that match a feature expression, or -1 for an empty expression.

    `masks` has the nodes of each feature. Counts are ignored, and brackets are treated like `|`. The tree is walked
    once for all nodes.
    """
    match expression:
        case Feature(name=name):
            return masks.get(name, 0)
        case None | "":
            return -1
        case str():
            return matching(parse(expression), masks)
        case AllOf(parts=parts):
            return reduce(and_, [matching(part, masks) for part in parts])
        case AnyOf(parts=parts) | MatchingOr(parts=parts) | CountedGroup(parts=parts):
            return reduce(or_, [matching(part, masks) for part in parts])
        case OperatorChain(parts=parts, or_flags=or_flags):
            nodes = 0
            for part, is_or in zip(parts, or_flags, strict=True):
                nodes = (or_ if is_or else and_)(nodes, matching(part, masks))
            return nodes
    raise TypeError(f"invalid feature expression: {expression!r}")


def which_match(text: str, node_features: Iterable[tuple[str, ...]]) -> list[bool]:
    """Return for each of several nodes whether it matches an expression."""
    bits: dict[tuple[str, ...], int] = {}
    nodes = [bits.setdefault(names, 1 << len(bits)) for names in node_features]
    matched = matching(text, masks_by_feature(bits.items()))
    return [bool(matched & bit) for bit in nodes]


def expanded_size(tree: Expression) -> tuple[int, int]:
    """Return how many alternatives a feature expression's brackets stand for, and their total terms.

    The expression is not expanded.
    """
    if not isinstance(tree, MatchingOr | AllOf):
        return 1, _count_terms(tree)
    count, terms = int(isinstance(tree, AllOf)), 0
    for part_count, part_terms in map(expanded_size, tree.parts):
        if isinstance(tree, AllOf):
            count, terms = count * part_count, terms * part_count + part_terms * count
        else:
            count, terms = count + part_count, terms + part_terms
    return count, terms


def _count_terms(tree: Expression) -> int:
    """Count the features and operator groups in a parsed feature expression."""
    return 1 if isinstance(tree, Feature) else 1 + sum(map(_count_terms, tree.parts))


@lru_cache(maxsize=_CACHE_SIZE)
def variants(text: str | None) -> tuple[Variant, ...]:
    """Return the ways to satisfy a constraint, one per choice of bracketed alternatives, in order.

    An empty constraint gives one way that restricts nothing.
    """
    if not text:
        return (Variant(),)
    return tuple(_to_variant(tree) for tree in _expand_brackets(parse(text)))


def _expand_brackets(tree: Expression) -> list[Expression]:
    """Return the feature expressions obtained by replacing each `[a|b]` with one of its alternatives."""
    match tree:
        case MatchingOr(parts=parts):
            return [choice for part in parts for choice in _expand_brackets(part)]
        case AllOf(parts=parts):
            return [
                AllOf(combination) for combination in islice(product(*map(_expand_brackets, parts)), _MAX_COMBINATIONS)
            ]
        case _:
            return [tree]


def _to_variant(tree: Expression) -> Variant:
    """Split a bracket-free feature expression into the terms for all nodes and those with node counts."""
    common: dict[Expression, None] = {}
    counts: dict[str | Expression, int] = {}
    for part in _flatten_and(tree):
        if isinstance(part, Feature | CountedGroup) and part.count is not None:
            operand = part.name if isinstance(part, Feature) else part.parts[0]
            counts[operand] = max(part.count, counts.get(operand, 0))
        else:
            common[part] = None
    return Variant(common=_join_and(list(common)), counts=tuple(counts.items()))


def _flatten_and(tree: Expression) -> Iterable[Expression]:
    """Yield the operands of nested AND expressions."""
    if isinstance(tree, AllOf):
        for part in tree.parts:
            yield from _flatten_and(part)
    else:
        yield tree


def _join_and(parts: list[Expression]) -> Expression | None:
    """Combine expressions with AND, or return None if there are none."""
    return None if not parts else parts[0] if len(parts) == 1 else AllOf(tuple(parts))


def _combine(kind: type[AnyOf] | type[AllOf] | type[MatchingOr], parts: list[Expression]) -> Expression:
    """Join the distinct feature expressions with an operator. A single one is returned as it is."""
    unique = tuple(dict.fromkeys(parts))
    return unique[0] if len(unique) == 1 else kind(unique)


class _Parser:
    """A recursive descent parser for node feature expressions (--constraint).

    `kind` is the current operator, "name", or None at the end.
    """

    def __init__(self, text: str) -> None:
        """Start parsing a node feature expression and read its first token. Raises FeatureExpressionError."""
        self.text = text.strip()
        self.position = 0
        self.depth = 0
        self.advance()

    def advance(self) -> None:
        """Read the feature expression's next token and its optional `*N` node count."""
        self.kind: str | None = None
        self.token, self.count = "", ""
        if self.position >= len(self.text):
            return
        match = _TOKEN.match(self.text, self.position)
        if match is None:
            raise FeatureExpressionError(
                f"unexpected {self.text[self.position :]!r} in feature expression {self.text!r}"
            )
        self.position = match.end()
        operator, name, self.count = match.groups()
        self.kind, self.token = (operator, operator) if operator else (")", name) if name == ")" else ("name", name)

    def parse_chain(self) -> Expression:
        """Parse feature operands joined by AND and OR, which apply from left to right."""
        parts, or_flags = [self.parse_operand()], [True]
        while self.kind in ("&", ",", "|"):
            is_or = self.kind == "|"
            self.advance()
            if self.kind is None:  # Allow a trailing operator, left by a script's loop or an empty variable.
                break
            or_flags.append(is_or)
            parts.append(self.parse_operand())
        end = len(parts) - or_flags[::-1].index(True)  # Terms after the last OR apply to all alternatives.
        head, head_flags = parts[:end], tuple(or_flags[:end])
        return _combine(
            AllOf, [_combine(AnyOf, head) if all(head_flags) else OperatorChain(tuple(head), head_flags), *parts[end:]]
        )

    def parse_alternatives(self) -> Expression:
        """Parse the `|`-separated alternatives inside a feature expression's brackets."""
        parts = [self.parse_conjunction()]
        while self.kind == "|":
            self.advance()
            parts.append(self.parse_conjunction())
        return _combine(MatchingOr, parts)

    def parse_conjunction(self) -> Expression:
        """Parse feature operands joined by AND (`&` or `,`)."""
        parts = [self.parse_operand()]
        while self.kind in ("&", ","):
            self.advance()
            parts.append(self.parse_operand())
        return _combine(AllOf, parts)

    def parse_operand(self) -> Expression:
        """Parse a feature name or a parenthesized or bracketed group, with its optional count."""
        if self.kind == "name":
            feature = Feature(self.token, int(self.count) if self.count else None)
            self.advance()
            return feature
        if self.kind not in ("(", "["):
            raise FeatureExpressionError(f"a feature name is missing in feature expression {self.text!r}")
        self.depth += 1
        if self.depth > MAX_DEPTH:
            raise FeatureExpressionError(f"feature expression {self.text[:40]!r} is nested too deeply")
        closing, parse_inner = (")", self.parse_chain) if self.kind == "(" else ("]", self.parse_alternatives)
        self.advance()
        inner = parse_inner()
        if self.kind != closing:
            raise FeatureExpressionError(f"{closing!r} is missing in feature expression {self.text!r}")
        count = self.count
        self.advance()
        self.depth -= 1
        return CountedGroup((inner,), int(count)) if count else inner
