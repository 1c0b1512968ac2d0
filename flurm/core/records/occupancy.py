"""What jobs hold of nodes: cores, memory, devices, and for as long as some last the node itself.

Jobs that have cores in common count them once; a node with an owner has one until the last job has gone that wants it.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from operator import or_

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.gres import merged
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.core.records.nodes import Node
from flurm.core.records.resources import Resources
from flurm.core.records.tables import put_node

__all__ = ["mark_completing", "occupy", "vacate"]


def occupy(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Give the job the cores and memory of its allocation."""
    assert job.allocation is not None
    allocation = job.allocation.in_use
    for share in allocation.shares:
        node = cluster.node_at(share.node)
        changes: dict[str, object] = {}
        held = share.held
        if allocation.shared_in is not None:
            held = _counted(node, share, share.cores & ~node.shared_cores)
            changes["shared_cores"] = node.shared_cores | share.cores
        if allocation.owner is not None:
            changes["owner"] = allocation.owner
        if share.gres:
            changes["used_gres"] = merged(node.used_gres + share.gres)
        cluster = put_node(
            cluster,
            node.with_(
                used_cores=node.used_cores | share.cores,
                used=node.used + held,
                jobs=(*node.jobs, job.id),
                exclusive_job=job.id if allocation.whole_nodes else node.exclusive_job,
                last_busy_s=now_s,
                **changes,
            ),
        )
    return cluster


def mark_completing(cluster: Cluster, job: Job) -> Cluster:
    """Show on the job's nodes that it is ending there."""
    for node in cluster.nodes_in(job.completing):
        if job.id not in node.completing_jobs:
            changed = node.with_(
                completing_jobs=(*node.completing_jobs, job.id), flags=node.flags | NodeFlag.COMPLETING
            )
            cluster = put_node(cluster, changed)
    return cluster


def vacate(cluster: Cluster, job: Job, node: Node, now_s: int) -> Cluster:
    """Take back what the job holds of one node."""
    if job.id not in node.jobs or job.allocation is None:
        return cluster
    allocation = job.allocation.on(node.index).in_use
    share = allocation.shares[0]
    completing = tuple(i for i in node.completing_jobs if i != job.id)
    changes: dict[str, object] = {}
    cores, held = int(share.cores), share.held
    has_part_of_a_core = held.cpus < cores.bit_count() * node.cpus_per_core  # the node was given threads under it
    others = _others(cluster, job, node) if node.shared_cores or node.owner is not None or has_part_of_a_core else []
    if allocation.shared_in is not None:
        alone = cores & ~_cores_of(other for other in others if other.shared_in is not None)
        held = _counted(node, share, alone)
        changes["shared_cores"] = node.shared_cores & ~alone
    if others:
        cores &= ~_cores_of(others)
    if allocation.owner is not None:
        changes["owner"] = next((other.owner for other in others if other.owner is not None), None)
    if share.gres:
        changes["used_gres"] = merged(node.used_gres, share.gres)
    return put_node(
        cluster,
        node.with_(
            used_cores=node.used_cores & ~cores,
            used=node.used - held,
            jobs=tuple(i for i in node.jobs if i != job.id),
            completing_jobs=completing,
            flags=node.flags if completing else node.flags & ~NodeFlag.COMPLETING,
            exclusive_job=0 if node.exclusive_job == job.id else node.exclusive_job,
            last_busy_s=now_s,
            **changes,
        ),
    )


def _counted(node: Node, share: NodeShare, cores: int) -> Resources:
    """What a share adds to a node of which it has only these cores for itself."""
    return Resources(cores.bit_count() * node.cpus_per_core, share.held.memory_mib, share.held.counts)


def _cores_of(on_a_node: Iterable[Allocation]) -> int:
    return reduce(or_, (share.cores for each in on_a_node for share in each.shares), 0)


def _others(cluster: Cluster, job: Job, node: Node) -> list[Allocation]:
    """What the node's other jobs hold of it."""
    ids = [job_id for job_id in node.jobs if job_id != job.id]
    return [held.on(node.index).in_use for job_id in ids if (held := cluster.jobs[job_id].allocation) is not None]
