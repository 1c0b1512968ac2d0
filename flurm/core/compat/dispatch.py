"""Selection of a rule's implementation by the cluster's machine version.

A function marked `@versioned` contains the newest behavior. If the cluster in its first argument runs an older version,
the call goes to the implementation that `flurm.core.compat.old_rules` lists for that version. The choice depends only
on that argument, so threads can work on states of different versions at the same time.

A hot code load replaces a decorated function with a new object. Rules are therefore identified by name, and lookups are
not cached. For the same reason, call a versioned rule by its name instead of storing it in another module's table.
"""

from collections.abc import Callable
from functools import wraps
from importlib import import_module
from typing import Any, Concatenate

from flurm.core.records.cluster import Cluster
from flurm.core.versions import NEWEST_VERSION

type VersionedRule[**Params, Result] = Callable[Concatenate[Cluster, Params], Result]
RuleName = tuple[str, str]
"""The module and the name of a current rule."""
_TABLES_MODULE = "flurm.core.compat.old_rules"
"""Resolved at call time, because it imports the current rules, which import this module."""


def versioned[**Params, Result](rule: VersionedRule[Params, Result]) -> VersionedRule[Params, Result]:
    """Make a module-level rule run its old implementation under an older state machine version."""

    @wraps(rule)
    def dispatch(cluster: Cluster, /, *args: Params.args, **kwargs: Params.kwargs) -> Result:
        """Call the implementation that the rule has in the cluster's active state machine version."""
        if cluster.machine_version >= NEWEST_VERSION:
            return rule(cluster, *args, **kwargs)
        return as_of(cluster.machine_version, rule)(cluster, *args, **kwargs)

    return dispatch


def as_of[**Params, Result](version: int, rule: VersionedRule[Params, Result]) -> VersionedRule[Params, Result]:
    """Return the implementation that a rule has in a machine version.

    An old implementation uses this to wrap its successor, which stays the same when later versions change the rule.
    """
    tables: dict[int, dict[RuleName, VersionedRule[Params, Result]]] = import_module(_TABLES_MODULE).OLD_RULES
    name = _name_of(rule)
    for number in range(version, NEWEST_VERSION):
        if name in tables.get(number, ()):
            return tables[number][name]
    return getattr(rule, "__wrapped__", rule)


def replace[**Params, Result](
    rule: VersionedRule[Params, Result], old: VersionedRule[Params, Result]
) -> tuple[RuleName, Callable[..., Any]]:
    """Return the (rule name, `old`) entry that replaces `rule` in an older state machine version.

    `old` must have the same signature.
    """
    return _name_of(rule), old


def rule_table(*rows: tuple[RuleName, Callable[..., Any]]) -> dict[RuleName, Callable[..., Any]]:
    """Build the table of an old state machine version's rule implementations, by rule name."""
    return dict(rows)


def _name_of(rule: Callable[..., object]) -> RuleName:
    """Return the (module, function name) that identifies a rule across hot code loads."""
    return rule.__module__, rule.__name__
