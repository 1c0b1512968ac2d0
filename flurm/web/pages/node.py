"""A page for each node: what it has, what it says of its load, and the jobs on it."""

from __future__ import annotations

from typing import Any

from flurm.bridge.rights import unlisted_nodes
from flurm.bridge.shown.nodes import marks_of
from flurm.core.records.enums import NodeState
from flurm.core.records.gres import totals
from flurm.core.records.nodes import Node
from flurm.web.pages.nodes import Card
from flurm.web.pages.queue import PAGE
from flurm.web.pages.rows import Row
from flurm.web.pages.visit import Trouble, Visit
from flurm.web.viewer import listed
from protocol.messages import PingResponse

__all__ = ["gather", "view"]


async def gather(visit: Visit) -> None:
    """The node's own word of its load. Raises Trouble."""
    node = await visit.work(lambda: _named(visit))
    answer = await visit.site.probes.load(node) if node.is_up else None
    visit.gathered["measured"] = answer if isinstance(answer, PingResponse) else None


def view(visit: Visit) -> dict[str, Any]:
    """Raises Trouble."""
    context, node = visit.context, _named(visit)
    jobs = list(listed(context, map(context.cluster.jobs.__getitem__, node.jobs)))
    return {
        "node": node,
        "card": Card(node, marks_of(context.cluster)),
        "measured": visit.gathered["measured"],
        "gres": totals(node.devices),
        "used_gres": totals(node.used_gres),
        "partitions": [each.name for each in visit.viewer.partitions(context) if each.node_mask >> node.index & 1],
        "rows": [Row(job, context) for job in jobs[:PAGE]],
        "total": len(jobs),
    }


def _named(visit: Visit) -> Node:
    node = visit.context.cluster.nodes.get(visit.request.path_params["node"])
    if node is None or node.state is NodeState.FUTURE or unlisted_nodes(visit.context) >> node.index & 1:
        raise Trouble(404, "Node not found")
    return node
