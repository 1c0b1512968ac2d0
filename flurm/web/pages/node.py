"""The node page, which shows one node's hardware, reported load, jobs and recent failures."""

from typing import Any

from flurm.bridge.authorization import is_hidden_from_caller, nodes_hidden_from_caller
from flurm.bridge.context import Context
from flurm.bridge.info.nodes import derived_node_flags
from flurm.client.history.report import describe_cause
from flurm.core.records.enums import NodeState
from flurm.core.records.gres import GPU, MILLIGPU, count_gpus, gres_totals
from flurm.core.records.node_health import NodeFailure
from flurm.core.records.nodes import Node
from flurm.web.pages.array_folding import ArrayFolder
from flurm.web.pages.nodes import NodeView
from flurm.web.pages.queue import PAGE_SIZE
from flurm.web.pages.request import PageError, PageRequest
from flurm.web.viewer import filter_visible_jobs, has_hidden_partitions
from protocol.constants import PrivateData
from protocol.messages import PingResponse


async def gather(page: PageRequest) -> None:
    """Fetch a node's load and free memory for its web page, if it is up. Raises PageError."""
    node = await page.compute(lambda: _find_node(page))
    response = await page.site.probes.load(node) if node.is_up else None
    page.gathered["ping"] = response if isinstance(response, PingResponse) else None


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the node page. Raises PageError."""
    context, node = page.context, _find_node(page)
    jobs = list(filter_visible_jobs(context, map(context.cluster.jobs.__getitem__, node.jobs)))
    folder = ArrayFolder(page)
    listed = folder.fold(folder.select(jobs))
    return {
        "node": node,
        "node_view": NodeView(node, derived_node_flags(context.cluster)),
        "ping": page.gathered["ping"],
        "gres": gres_totals(device for device in node.devices if device.name != MILLIGPU),
        "used_gres": _count_used_gres(node),
        "partitions": [
            partition.name for partition in page.viewer.partitions(context) if partition.node_mask >> node.index & 1
        ],
        "rows": [folder.row(job) for job in listed[:PAGE_SIZE]],
        "is_truncated": len(listed) > PAGE_SIZE,
        "total": len(jobs),
        "failures": [
            (failure, describe_cause(failure.cause, failure.exit_status))
            for failure in _visible_failures(context, node)
        ],
    }


def _count_used_gres(node: Node) -> dict[str, float]:
    """Return the allocated GRES by name and by type. A part of a GPU counts as a fraction of it."""
    used: dict[str, float] = {**gres_totals(node.used_gres), GPU: count_gpus(node.used_gres)}
    models = {device.index: device.type for device in node.devices if device.name == GPU}
    for model in {device.type for device in node.devices if device.name == GPU and device.type}:
        used[f"{GPU}:{model}"] = count_gpus(
            grant
            for grant in node.used_gres
            if (models.get(grant.index) if grant.name == MILLIGPU else grant.type) == model
        )
    return used


def _visible_failures(context: Context, node: Node) -> list[NodeFailure]:
    """Return the node's recent failures, newest first.

    A failure does not record its partition, so a user from whom any jobs are hidden sees only their own.
    """
    sees_all = not is_hidden_from_caller(context, PrivateData.JOBS) and not has_hidden_partitions(context)
    failures = reversed(context.cluster.node_failures.get(node.name, ()))
    return [failure for failure in failures if sees_all or failure.user_id == context.uid]


def _find_node(page: PageRequest) -> Node:
    """Return the node named in the URL. Raises PageError if it is unknown or hidden."""
    node = page.context.cluster.nodes.get(page.request.path_params["node"])
    if node is None or node.state is NodeState.FUTURE or nodes_hidden_from_caller(page.context) >> node.index & 1:
        raise PageError(404, "Node not found")
    return node
