"""The first page: how full the cluster is, and its jobs."""

from __future__ import annotations

from typing import Any

from flurm.web.pages import queue
from flurm.web.pages.nodes import Load
from flurm.web.pages.rows import Row
from flurm.web.pages.visit import Visit

__all__ = ["view"]


def view(visit: Visit) -> dict[str, Any]:
    """Raises Trouble for a state or an order that there is not."""
    context = visit.context
    chosen = queue.choose(visit.site.kinds.seen(context), visit)
    return {
        "load": Load(visit.viewer.nodes(context)),
        "chosen": chosen,
        "rows": [Row(job, context) for job in chosen.jobs],
        "per_page": queue.PAGE,
        "partitions": [each.name for each in visit.viewer.partitions(context)],
    }
