"""Associations in the order in which they are listed, whatever order their keeper has them in."""

from __future__ import annotations

from collections import defaultdict

from protocol.messages import DbAssocMembers

__all__ = ["in_tree", "spans"]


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


def spans(associations: list[DbAssocMembers]) -> dict[int, tuple[int, int]]:
    """By id, two numbers for each of a cluster's, between which lie those of all below it: LFT and RGT."""
    found: dict[int, tuple[int, int]] = {}
    lineage: list[tuple[int, int]] = []
    for number, (depth, each) in enumerate(in_tree(associations)):
        left = 2 * number + 1 - depth
        lineage[depth:] = [(each.id, left)]
        found |= {its: (begin, left + height) for height, (its, begin) in enumerate(reversed(lineage), 1)}
    return found
