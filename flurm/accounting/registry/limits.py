"""Limits of associations and QOS between the wire and the registry. In a request NO_VAL leaves a limit as it is, and
INFINITE (what -1 becomes) takes it away."""

from __future__ import annotations

import math
import re
from collections import ChainMap
from collections.abc import Iterable
from typing import Any, TypeVar

from msgspec.structs import replace

from flurm.accounting import tres
from flurm.core.records.registry import Limits
from protocol.constants import INFINITE, NO_VAL
from protocol.messages import DbAssocMembers, DbQos
from protocol.versions import Version

__all__ = ["absolute", "changed", "exceed", "inherited", "named", "shown"]

_UNSET: dict[type, dict[str, Any]] = {
    DbAssocMembers: {"shares_raw": 1, "def_qos_id": 0, "priority": INFINITE},
    DbQos: {
        "grace_time": 0, "priority": 0, "preempt_exempt_time": INFINITE, "usage_factor": 1.0,
        "usage_thres": float(INFINITE), "limit_factor": float(INFINITE),
    },
}  # fmt: skip
"""All limits of a record, and what is shown for each where it is not set."""
for _kind in (DbAssocMembers, DbQos):
    _names = (name for name in _kind.__struct_fields__ if name.startswith(("grp_", "max_", "min_")))
    _UNSET[_kind] |= {name: None if "tres" in name else INFINITE for name in _names}
_NOT_INHERITED = ("grp_", "shares_raw")
_UNBOUNDED = ("shares_raw", "def_qos_id")
"""Shares only divide the parent's share, and a default QOS must be among the allowed ones."""
_RELATIVE = re.compile(r"([0-9]{1,9})=([+-][0-9]{1,18})(?![0-9])")
_R = TypeVar("_R", DbAssocMembers, DbQos)


def absolute(request: _R, limits: Limits, version: int) -> _R:
    """The request with what `cpu+=2` and `cpu-=2` come to, which 26.05 sends as amounts with a sign. A limit that is
    not set counts as 0, and none falls below that."""

    def of(name: str, given: str) -> str:
        before: Any = limits.get(name, {})
        return _RELATIVE.sub(lambda it: f"{it[1]}={max(0, before.get(int(it[1]), 0) + int(it[2]))}", given)

    if version < Version.V26_05:
        return request
    texts = {name: getattr(request, name) for name in _UNSET[type(request)] if "tres" in name}
    return replace(request, **{name: of(name, given) for name, given in texts.items() if given})


def changed(limits: Limits, record: DbAssocMembers | DbQos) -> Limits:
    """Limits after what a record says."""
    after: dict[str, Any] = dict(limits)
    for name, unset in _UNSET[type(record)].items():
        given = getattr(record, name)
        if isinstance(given, str):
            both = after.get(name, {}) | tres.amounts(given)
            after[name] = {key: amount for key, amount in both.items() if amount >= 0} or None
        elif given not in (None, NO_VAL):
            after[name] = given if given != unset and 0 <= given < INFINITE else None
    return {name: value for name, value in after.items() if value is not None}


def named(record: DbAssocMembers | DbQos) -> set[str]:
    """The limits that a record sets or takes away."""
    return {name for name in _UNSET[type(record)] if getattr(record, name) not in (None, NO_VAL)}


def inherited(lineage: Iterable[Limits]) -> Limits:
    """What holds for the first of these, each of which lies below the next."""
    own, *above = lineage
    found: dict[str, Any] = dict(own)
    for name, value in (each for limits in above for each in limits.items()):
        if not name.startswith(_NOT_INHERITED):
            found[name] = value | found.get(name, {}) if isinstance(value, dict) else found.get(name, value)
    return found


def shown(limits: Limits, kind: type) -> dict[str, Any]:
    """The fields of a record of that kind."""
    return _UNSET[kind] | {name: tres.text(each) if isinstance(each, dict) else each for name, each in limits.items()}


def exceed(limits: Limits, ancestors: Iterable[Limits]) -> bool:
    """Return whether any limit grants more than that of the nearest ancestor that sets it; the parent comes first."""
    bounds = ChainMap(*map(_grants, ancestors))
    return any(value > bounds.get(key, math.inf) for key, value in _grants(limits).items())


def _grants(limits: Limits) -> dict[tuple[str, int], float]:
    """Flatten limits by name and TRES id. Minimums are negated, so that a larger number always grants more."""
    return {
        (name, key): -amount if name.startswith("min_") else amount
        for name, value in limits.items()
        if name not in _UNBOUNDED
        for key, amount in (value.items() if isinstance(value, dict) else [(0, value)])
    }
