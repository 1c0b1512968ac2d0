"""Orders associations as a tree for display, regardless of the order in which the server sends them."""

from collections import defaultdict

from protocol.messages.accounting import DbAssocMembers


def walk_tree(associations: list[DbAssocMembers]) -> list[tuple[int, DbAssocMembers]]:
    """Return `(depth, association)` in depth-first order, with users before subaccounts and each sorted by name."""
    ids = {(assoc.cluster, assoc.id) for assoc in associations}
    children: dict[tuple[str | None, int], list[DbAssocMembers]] = defaultdict(list)
    by_name = sorted(associations, key=lambda item: (item.cluster or "", not item.user, item.user or item.acct or ""))
    for assoc in by_name:
        children[assoc.cluster, assoc.parent_id].append(assoc)
    stack = [(0, assoc) for assoc in reversed(by_name) if (assoc.cluster, assoc.parent_id) not in ids]
    ordered = []
    while stack:
        ordered.append(last := stack.pop())
        stack += [(last[0] + 1, assoc) for assoc in reversed(children.pop((last[1].cluster, last[1].id), []))]
    return ordered


def nested_set_bounds(associations: list[DbAssocMembers]) -> dict[int, tuple[int, int]]:
    """Return `(LFT, RGT)` by id for one cluster's associations. Each pair encloses those of its descendants."""
    bounds: dict[int, tuple[int, int]] = {}
    lineage: list[tuple[int, int]] = []
    for number, (depth, assoc) in enumerate(walk_tree(associations)):
        left = 2 * number + 1 - depth
        lineage[depth:] = [(assoc.id, left)]
        bounds |= {assoc_id: (begin, left + height) for height, (assoc_id, begin) in enumerate(reversed(lineage), 1)}
    return bounds
