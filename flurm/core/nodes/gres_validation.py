"""Validate the GRES that a node daemon detects against the node's configuration.

Jobs refer to devices by index, so a changed device list is not accepted while a job uses one. Two jobs could otherwise
get the same device.
"""

from collections import Counter

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.gres import MILLIGPU, NO_INDEX, Devices, gres_totals, parse_node_gres, usable_devices
from flurm.core.records.nodes import Node

_IN_USE = "changed and jobs are using them"


def validate(node: Node, detected: Devices) -> str | None:
    """Return the reason why the detected GRES make a registration invalid, or None."""
    if reason := _describe_shortfall(
        gres_totals(parse_node_gres(node.gres)), gres_totals(usable_devices(node.gres, detected)), "configured"
    ):
        return reason
    for name in (
        sorted({device.name for device in node.used_gres if device.index != NO_INDEX}) if node.reported_gres else ()
    ):
        before, after = (
            [(e.index, e.type) for e in devices or () if e.name == name] for devices in (node.reported_gres, detected)
        )
        if before != after and len(before) == len(after):
            return f"gres/{name} types {_IN_USE}"
        if before != after:
            return f"gres/{name} count {_IN_USE} ({len(before)} != {len(after)})"
    return None


def is_conflict_resolved(node: Node) -> bool:
    """Return whether the node's changed GRES devices were refused because of jobs that have ended."""
    if not node.reason or _IN_USE not in node.reason:
        return False
    return not any(node.reason.startswith(f"gres/{device.name} ") for device in node.used_gres)


@versioned
def needs_gres_report(cluster: Cluster, node: Node) -> bool:
    """Return whether the node must register again before jobs can use its devices.

    That is the case if it last registered with slurmctld, before the state machine stored devices, or while jobs used
    its former devices.
    """
    if node.flags & NodeFlag.INVALID_REG:
        return is_conflict_resolved(node)
    return bool(node.gres and node.facts and node.reported_gres is None)


def lost_devices_reason(node: Node, detected: Devices) -> str | None:
    """Return a drain reason if a node without configured GRES reports fewer devices than before.

    Count-only GRES are ignored, because their amounts come from configuration files.
    """
    indexed = (e for e in node.devices if e.index != NO_INDEX and e.name != MILLIGPU) if node.reported_gres else ()
    return None if node.gres else _describe_shortfall(gres_totals(indexed), gres_totals(detected), "before")


def count_unconfined_nodes(cluster: Cluster | None) -> dict[str, int]:
    """Count the flurmd nodes without cgroup enforcement, under the keys "memory" and "devices"."""
    counts = Counter[str]()
    for node in cluster.nodes.values() if cluster else ():
        if node.facts and node.facts.is_flurm:
            counts["memory"] += "memory" not in node.facts.confines
            counts["devices"] += "devices" not in node.facts.confines and any(
                e.index >= 0 for e in node.reported_gres or ()
            )
    return dict(+counts)


def _describe_shortfall(expected: Counter[str], reported: Counter[str], baseline: str) -> str | None:
    """Return a drain reason for the first GRES with a lower count than expected, or None.

    `baseline` is the text's word for the expected count: "configured" or "before".
    """
    name = next(iter(expected - reported), None)
    return name and f"gres/{name} count reported lower than {baseline} ({reported[name]} < {expected[name]})"
