"""What a node's daemon has found of generic resources, held against what the node should have.

Jobs know their cards by number, so no other list is taken while a job has one: two jobs could meet on a card.
"""

from collections import Counter

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.gres import COUNTED, Devices, declared, in_service, totals
from flurm.core.records.nodes import Node

_IN_USE = "changed and jobs are using them"


def fault(node: Node, found: Devices) -> str | None:
    """Why the node takes no job for as long as its daemon says this."""
    if reason := _lack(totals(declared(node.gres)), totals(in_service(node.gres, found)), "configured"):
        return reason
    for name in sorted({each.name for each in node.used_gres if each.index != COUNTED}) if node.found else ():
        before, now = ([(e.index, e.type) for e in some or () if e.name == name] for some in (node.found, found))
        if before != now and len(before) == len(now):
            return f"gres/{name} types {_IN_USE}"
        if before != now:
            return f"gres/{name} count {_IN_USE} ({len(before)} != {len(now)})"
    return None


def fault_has_passed(node: Node) -> bool:
    """Whether what its daemon has found was refused for jobs that are gone by now."""
    if not node.reason or _IN_USE not in node.reason:
        return False
    return not any(node.reason.startswith(f"gres/{each.name} ") for each in node.used_gres)


def is_untold(cluster: Cluster, node: Node) -> bool:
    """Whether it has registered with a slurmctld, before the state machine could keep its devices, or while jobs had
    the former ones; until it does so again no job gets one."""
    if cluster.machine_version < 2:
        return False
    if node.flags & NodeFlag.INVALID_REG:
        return fault_has_passed(node)
    return bool(node.gres and node.facts and node.found is None)


def loss(node: Node, found: Devices) -> str | None:
    """Why a node that declares nothing is drained, until an administrator has seen it. Only cards get lost: an amount
    is what the files say."""
    cards = (each for each in node.devices if each.index != COUNTED) if node.found else ()
    return None if node.gres else _lack(totals(cards), totals(found), "before")


def unconfined(cluster: Cluster | None) -> dict[str, int]:
    """On how many of FLURM's own nodes no control group holds jobs to their "memory", and to their "devices"."""
    found = Counter[str]()
    for node in cluster.nodes.values() if cluster else ():
        if node.facts and node.facts.is_flurm:
            found["memory"] += "memory" not in node.facts.confines
            found["devices"] += "devices" not in node.facts.confines and any(e.index >= 0 for e in node.found or ())
    return dict(+found)


def _lack(wanted: Counter[str], there: Counter[str], than: str) -> str | None:
    name = next(iter(wanted - there), None)
    return name and f"gres/{name} count reported lower than {than} ({there[name]} < {wanted[name]})"
