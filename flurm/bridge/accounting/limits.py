"""Converts association and QOS limits between wire records and the registry.

In a request, NO_VAL leaves a limit unchanged and INFINITE (the user's -1) removes it.
"""

import math
import re
from collections import ChainMap
from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from flurm.core.records.registry import Limits
from flurm.slurm import tres
from protocol.constants import INFINITE, NO_VAL
from protocol.messages import DbAssocMembers, DbQos
from protocol.versions import Version

_UNSET: dict[type, dict[str, Any]] = {
    DbAssocMembers: {"shares_raw": 1, "def_qos_id": 0, "priority": INFINITE},
    DbQos: {
        "grace_time": 0, "priority": 0, "preempt_exempt_time": INFINITE, "usage_factor": 1.0,
        "usage_thres": float(INFINITE), "limit_factor": float(INFINITE),
    },
}  # fmt: skip
"""The limit fields of each record type, with the wire value that means unset."""
for _kind in (DbAssocMembers, DbQos):
    _names = (name for name in _kind.__struct_fields__ if name.startswith(("grp_", "max_", "min_")))
    _UNSET[_kind] |= {name: None if "tres" in name else INFINITE for name in _names}
_NOT_INHERITED = ("grp_", "shares_raw")
_UNBOUNDED = ("shares_raw", "def_qos_id")
"""Shares only divide the parent's share, and a default QOS must be among the allowed ones."""
_RELATIVE = re.compile(r"([0-9]{1,9})=([+-][0-9]{1,18})(?![0-9])")


def resolve_relative[R: (DbAssocMembers, DbQos)](request: R, limits: Limits, version: int) -> R:
    """Return the request with relative TRES limits such as `cpu+=2` made absolute.

    Slurm 26.05 sends them as signed amounts. An unset limit counts as 0, and no result is negative.
    """

    def resolve(name: str, requested: str) -> str:
        """Add the signed amounts in a TRES string to the current values of the limit `name`."""
        before: Any = limits.get(name, {})
        return _RELATIVE.sub(
            lambda match: f"{match[1]}={max(0, before.get(int(match[1]), 0) + int(match[2]))}", requested
        )

    if version < Version.V26_05:
        return request
    texts = {name: getattr(request, name) for name in _UNSET[type(request)] if "tres" in name}
    return replace(request, **{name: resolve(name, requested) for name, requested in texts.items() if requested})


def apply_record(limits: Limits, record: DbAssocMembers | DbQos) -> Limits:
    """Return an association's or QOS's limits after the changes in a request record.

    NO_VAL leaves a limit unchanged and INFINITE removes it. TRES limits are merged per TRES.
    """
    after: dict[str, Any] = dict(limits)
    for name, unset in _UNSET[type(record)].items():
        requested = getattr(record, name)
        if isinstance(requested, str):
            merged = after.get(name, {}) | tres.parse_amounts(requested)
            after[name] = {key: amount for key, amount in merged.items() if amount >= 0} or None
        elif requested not in (None, NO_VAL):
            after[name] = requested if requested != unset and 0 <= requested < INFINITE else None
    return {name: value for name, value in after.items() if value is not None}


def changed_names(record: DbAssocMembers | DbQos) -> set[str]:
    """Return the names of the limits that a record sets or removes."""
    return {name for name in _UNSET[type(record)] if getattr(record, name) not in (None, NO_VAL)}


def with_inherited(lineage: Iterable[Limits]) -> Limits:
    """Return an association's effective limits, given its own followed by those of its ancestors."""
    direct, *ancestors = lineage
    effective: dict[str, Any] = dict(direct)
    for name, value in (item for limits in ancestors for item in limits.items()):
        if not name.startswith(_NOT_INHERITED):
            effective[name] = value | effective.get(name, {}) if isinstance(value, dict) else effective.get(name, value)
    return effective


def to_wire_fields(limits: Limits, record_type: type) -> dict[str, Any]:
    """Return all limit fields of an association or QOS record, with Slurm's values for unset limits."""
    return _UNSET[record_type] | {
        name: tres.format_amounts(value) if isinstance(value, dict) else value for name, value in limits.items()
    }


def exceeds_ancestors(limits: Limits, ancestors: Iterable[Limits]) -> bool:
    """Return whether an association's limit grants more than the nearest ancestor that sets it.

    `ancestors` starts with the parent.
    """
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
