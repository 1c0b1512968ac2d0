"""Associations in the order in which they are listed, whatever order their keeper has them in."""

from __future__ import annotations

from collections import defaultdict

from protocol.messages import DbAssocMembers

__all__ = ["in_tree"]


def in_tree(associations: list[DbAssocMembers]) -> list[tuple[int, DbAssocMembers]]:
    """Each with its depth: below an account its users, then its accounts, by name."""
    known = {(each.cluster, each.id) for each in associations}
    below: dict[tuple[str | None, int], list[DbAssocMembers]] = defaultdict(list)
    by_name = sorted(associations, key=lambda its: (its.cluster or "", not its.user, its.user or its.acct or ""))
    for each in by_name:
        below[each.cluster, each.parent_id].append(each)
    ahead = [(0, each) for each in reversed(by_name) if (each.cluster, each.parent_id) not in known]
    found = []
    while ahead:
        found.append(last := ahead.pop())
        ahead += [(last[0] + 1, each) for each in reversed(below.pop((last[1].cluster, last[1].id), []))]
    return found
