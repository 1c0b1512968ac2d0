"""A summary of the accounts, users and QOS, with which the periodic priority update avoids needless work."""

from collections.abc import Iterator
from typing import NamedTuple
from zlib import crc32

from flurm.core.policy.assoc_qos_limits import ASSOCIATION_LIMITS, QOS_LIMITS, Measure
from flurm.core.records.cluster import Cluster
from flurm.core.records.registry import Limits
from flurm.core.records.state_cache import StateCache

_ACCRUAL_LIMITS, _USAGE_LIMITS = (
    frozenset(limit.name for limit in (*ASSOCIATION_LIMITS, *QOS_LIMITS) if limit.measure is measure)
    for measure in (Measure.ACCRUING, Measure.MINUTES_SPENT)
)
_INPUT_NAMES = _ACCRUAL_LIMITS | _USAGE_LIMITS | {"priority", "shares_raw", "usage_factor"}


class RegistryInputs(NamedTuple):
    """The parts of the registry that the periodic priority update depends on."""

    checksum: int
    """Changes with any of them, and is the same on all controllers."""
    has_accrual_limits: bool
    has_usage_limits: bool
    """Whether GrpTRESMins or GrpWall is set anywhere."""


_CACHE = StateCache[None, RegistryInputs]("registry scheduling")


def registry_inputs_of(cluster: Cluster) -> RegistryInputs:
    """Return the summary of the cluster's registry. It is cached until the registry changes."""
    cache, registry = _CACHE.for_state(cluster), cluster.registry
    if None not in cache:
        names = {name for row in registry.associations.values() if not row.deleted for name in row.limits}
        names |= {name for row in registry.qos.values() if not row.deleted for name in row.limits}
        checksum = sum(crc32(text.encode(errors="replace")) for text in _describe_inputs(cluster))
        cache[None] = RegistryInputs(checksum, bool(names & _ACCRUAL_LIMITS), bool(names & _USAGE_LIMITS))
    return cache[None]


def _describe_inputs(cluster: Cluster) -> Iterator[str]:
    """Yield the relevant values of each registry row as text, in any order."""
    registry, flags = cluster.registry, cluster.scheduling.priorities.flags
    is_fair_tree = "no_fair_tree" not in flags and "depth_oblivious" not in flags
    rows = [row for row in registry.associations.values() if not row.deleted]
    parents = {row.account if row.user else row.parent for row in rows}
    for row in rows:
        # Fair Tree ranks only users, and the shares of an empty account scale those of all its siblings equally.
        if row.account in parents or "priority" in row.limits or not is_fair_tree:
            yield f"{row.key} {row.id} {row.parent} {_describe_limits(row.limits)}"
    yield from (f"{e.name} {e.flags} {_describe_limits(e.limits)}" for e in registry.qos.values() if not e.deleted)
    yield from (f"{user.name} {user.uid}" for user in registry.users.values() if not user.deleted)
    yield from registry.tres


def _describe_limits(limits: Limits) -> str:
    """Format the relevant settings of an association or QOS, independently of their order."""
    if _INPUT_NAMES.isdisjoint(limits):
        return ""
    values = ((name, limits[name]) for name in sorted(_INPUT_NAMES.intersection(limits)))
    return str([(name, sorted(value.items()) if isinstance(value, dict) else value) for name, value in values])
