"""Partitions: how full each is, how many jobs wait in it, and what it allows."""

from __future__ import annotations

from collections import Counter
from typing import Any

from flurm.core.jobs.arrays import how_many
from flurm.core.records.enums import JobState
from flurm.core.records.record import UNLIMITED
from flurm.web.pages.nodes import Load
from flurm.web.pages.visit import Visit

__all__ = ["view"]


def view(visit: Visit) -> dict[str, Any]:
    """Nodes and jobs count as far as the visitor sees them."""
    context = visit.context
    nodes, jobs = visit.viewer.nodes(context), Counter[tuple[str, JobState]]()
    for first, alike in visit.site.kinds.seen(context):
        count = sum(map(how_many, alike))
        jobs.update({(name, first.state): count for name in first.possible_partitions})
    return {
        "unlimited": UNLIMITED,
        "partitions": [
            (
                each,
                Load(node for node in nodes if each.node_mask >> node.index & 1),
                jobs[each.name, JobState.RUNNING],
                jobs[each.name, JobState.PENDING],
            )
            for each in visit.viewer.partitions(context)
        ],
    }
