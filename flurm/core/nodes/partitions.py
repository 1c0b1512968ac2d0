"""The rules of partitions: who may change them, and what their node lists mean."""

from flurm.core.commands import CreatePartition, DeletePartition, UpdatePartition
from flurm.core.effects import Rejected, ScheduleSoon
from flurm.core.jobs.lifecycle import without_lost_partitions
from flurm.core.jobs.open_times import retimed
from flurm.core.nodes.numbering import is_dynamic, members, unlisted_in
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.places.names import BadNodeList, compress, expand, split
from flurm.core.policy.terms import qos_named
from flurm.core.policy.tres import weights_in
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.nodes import Partition
from flurm.core.records.record import as_fields
from flurm.core.records.tables import put

SIGNS = ("+", "-")
"""Before the parts of a list that adds nodes to a partition, and takes others out."""


def resolve_nodes(cluster: Cluster, text: str) -> int | None:
    """The mask of a node list (`ALL` for every node); None where it is none, or a name is unknown."""
    if text.upper() == "ALL":
        return (1 << len(cluster.node_order)) - 1
    try:
        names = expand(text) if text and text != "(null)" else []
    except BadNodeList:
        return None
    if any(name not in cluster.nodes for name in names):
        return None
    return cluster.mask_of(names)


def create(cluster: Cluster, command: CreatePartition) -> Outcome:
    """Add a partition."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    if not command.partition.name or command.partition.name in cluster.partitions:
        return rejected(cluster, Refusal.INVALID_PARTITION_NAME)
    return _stored(cluster, command.partition, command.now_s)


def update(cluster: Cluster, command: UpdatePartition) -> Outcome:
    """Change a partition's state and fields."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    partition = cluster.partitions.get(command.name)
    if partition is None:
        return rejected(cluster, Refusal.INVALID_PARTITION_NAME)
    if command.state is not None:
        partition = partition.with_(state=command.state)
    changed = partition.with_(**as_fields(command.changes))
    is_too_long = "default_time_min" in command.changes and (changed.default_time_min or 0) > changed.max_time_min
    if is_too_long and cluster.machine_version >= 2:  # no job could start that names no time
        changed = changed.with_(default_time_min=partition.default_time_min)
    if changed.nodes.startswith(SIGNS) and cluster.machine_version >= 2:
        if (edited := _added_and_removed(cluster, changed.with_(nodes=partition.nodes), changed.nodes)) is None:
            return rejected(cluster, Refusal.INVALID_NODE_NAME)
        changed = edited
    return _stored(cluster, changed, command.now_s)


def _added_and_removed(cluster: Cluster, partition: Partition, change: str) -> Partition | None:
    """A partition after `+n[1-2],-n4`; None unless each part has its sign, and names nodes.

    A feature that would bring back a node that is taken out counts no more; others who came by it stay by name.
    """
    unlisted = unlisted_in(cluster)._replace(by_partition={})
    listed = edited_nodes(cluster, members(cluster, partition.with_(dynamic_features=()), unlisted), change)
    before = members(cluster, partition, unlisted)
    wanted = edited_nodes(cluster, before, change)
    if listed is None or wanted is None:
        return None
    gone = cluster.nodes_in(before & ~wanted)
    theirs = {feature for node in gone if is_dynamic(node) for feature in node.features}
    features = tuple(each for each in partition.dynamic_features if each not in theirs)
    by_features = members(cluster, Partition("", dynamic_features=features), unlisted)
    return partition.with_(
        nodes=compress(cluster.names_in(listed | wanted & ~by_features)),
        dynamic_features=features,
        node_sets=() if gone else partition.node_sets,
    )


def edited_nodes(cluster: Cluster, mask: int, change: str, *, signs_last: bool = False) -> int | None:
    """These nodes after such a change; where `signs_last`, a part without one has that of the part before."""
    try:
        parts = split(change)
    except BadNodeList:
        return None
    sign = ""
    for part in parts:
        sign, names = (part[0], part[1:]) if part.startswith(SIGNS) else (sign if signs_last else "", part)
        if not sign or not (named := resolve_nodes(cluster, names)):
            return None
        mask = mask | named if sign == "+" else mask & ~named
    return mask


def delete(cluster: Cluster, command: DeletePartition) -> Outcome:
    """Remove a partition that no job runs in or waits for, and no reservation is in."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    if command.name not in cluster.partitions:
        return rejected(cluster, Refusal.INVALID_PARTITION_NAME)
    jobs = map(cluster.jobs.__getitem__, (*cluster.pending, *cluster.active))
    listing = [job for job in jobs if command.name in job.spec.partitions]
    is_needed = any(job.state is JobState.PENDING or job.partition == command.name for job in listing)
    if is_needed or (listing and cluster.machine_version < 2):
        return rejected(cluster, Refusal.PARTITION_IN_USE)
    if any(each.partition == command.name for each in cluster.reservations.values()):
        return rejected(cluster, Refusal.PARTITION_IN_USE)
    cluster = cluster.with_(partitions=cluster.partitions.delete(command.name), partitions_changed_s=command.now_s)
    for job in listing:
        cluster = put(cluster, without_lost_partitions(cluster, job))
    return Outcome(cluster)


def _check_terms(cluster: Cluster, known: Partition, new: Partition) -> Rejected | None:
    if new.qos not in (None, known.qos) and cluster.accounting.is_named and qos_named(cluster, new.qos) is None:
        return Rejected(Refusal.INVALID_QOS)
    try:
        weights_in(new.billing_weights or "" if new.billing_weights != known.billing_weights else "")
    except ValueError:
        return Rejected(Refusal.INVALID_ARGUMENT)
    return None


def _stored(cluster: Cluster, partition: Partition, now_s: int) -> Outcome:
    known = cluster.partitions.get(partition.name, Partition(""))
    is_as_before = partition.nodes == known.nodes and cluster.machine_version >= 2  # some may have been deleted since
    if not is_as_before and resolve_nodes(cluster, partition.nodes) is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME)
    if cluster.machine_version >= 2 and (refusal := _check_terms(cluster, known, partition)):
        return Outcome(cluster, refusal)
    table = cluster.partitions
    if partition.is_default:
        for other in list(table.values()):
            if other.is_default and other.name != partition.name:
                table = table.set(other.name, other.with_(is_default=False))
    table = table.set(partition.name, partition.with_(node_mask=members(cluster, partition, unlisted_in(cluster))))
    cluster = cluster.with_(partitions=table, partitions_changed_s=now_s)
    if known.name and cluster.machine_version >= 2:
        cluster = retimed(cluster.with_(terms_version=cluster.terms_version + 1), now_s)
    return Outcome(cluster, effects=(ScheduleSoon(),))
