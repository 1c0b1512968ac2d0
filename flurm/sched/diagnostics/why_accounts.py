"""The explanation of a job's wait for nodes on which its owner has an account."""

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.core.select.node_names import compress
from flurm.core.users.index import index_of, nodes_without_account


def describe_missing_accounts(cluster: Cluster, job: Job, partition: Partition | None) -> str | None:
    """Describe the nodes of a partition that get no jobs of a job's owner, or return None if there are none."""
    mask = nodes_without_account(cluster, job.spec.user_id) & (partition.node_mask if partition else -1)
    if not mask or (index := index_of(cluster)) is None:
        return None
    name, nodes = index.user_names[job.spec.user_id], {node.name for node in cluster.nodes_in(mask)}
    parts = []
    if lacking := sorted(node for node in nodes if node in index.directory.hosts):
        parts.append(f"{name} has no account on {compress(lacking)} (root can run `flurm users add {name}`)")
    if silent := sorted(nodes.difference(lacking)):
        parts.append(f"{name} has several uids, which the daemon on {compress(silent)} cannot translate (upgrade it)")
    return ", and ".join(parts)
