"""Create, update and delete partitions."""

from flurm.core.commands import CreatePartition, DeletePartition, UpdatePartition
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Rejected, ScheduleSoon
from flurm.core.jobs.accounts import invalidate_plans
from flurm.core.jobs.implicit_time_limit import refresh_pending_jobs
from flurm.core.jobs.lifecycle import drop_deleted_partitions
from flurm.core.nodes.numbering import compute_partition_mask, index_dynamic_nodes, is_dynamic
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.policy.effective_limits import find_qos
from flurm.core.policy.tres import parse_weights
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.core.records.record import restore_tuples
from flurm.core.records.tables import put_job
from flurm.core.select.node_names import NodeListError, compress, expand, split

SIGNS = ("+", "-")
"""The prefixes of hostlist items that add nodes to a partition or remove them."""


def resolve_nodes(cluster: Cluster, text: str) -> int | None:
    """Return the mask of a hostlist or `ALL`, or None if it is invalid or names an unknown node."""
    if text.upper() == "ALL":
        return (1 << len(cluster.node_order)) - 1
    try:
        names = expand(text) if text and text != "(null)" else []
    except NodeListError:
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
    return _validate_and_store(cluster, command.partition, command.now_s)


def update(cluster: Cluster, command: UpdatePartition) -> Outcome:
    """Change a partition's state and fields."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    partition = cluster.partitions.get(command.name)
    if partition is None:
        return rejected(cluster, Refusal.INVALID_PARTITION_NAME)
    if command.state is not None:
        partition = partition.with_(state=command.state)
    if (changed := with_partition_changes(cluster, partition, command.changes)) is None:
        return rejected(cluster, Refusal.INVALID_NODE_NAME)
    return _validate_and_store(cluster, changed, command.now_s)


@versioned
def with_partition_changes(cluster: Cluster, partition: Partition, changes: dict[str, object]) -> Partition | None:
    """Return the partition with an update's fields applied, or None if an edit of its nodes is invalid."""
    changed = partition.with_(**restore_tuples(changes))
    if "default_time_min" in changes and (changed.default_time_min or 0) > changed.max_time_min:
        changed = changed.with_(default_time_min=partition.default_time_min)  # jobs without --time could never start
    if changed.nodes.startswith(SIGNS):
        return _apply_node_edits(cluster, changed.with_(nodes=partition.nodes), changed.nodes)
    return changed


def _apply_node_edits(cluster: Cluster, partition: Partition, change: str) -> Partition | None:
    """Apply an edit such as `+n[1-2],-n4` to a partition. Return None if an item is unsigned or invalid.

    A dynamic feature that would bring a removed node back is dropped, and its other nodes are listed by name.
    """
    dynamic_index = index_dynamic_nodes(cluster)._replace(by_partition={})
    listed = edit_node_mask(
        cluster, compute_partition_mask(cluster, partition.with_(dynamic_features=()), dynamic_index), change
    )
    before = compute_partition_mask(cluster, partition, dynamic_index)
    after = edit_node_mask(cluster, before, change)
    if listed is None or after is None:
        return None
    removed = cluster.nodes_in(before & ~after)
    removed_features = {feature for node in removed if is_dynamic(node) for feature in node.features}
    features = tuple(feature for feature in partition.dynamic_features if feature not in removed_features)
    by_features = compute_partition_mask(cluster, Partition("", dynamic_features=features), dynamic_index)
    return partition.with_(
        nodes=compress(cluster.names_in(listed | after & ~by_features)),
        dynamic_features=features,
        node_sets=() if removed else partition.node_sets,
    )


def edit_node_mask(cluster: Cluster, mask: int, change: str, *, inherit_sign: bool = False) -> int | None:
    """Apply an edit such as `+n[1-2],-n4` to a node mask. Return None if it is invalid.

    With `inherit_sign`, an unsigned item uses the sign of the previous one.
    """
    try:
        items = split(change)
    except NodeListError:
        return None
    sign = ""
    for item in items:
        sign, names = (item[0], item[1:]) if item.startswith(SIGNS) else (sign if inherit_sign else "", item)
        if not sign or not (item_mask := resolve_nodes(cluster, names)):
            return None
        mask = mask | item_mask if sign == "+" else mask & ~item_mask
    return mask


def delete(cluster: Cluster, command: DeletePartition) -> Outcome:
    """Delete a partition, unless a job runs in it or waits for it, or a reservation uses it."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    if command.name not in cluster.partitions:
        return rejected(cluster, Refusal.INVALID_PARTITION_NAME)
    jobs = map(cluster.jobs.__getitem__, (*cluster.pending, *cluster.active))
    referencing = [job for job in jobs if command.name in job.spec.partitions]
    if is_partition_needed(cluster, command.name, referencing):
        return rejected(cluster, Refusal.PARTITION_IN_USE)
    if any(reservation.partition == command.name for reservation in cluster.reservations.values()):
        return rejected(cluster, Refusal.PARTITION_IN_USE)
    cluster = cluster.with_(partitions=cluster.partitions.delete(command.name), partitions_changed_s=command.now_s)
    for job in referencing:
        cluster = put_job(cluster, drop_deleted_partitions(cluster, job))
    return Outcome(cluster)


@versioned
def is_partition_needed(cluster: Cluster, name: str, jobs: list[Job]) -> bool:
    """Return whether one of the jobs that list a partition is pending or runs in it.

    A completing job counts only if it may still return to the queue by itself.
    """
    return any(
        job.state is JobState.PENDING
        or (job.partition == name and (not job.state.is_finished or _may_requeue_itself(cluster, job)))
        for job in jobs
    )


def _may_requeue_itself(cluster: Cluster, job: Job) -> bool:
    """Return whether a completing job may be requeued by scrontab, or by its exit code after a timeout."""
    has_exit_rule = bool(cluster.settings.requeue_exit or cluster.settings.requeue_exit_hold)
    return job.is_recurring or (job.state is JobState.TIMEOUT and job.can_requeue and has_exit_rule)


@versioned
def check_partition(cluster: Cluster, existing: Partition, new: Partition) -> Rejected | None:
    """Reject a partition whose node list, QOS or billing weights have changed to an invalid value."""
    # An unchanged list may name deleted nodes.
    if new.nodes != existing.nodes and resolve_nodes(cluster, new.nodes) is None:
        return Rejected(Refusal.INVALID_NODE_NAME)
    if new.qos not in (None, existing.qos) and cluster.accounting.is_configured and find_qos(cluster, new.qos) is None:
        return Rejected(Refusal.INVALID_QOS)
    try:
        parse_weights(new.billing_weights or "" if new.billing_weights != existing.billing_weights else "")
    except ValueError:
        return Rejected(Refusal.INVALID_ARGUMENT)
    return None


def _validate_and_store(cluster: Cluster, partition: Partition, now_s: int) -> Outcome:
    """Validate and store a new or changed partition, keeping at most one default partition."""
    existing = cluster.partitions.get(partition.name, Partition(""))
    if refusal := check_partition(cluster, existing, partition):
        return Outcome(cluster, refusal)
    table = cluster.partitions
    if partition.is_default:
        for other in list(table.values()):
            if other.is_default and other.name != partition.name:
                table = table.set(other.name, other.with_(is_default=False))
    table = table.set(
        partition.name,
        partition.with_(node_mask=compute_partition_mask(cluster, partition, index_dynamic_nodes(cluster))),
    )
    cluster = cluster.with_(partitions=table, partitions_changed_s=now_s)
    if existing.name:
        cluster = apply_changed_limits(cluster, now_s)
    return Outcome(cluster, effects=(ScheduleSoon(),))


@versioned
def apply_changed_limits(cluster: Cluster, now_s: int) -> Cluster:
    """After a partition changes, invalidate unapplied scheduling plans and refresh time limits.

    The time limits are those of pending jobs without --time.
    """
    return refresh_pending_jobs(invalidate_plans(cluster), now_s)
