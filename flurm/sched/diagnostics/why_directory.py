"""The explanation of a job's wait for the nodes that have its working directory."""

from flurm.core.jobs.work_directories import holders_mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.core.records.state_cache import StateCache
from flurm.core.select import packing
from flurm.core.select.gres_request import InvalidGresError
from flurm.core.select.node_names import NodeListError, compress
from flurm.core.select.placement import FreeResources, demand_of, eligible_for, resource_request_of
from flurm.core.users.index import nodes_without_account
from flurm.sched.job_shapes import NO_DIRECTORY_TEXT
from flurm.sched.results import PendingReason

_FREE_RESOURCES = StateCache[None, FreeResources]("nodes active partitions settings")


def explain_directory(
    cluster: Cluster, job: Job, partition: Partition | None, pending: PendingReason, text: str
) -> str:
    """Return the explanation `text` of a job's wait for nodes, completed or replaced if its directory is a cause."""
    if (found := job.spec.directory_nodes) is None or partition is None:
        return text
    holders = holders_mask(cluster, found)
    place = f"is only on {compress(cluster.names_in(holders))}" if holders else "has been found on no node"
    problem = f"its working directory {job.script.work_dir} {place}"
    if (pending.text or "").startswith(NO_DIRECTORY_TEXT):
        away = [node.name for node in cluster.nodes_in(partition.node_mask & ~holders) if not node.is_up]
        later = f" ({compress(away)} will be checked when back in service)" if away else ""
        return f"cannot start: {problem}{later}; with `flurm submit --sync`, it could use any node"
    if others := _free_nodes_without_directory(cluster, job, partition, holders):
        return f"{text}; {problem}, so it cannot use {compress(others)}, which `flurm submit --sync` would use now"
    return text


def _free_nodes_without_directory(cluster: Cluster, job: Job, partition: Partition, holders: int) -> list[str]:
    """Return the nodes without a job's directory on which it would fit now, alone or together with the others."""
    if not partition.node_mask & ~holders:
        return []
    if None not in (cache := _FREE_RESOURCES.for_state(cluster)):
        cache[None] = FreeResources.from_cluster(cluster)
    free = cache[None].copy()
    try:
        demand = demand_of(cluster, resource_request_of(job.spec), partition)
    except KeyError, NodeListError, InvalidGresError:
        return []
    eligible = eligible_for(free.layout, demand, partition) & ~nodes_without_account(cluster, job.spec.user_id)
    allocation = packing.select_nodes(demand, free, eligible & ~holders) or packing.select_nodes(demand, free, eligible)
    return cluster.names_in(allocation.node_mask & ~holders) if allocation else []
