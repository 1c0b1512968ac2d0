"""Detects backup controllers that fail or resume, for the corresponding strigger events."""

from typing import Any

from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.triggers import TriggerKind

DOWN_AFTER_S = 5.0
"""A controller that is silent for this long counts as down. Each one sends a frame every second."""
_BACKUP_TRIGGERS = TriggerKind.BU_CTLD_FAIL | TriggerKind.BU_CTLD_RES_OP


def unreachable_backups(cluster: Cluster, config: Config, peers: Any) -> frozenset[str] | None:
    """Return the names of the unreachable controllers, excluding this one and the configured primary.

    Return None if there are no peers or no trigger watches the backups.
    """
    if peers is None or not any(trigger.kind & _BACKUP_TRIGGERS for trigger in cluster.triggers.values()):
        return None
    return frozenset(
        name
        for name, status in peers.status().items()
        if name != config.primary_name and (status.heard_s_ago is None or status.heard_s_ago > DOWN_AFTER_S)
    )


def triggers_for_change(before: frozenset[str] | None, after: frozenset[str] | None) -> TriggerKind:
    """Return the triggers that fire when the set of unreachable backups changes, or none if either is unknown."""
    kinds = TriggerKind(0)
    if before is not None and after is not None:
        kinds |= TriggerKind.BU_CTLD_FAIL if after - before else kinds
        kinds |= TriggerKind.BU_CTLD_RES_OP if before - after else kinds
    return kinds
