"""Feature expressions of `--constraint` (sbatch(1)): ``fast&(rack1|rack2)``, ``[rack1|rack2]``, ``big*2&fast*1``.

`parse` gives a tree. `&` and `,` mean both, `|` means either, parentheses group. Without them a text is read from left
to right: `a|b&c` is `(a|b)&c`. A count, `big*2` or `(big&fast)*2`, wants that many nodes with it and says nothing of
the others. Brackets hold alternatives one of which all nodes must share, or counts that are to be met together. So a
request comes down to a few `Variant`s, tried in order: what every node must match, and how many nodes with what are
needed beside that.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache, reduce
from itertools import islice, product
from operator import and_, or_

import msgspec

from flurm.core.records.enums import Refusal

MOST_DEPTH = 20
_MAX_COMBINATIONS = 64
_TOKEN = re.compile(r"\s*(?:([&,|(\[\]])|(\)|[^\s&,|()\[\]*]+)(?:\*([0-9]{1,6}))?)")


class BadExpression(ValueError):
    """The text is no feature expression."""


class Feature(msgspec.Struct, frozen=True, tag=True):
    """One feature, with the number of nodes that must have it where one is given."""

    name: str
    count: int | None = None


class All(msgspec.Struct, frozen=True, tag=True):
    """Every part holds."""

    parts: "tuple[Expression, ...]"


class Any(msgspec.Struct, frozen=True, tag=True):
    """At least one part holds, perhaps another one on each node."""

    parts: "tuple[Expression, ...]"


class InTurn(msgspec.Struct, frozen=True, tag=True):
    """Each part is joined to all before it, by `|` where its `are_either` says so. As a tree that might be too deep."""

    parts: "tuple[Expression, ...]"
    are_either: tuple[bool, ...]


class Same(msgspec.Struct, frozen=True, tag=True):
    """One part holds, the same on all nodes."""

    parts: "tuple[Expression, ...]"


class Counted(msgspec.Struct, frozen=True, tag=True):
    """So many nodes match the one part."""

    parts: "tuple[Expression, ...]"
    count: int


Expression = Feature | All | Any | InTurn | Same | Counted


class Variant(msgspec.Struct, frozen=True):
    """One way to satisfy a request: `every` node matches, and `counts` (what so many nodes match) are met."""

    every: Expression | None = None
    counts: tuple[tuple[str | Expression, int], ...] = ()


_MOST_KEPT = 512
"""A long expression takes half a megabyte; only those of jobs that were accepted are kept."""


@lru_cache(maxsize=_MOST_KEPT)
def parse(text: str) -> Expression:
    """The tree of an accepted job's expression. Raises BadExpression with the place that is wrong."""
    return read(text)


def read(text: str) -> Expression:
    """The same for any text; nothing is kept."""
    parser = _Parser(text)
    tree = parser.in_turn()
    if parser.kind is not None:
        raise BadExpression(f"unexpected {parser.token!r} in feature expression {text!r}")
    return tree


def is_expression(text: str, *, is_accepted: bool = False) -> bool:
    """Whether the text can be read. That of an accepted job is kept; the first release took its --prefer and --batch
    unread."""
    try:
        (parse if is_accepted else read)(text)
    except BadExpression:
        return False
    return True


def check(text: str | None, known_features: Collection[str]) -> Refusal | None:
    """Whether a submission may ask for this: it parses, and some node could have each feature it names."""
    try:
        return None if not text or names_in(read(text)) <= set(known_features) else Refusal.INVALID_FEATURE
    except BadExpression:
        return Refusal.INVALID_FEATURE


def names_in(expression: Expression | str | None) -> set[str]:
    """All features that an expression names. Raises BadExpression for a text that is none."""
    if expression is None or isinstance(expression, str):
        return names_in(read(expression)) if expression else set()
    if isinstance(expression, Feature):
        return {expression.name}
    return set().union(*(names_in(part) for part in expression.parts))


def masks_by_feature(groups: Iterable[tuple[Iterable[str], int]]) -> dict[str, int]:
    """Return the mask of the nodes that have each feature, given the features and the mask of each group of nodes."""
    masks: dict[str, int] = {}
    for names, mask in groups:
        for name in names:
            masks[name] = masks.get(name, 0) | mask
    return masks


def matching(expression: "Expression | str | None", masks: Mapping[str, int]) -> int:
    """Return the mask of the nodes that match, or -1 for an empty expression.

    Counts are ignored, and brackets are treated like `|`. The tree is walked once for all nodes.
    """
    match expression:
        case Feature(name=name):
            return masks.get(name, 0)
        case None | "":
            return -1
        case str():
            return matching(parse(expression), masks)
        case All(parts=parts):
            return reduce(and_, [matching(part, masks) for part in parts])
        case Any(parts=parts) | Same(parts=parts) | Counted(parts=parts):
            return reduce(or_, [matching(part, masks) for part in parts])
        case InTurn(parts=parts, are_either=are_either):
            nodes = 0
            for part, is_either in zip(parts, are_either, strict=True):
                nodes = (or_ if is_either else and_)(nodes, matching(part, masks))
            return nodes
    raise TypeError(f"invalid feature expression: {expression!r}")


def which_match(text: str, node_features: Iterable[tuple[str, ...]]) -> list[bool]:
    """Return for each of several nodes whether it matches an expression."""
    bits: dict[tuple[str, ...], int] = {}
    nodes = [bits.setdefault(each, 1 << len(bits)) for each in node_features]
    found = matching(text, masks_by_feature(bits.items()))
    return [bool(found & bit) for bit in nodes]


def expanded_size(tree: Expression) -> tuple[int, int]:
    """Count the alternatives that a tree's brackets stand for, and the terms in all of them, without expanding it."""
    if not isinstance(tree, Same | All):
        return 1, _count_terms(tree)
    count, terms = int(isinstance(tree, All)), 0
    for part_count, part_terms in map(expanded_size, tree.parts):
        if isinstance(tree, All):
            count, terms = count * part_count, terms * part_count + part_terms * count
        else:
            count, terms = count + part_count, terms + part_terms
    return count, terms


def _count_terms(tree: Expression) -> int:
    return 1 if isinstance(tree, Feature) else 1 + sum(map(_count_terms, tree.parts))


@lru_cache(maxsize=_MOST_KEPT)
def variants(text: str | None) -> tuple[Variant, ...]:
    """The ways to satisfy an expression, in the order to try them; one empty way where there is none."""
    if not text:
        return (Variant(),)
    return tuple(_variant(tree) for tree in _choices(parse(text)))


def _choices(tree: Expression) -> list[Expression]:
    """The tree with each bracket replaced by one of its parts, in every combination."""
    match tree:
        case Same(parts=parts):
            return [choice for part in parts for choice in _choices(part)]
        case All(parts=parts):
            return [All(each) for each in islice(product(*map(_choices, parts)), _MAX_COMBINATIONS)]
        case _:
            return [tree]


def _variant(tree: Expression) -> Variant:
    every: dict[Expression, None] = {}
    counts: dict[str | Expression, int] = {}
    for part in _flat(tree):
        if isinstance(part, Feature | Counted) and part.count is not None:
            what = part.name if isinstance(part, Feature) else part.parts[0]
            counts[what] = max(part.count, counts.get(what, 0))
        else:
            every[part] = None
    return Variant(every=_joined(list(every)), counts=tuple(counts.items()))


def _flat(tree: Expression) -> Iterable[Expression]:
    if isinstance(tree, All):
        for part in tree.parts:
            yield from _flat(part)
    else:
        yield tree


def _joined(parts: list[Expression]) -> Expression | None:
    return None if not parts else parts[0] if len(parts) == 1 else All(tuple(parts))


def _of(kind: type[Any] | type[All] | type[Same], parts: list[Expression]) -> Expression:
    """The parts joined; what stands there twice says nothing more."""
    once = tuple(dict.fromkeys(parts))
    return once[0] if len(once) == 1 else kind(once)


class _Parser:
    """Recursive descent over the tokens; `kind` is an operator, "name", or None at the end."""

    def __init__(self, text: str) -> None:
        self.text = text.strip()
        self.position = 0
        self.depth = 0
        self.advance()

    def advance(self) -> None:
        self.kind: str | None = None
        self.token, self.count = "", ""
        if self.position >= len(self.text):
            return
        match = _TOKEN.match(self.text, self.position)
        if match is None:
            raise BadExpression(f"unexpected {self.text[self.position :]!r} in feature expression {self.text!r}")
        self.position = match.end()
        operator, name, self.count = match.groups()
        self.kind, self.token = (operator, operator) if operator else (")", name) if name == ")" else ("name", name)

    def in_turn(self) -> Expression:
        parts, are_either = [self.one()], [True]
        while self.kind in ("&", ",", "|"):
            is_either = self.kind == "|"
            self.advance()
            if self.kind is None:  # a script has made the list in a loop, or with a variable that is empty
                break
            are_either.append(is_either)
            parts.append(self.one())
        end = len(parts) - are_either[::-1].index(True)  # what follows the last alternative holds for all of them
        head, joints = parts[:end], tuple(are_either[:end])
        return _of(All, [_of(Any, head) if all(joints) else InTurn(tuple(head), joints), *parts[end:]])

    def alternatives(self) -> Expression:
        parts = [self.both()]
        while self.kind == "|":
            self.advance()
            parts.append(self.both())
        return _of(Same, parts)

    def both(self) -> Expression:
        parts = [self.one()]
        while self.kind in ("&", ","):
            self.advance()
            parts.append(self.one())
        return _of(All, parts)

    def one(self) -> Expression:
        if self.kind == "name":
            feature = Feature(self.token, int(self.count) if self.count else None)
            self.advance()
            return feature
        if self.kind not in ("(", "["):
            raise BadExpression(f"a feature name is missing in feature expression {self.text!r}")
        self.depth += 1
        if self.depth > MOST_DEPTH:
            raise BadExpression(f"feature expression {self.text[:40]!r} is nested too deeply")
        closing, inside = (")", self.in_turn) if self.kind == "(" else ("]", self.alternatives)
        self.advance()
        inner = inside()
        if self.kind != closing:
            raise BadExpression(f"{closing!r} is missing in feature expression {self.text!r}")
        count = self.count
        self.advance()
        self.depth -= 1
        return Counted((inner,), int(count)) if count else inner
