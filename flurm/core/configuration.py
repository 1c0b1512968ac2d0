"""Apply a configuration: add, change and remove nodes and partitions.

Administrators' run-time changes and dynamic nodes are preserved. As in slurmctld 22.05 and 24.11, a job whose partition
or node is removed fails (NODE_FAIL, reason NodeDown) and is not requeued. This includes pending jobs that have no
alternative. Unlike there, a job that requires a node that was deleted earlier keeps waiting for its return.
"""

from collections.abc import Container

from immutables import Map

from flurm.core import rejection_texts
from flurm.core.commands import Configure
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, PingNodes, Rejected, ScheduleSoon
from flurm.core.jobs import accounts, fair_sharing, implicit_time_limit, lifecycle
from flurm.core.nodes import architecture, config_changes, job_boots
from flurm.core.nodes import registration as node_rules
from flurm.core.nodes.numbering import compute_partition_mask, index_dynamic_nodes, is_dynamic, renumber_nodes
from flurm.core.nodes.power import power_save as power
from flurm.core.outcome import Outcome
from flurm.core.policy import mcs
from flurm.core.policy.priority import convert_to_basic_priorities, with_normalization
from flurm.core.policy.tres import tracked_names
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Reason, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.registry import with_cluster, with_tres
from flurm.core.records.tables import put_job, recount_submitted
from flurm.core.records.triggers import TriggerKind
from flurm.core.scripts.trigger_events import record_trigger_event
from flurm.core.select.node_names import expand

MAX_REVISIONS = 50
_ADDRESS_FIELDS = ("hostname", "address")
_DEFINITION_FIELDS = (
    "port", "cpus", "boards", "sockets", "cores_per_socket", "threads_per_core",
    "real_memory_mib", "tmp_disk_mib", "weight", "features", "active_features", "gres", "system_cores",
    "system_memory_mib", "cpu_bind", "bcast_address", "configured_topology", "suspend_time_s",
)  # fmt: skip
CONFIGURED_NODE_FIELDS = _DEFINITION_FIELDS + _ADDRESS_FIELDS
"""The fields of a node that a changed configuration overwrites."""


def configure(cluster: Cluster, command: Configure) -> Outcome:
    """Validate and apply a configuration, preserving jobs, node states and run-time changes."""
    if (refusal := check_cluster_name(cluster, command)) is not None:
        return Outcome(cluster, refusal)
    if command.revision is not None:
        if (refusal := check_base_revision(cluster, command.revision.number - 1)) is not None:
            return Outcome(cluster, refusal)
        recorded = cluster.with_(config_history=(*cluster.config_history, command.revision)[-MAX_REVISIONS:])
        # A revision is not a truncated file. It normally declares no nodes, because they join by themselves.
        return _apply_configuration(recorded, command)
    outcome = _apply_configuration(cluster, command)
    refusal = check_truncation(cluster, outcome.cluster, command)
    return outcome if refusal is None else Outcome(cluster, refusal)


def latest_revision(cluster: Cluster) -> int:
    """Return the number of the managed configuration's latest revision, or 0 if there is none."""
    return cluster.config_history[-1].number if cluster.config_history else 0


def check_base_revision(cluster: Cluster, base: int) -> Rejected | None:
    """Reject a change that was made to another revision than the latest, because it would undo a concurrent one."""
    if base == (latest := latest_revision(cluster)):
        return None
    text = f"the configuration has meanwhile changed from revision {base} to {latest}; repeat your change"
    return Rejected(Refusal.INVALID_ARGUMENT, text)


@versioned
def check_cluster_name(cluster: Cluster, command: Configure) -> Rejected | None:
    """Reject a reconfiguration that renames the cluster, because accounting is keyed by the name."""
    name, new_name = cluster.settings.cluster_name, command.settings.cluster_name
    if new_name != name and cluster.fingerprint and not command.keep_changes:
        text = rejection_texts.CLUSTER_RENAMED.render(cluster, old=name, new=new_name)
        return Rejected(Refusal.INVALID_ARGUMENT, text)
    return None


@versioned
def check_truncation(cluster: Cluster, after: Cluster, command: Configure) -> Rejected | None:
    """Reject a configuration without nodes or partitions if it would end jobs. Its file is probably truncated."""
    has_only_joined_nodes = cluster.config_history and all(map(is_dynamic, cluster.nodes.values()))
    if (command.nodes or has_only_joined_nodes) and command.partitions:
        return None
    if lost_jobs := len(unfinished_jobs(cluster)) - len(unfinished_jobs(after)):
        kind = "partition" if command.nodes else "node"
        text = rejection_texts.EMPTY_CONFIGURATION.render(cluster, kind=kind, count=lost_jobs)
        return Rejected(Refusal.INVALID_ARGUMENT, text)
    return None


def unfinished_jobs(cluster: Cluster) -> set[int]:
    """Return the IDs of the pending and active job records that have not finished."""
    return {job_id for job_id in (*cluster.pending, *cluster.active) if not cluster.jobs[job_id].state.is_finished}


def _apply_configuration(cluster: Cluster, command: Configure) -> Outcome:
    """Apply new settings, nodes and partitions without checking for a rename or a truncated file."""
    cluster = apply_job_id_range(cluster, command.settings)
    changed = (
        _cluster_fingerprint(command.fingerprint) != _cluster_fingerprint(cluster.fingerprint)
        or not command.keep_changes
    )
    nodes_before = cluster.nodes
    cluster, effects = _remove_unconfigured_nodes(cluster, command)
    if not changed:
        cluster = config_changes.adopt_newer_fields(cluster, command)
    cluster = config_changes.drop_old_default_time(cluster, command)
    enables_fair_sharing = command.settings.fair_sharing and not cluster.settings.fair_sharing
    power_before, mcs_before = cluster.settings.power, cluster.settings.mcs
    if command.settings.memory_is_consumed and not cluster.settings.memory_is_consumed:
        cluster = config_changes.allocate_running_memory(cluster)
    if cluster.settings.architecture_features and not command.settings.architecture_features:
        cluster = architecture.remove_features(cluster)
    if cluster.scheduling.priorities.weights is not None and command.scheduling.priorities.weights is None:
        cluster = convert_to_basic_priorities(cluster)
    cluster = cluster.with_(
        settings=command.settings,
        fingerprint=command.fingerprint,
        shape_version=cluster.shape_version + 1,
        configured_s=command.now_s,
        accounting=command.accounting,
        scheduling=command.scheduling,
    )
    cluster = recount_submitted(cluster)
    if command.accounting.backend == "controllers":
        registry = with_cluster(cluster.own_registry, ascii_lower(command.settings.cluster_name))
        cluster = cluster.with_(own_registry=with_tres(registry, tracked_names(cluster)))
    indexes = {name: index for index, name in enumerate(cluster.node_order)}
    for node in command.nodes:
        cluster = _merge_configured_node(cluster, node, indexes[node.name], changed)
    for node in command.nodes:
        cluster, node_effects = config_changes.apply_configured_state(cluster, node, command.now_s)
        effects += node_effects
    cluster = architecture.add_features(cluster)
    cluster = _merge_partitions(
        cluster, command.partitions, keep_existing=not changed or command.settings.keeps_partitions
    )
    if command.scheduling.priorities.weights is not None:  # a job may start before the next usage decay
        cluster = cluster.with_(priority_state=with_normalization(cluster, cluster.priority_state))
    cluster, _, power_effects = power.on_reconfigure(
        cluster, power_before, command.nodes, command.now_s, is_new=changed
    )
    cluster = job_boots.refresh_features(cluster, cluster.node_order)
    cluster = lifecycle.release_if_run_is_gone(cluster, cluster.active, command.now_s)
    cluster, job_effects = _fail_orphaned_jobs(cluster, nodes_before, command.now_s)
    cluster = fair_sharing.enable(cluster) if enables_fair_sharing else cluster
    cluster = accounts.fill_missing_defaults(cluster, command.now_s)
    if cluster.settings.mcs != mcs_before:
        cluster = mcs.relabel_jobs(cluster)
    cluster = implicit_time_limit.refresh_pending_jobs(cluster, command.now_s).with_(
        nodes_changed_s=command.now_s, partitions_changed_s=command.now_s, jobs_changed_s=command.now_s
    )
    cluster = record_trigger_event(cluster, TriggerKind.RECONFIG)
    pings = PingNodes(tuple(node.name for node in command.nodes))
    return Outcome(cluster, effects=(*effects, *power_effects, *job_effects, pings, ScheduleSoon()))


@versioned
def apply_job_id_range(cluster: Cluster, settings: Settings) -> Cluster:
    """Move the next job id into the range from FirstJobId to MaxJobId."""
    next_id = cluster.next_job_id if cluster.next_job_id <= settings.max_job_id else 0
    return cluster.with_(next_job_id=max(next_id, settings.first_job_id))


def _cluster_fingerprint(fingerprint: str) -> str:
    """Return the part of a configuration fingerprint that covers settings, nodes and partitions."""
    return fingerprint.partition("/")[0]


def _remove_unconfigured_nodes(cluster: Cluster, command: Configure) -> tuple[Cluster, tuple[Effect, ...]]:
    """Remove static nodes that are no longer configured, end their jobs and renumber the other nodes."""
    configured_names = {node.name for node in command.nodes}
    effects: list[Effect] = []
    for name in cluster.node_order:
        node = cluster.nodes[name]
        if name in configured_names or is_dynamic(node):
            continue
        cluster, node_effects = node_rules.set_down(
            cluster, node, "removed from the configuration", 0, command.now_s, may_requeue=False
        )
        effects.extend(node_effects)
    configured = [node.name for node in command.nodes]
    dynamic_names = [
        name for name in cluster.node_order if name not in configured_names and is_dynamic(cluster.nodes[name])
    ]
    return renumber_nodes(cluster, configured + dynamic_names), tuple(effects)


def _fail_orphaned_jobs(
    cluster: Cluster, nodes_before: Container[str], now_s: int
) -> tuple[Cluster, tuple[Effect, ...]]:
    """Fail jobs whose partition was removed, and pending jobs that require a removed node."""
    effects: list[Effect] = []
    for job_id in (*cluster.active, *_find_orphan_candidates(cluster)):
        job = cluster.jobs[job_id]
        if job.state is JobState.PENDING:
            updated = lifecycle.drop_deleted_partitions(cluster, job)
            cluster = cluster if updated is job else put_job(cluster, updated)
            outcome = _fail_pending_if_orphaned(cluster, updated, nodes_before, now_s)
        elif job.state.is_finished:
            continue
        elif job.partition in cluster.partitions:
            updated = lifecycle.prune_partitions_for_next_run(cluster, job)
            outcome = Outcome(cluster if updated is job else put_job(cluster, updated))
        else:
            outcome = lifecycle.finish(cluster, job, "lose node", now_s, reason=Reason.NODE_DOWN)
        cluster = outcome.cluster
        effects.extend(outcome.effects)
    return cluster, tuple(effects)


def _find_orphan_candidates(cluster: Cluster) -> list[int]:
    """Return the ids of pending jobs that require specific nodes or list a removed partition.

    This runs at every controller start.
    """
    partition_names = frozenset(cluster.partitions)
    return [
        job.id
        for job in map(cluster.jobs.__getitem__, cluster.pending)
        if job.partition not in partition_names
        or job.spec.required_nodes
        or not partition_names.issuperset(job.spec.partitions)
    ]


def _fail_pending_if_orphaned(cluster: Cluster, job: Job, nodes_before: Container[str], now_s: int) -> Outcome:
    """Fail a pending job if its partition or one of its required nodes has been removed."""
    required = expand(job.spec.required_nodes) if job.spec.required_nodes else []
    if job.partition in cluster.partitions and not any(is_removed(cluster, name, nodes_before) for name in required):
        return Outcome(cluster)
    failed = job.with_(reason=Reason.NODE_DOWN, reason_text=None)
    return lifecycle.cancel_pending(put_job(cluster, failed), failed, now_s, event="lose node")


@versioned
def is_removed(cluster: Cluster, name: str, nodes_before: Container[str]) -> bool:
    """Return whether the configuration that is being applied has removed a node."""
    return name in nodes_before and name not in cluster.nodes


def _merge_configured_node(cluster: Cluster, node: Node, index: int, changed: bool) -> Cluster:
    """Add a configured node, or update the existing node's definition if the configuration changed."""
    existing = cluster.nodes.get(node.name)
    if existing is None:
        return cluster.with_(nodes=cluster.nodes.set(node.name, node.with_(index=index)))
    existing, threads = existing.with_(index=index), existing.cpus_per_core
    if is_dynamic(existing):  # the node is now statically configured
        flags = existing.flags & ~NodeFlag.DYNAMIC_NORM
        existing, changed = existing.with_(flags=flags, declared=None, partitions=()), True
    if changed:
        if existing.topology == existing.configured_topology or not node.flags & NodeFlag.CLOUD:
            existing = existing.with_(topology=node.topology)
        # The daemon or ResumeProgram may have set a CLOUD node's topology (above) and address.
        is_moved = existing.configured_address is not None and node.flags & NodeFlag.CLOUD
        existing = existing.with_(configured_address=(node.address, node.hostname) if is_moved else None)
        keep_address = is_moved or (
            node.flags & NodeFlag.CLOUD and (existing.has_reported_address or node.address == node.name)
        )
        if node.state is not NodeState.FUTURE:
            existing = existing.with_(flags=existing.flags & ~NodeFlag.DYNAMIC_FUTURE)
        keep_address = keep_address or existing.flags & NodeFlag.DYNAMIC_FUTURE
        existing = existing.with_(
            **{name: getattr(node, name) for name in _DEFINITION_FIELDS + (() if keep_address else _ADDRESS_FIELDS)}
        )
    cluster = cluster.with_(nodes=cluster.nodes.set(node.name, existing))
    return config_changes.with_cores_renumbered(cluster, node.name, threads)


def _merge_partitions(cluster: Cluster, configured: tuple[Partition, ...], *, keep_existing: bool) -> Cluster:
    """Replace all partitions with the configured ones, or only add new ones if `keep_existing` is set."""
    table = dict(cluster.partitions) if keep_existing else {}
    has_default = any(partition.is_default for partition in table.values())
    for new in (partition for partition in configured if partition.name not in table):
        existing = cluster.partitions.get(new.name, new) if cluster.settings.keeps_partition_states else new
        table[new.name] = new.with_(state=existing.state, is_default=new.is_default and not has_default)
    unlisted = index_dynamic_nodes(cluster)
    stored = {
        name: partition.with_(node_mask=compute_partition_mask(cluster, partition, unlisted))
        for name, partition in table.items()
    }
    return cluster.with_(partitions=Map(stored))
