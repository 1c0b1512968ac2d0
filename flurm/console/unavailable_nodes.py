"""The summary of drained and down nodes in `flurm status`. Its size does not depend on the size of the cluster."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, NamedTuple

import msgspec

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeState
from flurm.core.records.nodes import OUT_OF_SERVICE
from flurm.core.select.node_names import compress
from flurm.util.terminal_text import inflect, sanitize_text
from protocol.job_copies import JobGroup, SingleCopies

MAX_GROUPS, MAX_NAMES, MAX_REASON_CHARS = 10, 16, 300


class NodeCondition(NamedTuple):
    """The node fields that the summary uses."""

    name: str
    is_drained: bool
    is_down: bool
    reason: str | None
    reason_s: int


def conditions_in(cluster: Cluster) -> Iterator[NodeCondition]:
    """Yield the condition of each node, except FUTURE nodes."""
    for node in map(cluster.nodes.__getitem__, cluster.node_order):
        if node.state is not NodeState.FUTURE:
            is_drained = bool(node.flags & OUT_OF_SERVICE)
            yield NodeCondition(node.name, is_drained, node.is_unexpectedly_down, node.reason, node.reason_s)


def summarize(conditions: Iterable[NodeCondition]) -> dict[str, Any]:
    """Group the drained and down nodes by reason, with the newest reason first, as a JSON object.

    `omitted` counts the nodes of the groups that are left out.
    """
    groups: dict[tuple[str, str], list[NodeCondition]] = defaultdict(list)
    for node in conditions:
        if node.is_drained:
            groups["drained", node.reason or "no reason was given"].append(node)
        elif node.is_down:
            groups["down", node.reason or "not responding"].append(node)
    ranked = sorted(groups.items(), key=lambda group: -max(node.reason_s for node in group[1]))
    return {
        "drained": sum(len(nodes) for (state, _), nodes in ranked if state == "drained"),
        "groups": [
            {
                "state": state,
                "count": len(nodes),
                "nodes": [node.name for node in nodes[:MAX_NAMES]],
                "reason": reason if len(reason) <= MAX_REASON_CHARS else f"{reason[:MAX_REASON_CHARS]}...",
            }
            for (state, reason), nodes in ranked[:MAX_GROUPS]
        ],
        "omitted": sum(len(nodes) for _, nodes in ranked[MAX_GROUPS:]),
    }


def format_counts(status: dict[str, Any]) -> str:
    """Format the node counts of a status report. A drained node also counts as up or down."""
    drained = status.get("unavailable_nodes", {}).get("drained")
    return "{up} up, {down} down, {total} total".format(**status["nodes"]) + (f"; {drained} drained" if drained else "")


def list_unavailable(status: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (label, text) for drained or down nodes, full or damaged disks and single copies, and then advice."""
    summary = status.get("unavailable_nodes", {})
    for group in summary.get("groups", ()):
        names = _format_names(group["nodes"], group["count"])
        yield group["state"], sanitize_text(f"{inflect('node', group['count'])} {names}: {group['reason']}")
    if omitted := summary.get("omitted"):
        yield "note", f"other drained or down nodes: {omitted}; `flurm nodes list` shows their reasons"
    if full := status.get("full_disks"):
        names = _format_names(full[:MAX_NAMES], len(full))
        yield "disk full", sanitize_text(f"jobs find no room on {names}; `flurm clean` lists what you can delete")
    for name, text in islice(status.get("damaged_disks", {}).items(), MAX_NAMES):
        yield "damage", sanitize_text(f"{name}: {text}" if name.startswith("controller ") else f"node {name}: {text}")
    for name, text in islice((status.get("leftovers") or {}).items(), MAX_NAMES):
        yield "memory", sanitize_text(f"node {name}: ended jobs have left files that only their owners delete: {text}")
    if single := status.get("single_copies"):
        yield "copies", sanitize_text(_format_single_copies(msgspec.convert(single, SingleCopies)))
    if summary.get("drained"):
        yield "note", "after the repair, an administrator runs `flurm resume NODE`"


def _format_single_copies(single: SingleCopies) -> str:
    jobs = "1 job has" if single.jobs == 1 else f"{single.jobs:,} jobs have"
    text = f"{jobs} files on only one machine ({'; '.join(single.reasons)})"
    if not (groups := single.groups or [JobGroup(job_id, str(job_id)) for job_id in single.job_ids]):
        return text
    names = ", ".join(f"{group.label} {group.name}".rstrip() for group in groups)
    return f"{text}: {names}{' and more' if sum(group.count for group in groups) < single.jobs else ''}"


def _format_names(names: list[str], count: int) -> str:
    return compress(names) + (f" and {count - len(names)} more" if count > len(names) else "")
