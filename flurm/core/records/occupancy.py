"""Updates to node records when jobs acquire and release cores, memory, GRES or whole nodes.

Oversubscribed cores are counted once. A node keeps its owner until its last user-exclusive job has left.
"""

from collections.abc import Iterable
from functools import reduce
from operator import or_

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.gres import sum_grants
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.core.records.nodes import Node
from flurm.core.records.resources import Resources
from flurm.core.records.tables import put_node


def occupy_nodes(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Mark the resources of a job's allocation as used on its nodes."""
    assert job.allocation is not None
    allocation = job.allocation.in_use
    for share in allocation.shares:
        node = cluster.node_at(share.node)
        changes: dict[str, object] = {}
        held = share.held
        if allocation.shared_in is not None:
            held = _exclusive_usage(node, share, share.cores & ~node.shared_cores)
            changes["shared_cores"] = node.shared_cores | share.cores
        if allocation.owner is not None:
            changes["owner"] = allocation.owner
        if share.gres:
            changes["used_gres"] = sum_grants(node.used_gres + share.gres)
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
    """Mark the nodes on which the job is still cleaning up as COMPLETING."""
    for node in cluster.nodes_in(job.completing):
        if job.id not in node.completing_jobs:
            changed = node.with_(
                completing_jobs=(*node.completing_jobs, job.id), flags=node.flags | NodeFlag.COMPLETING
            )
            cluster = put_node(cluster, changed)
    return cluster


def vacate_node(cluster: Cluster, job: Job, node: Node, now_s: int) -> Cluster:
    """Release a job's resources on one node."""
    if job.id not in node.jobs or job.allocation is None:
        return cluster
    allocation = job.allocation.on_node(node.index).in_use
    share = allocation.shares[0]
    completing = tuple(i for i in node.completing_jobs if i != job.id)
    changes: dict[str, object] = {}
    cores, held = int(share.cores), share.held
    has_partial_core = held.cpus < cores.bit_count() * node.cpus_per_core  # Threads were added while the job ran.
    others = (
        _other_allocations(cluster, job, node)
        if node.shared_cores or node.owner is not None or has_partial_core
        else []
    )
    if allocation.shared_in is not None:
        unshared_cores = cores & ~_combined_core_mask(other for other in others if other.shared_in is not None)
        held = _exclusive_usage(node, share, unshared_cores)
        changes["shared_cores"] = node.shared_cores & ~unshared_cores
    if others:
        cores &= ~_combined_core_mask(others)
    if allocation.owner is not None:
        changes["owner"] = next((other.owner for other in others if other.owner is not None), None)
    if share.gres:
        changes["used_gres"] = sum_grants(node.used_gres, share.gres)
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


def _exclusive_usage(node: Node, share: NodeShare, cores: int) -> Resources:
    """Return the resources that an oversubscribed job adds to a node's usage.

    Only the CPUs of `cores`, which no other job shares, count.
    """
    return Resources(cores.bit_count() * node.cpus_per_core, share.held.memory_mib, share.held.counts)


def _combined_core_mask(allocations: Iterable[Allocation]) -> int:
    """Return the union of the cores of allocations that are restricted to the same node."""
    return reduce(or_, (share.cores for allocation in allocations for share in allocation.shares), 0)


def _other_allocations(cluster: Cluster, job: Job, node: Node) -> list[Allocation]:
    """Return the in-use allocations of all other jobs on this node."""
    ids = [job_id for job_id in node.jobs if job_id != job.id]
    return [held.on_node(node.index).in_use for job_id in ids if (held := cluster.jobs[job_id].allocation) is not None]
