"""Dynamic nodes, which register themselves (`slurmd -Z`) or are created at run time.

A dynamic node is defined by its own registration. It belongs to the partitions that it names, in addition to those that
already include it.
"""

from flurm.core.commands import CreateNodes, DeleteNodes
from flurm.core.effects import Rejected, ScheduleSoon
from flurm.core.jobs import lifecycle
from flurm.core.nodes.numbering import is_dynamic, recompute_partitions, renumber_nodes
from flurm.core.nodes.power.states import mark_powered_down
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import Node
from flurm.core.select.node_names import NodeListError, expand

_LOCATION_FIELDS = ("hostname", "address", "port", "partitions")
_HARDWARE_FIELDS = (
    "cpus", "boards", "sockets", "cores_per_socket", "threads_per_core", "real_memory_mib", "tmp_disk_mib",
    "system_cores", "system_memory_mib",
)  # fmt: skip
DECLARED_FIELDS = ("weight", "features", "active_features", "gres", "cpu_bind", "suspend_time_s")
"""The fields that come from a node's definition line and that administrators may override."""


def can_add_nodes(cluster: Cluster, count: int = 1) -> bool:
    """Return whether `count` more nodes fit within MaxNodeCount."""
    return len(cluster.nodes) + count <= cluster.settings.max_node_count


def join(cluster: Cluster, definition: Node, now_s: int) -> Cluster | None:
    """Add or update a node that registers as dynamic. Return None if MaxNodeCount is reached.

    A statically configured node keeps its configured definition.
    """
    existing = cluster.nodes.get(definition.name)
    if existing is None:
        return _add_nodes(cluster, (definition,), now_s) if can_add_nodes(cluster) else None
    if not is_dynamic(existing):
        return cluster
    changed = _merge_definition(existing, definition)
    if changed == existing:
        return cluster
    return recompute_partitions(cluster.with_(nodes=cluster.nodes.set(existing.name, changed)), now_s)


def unjoined_partitions(cluster: Cluster, definition: Node) -> dict[str, str]:
    """Return an explanation, by name, for each partition that a node requests but does not join."""
    existing = cluster.nodes.get(definition.name)
    reasons: dict[str, str] = {}
    for name in definition.partitions:
        partition = cluster.partitions.get(name)
        if partition is None:
            reasons[name] = "there is no such partition"
        elif existing is not None and not is_dynamic(existing) and not partition.node_mask >> existing.index & 1:
            reasons[name] = "the configuration names this node, and does not have it in this partition"
    return reasons


def _merge_definition(existing: Node, definition: Node) -> Node:
    """Update a dynamic node from the definition in its latest registration."""
    fields = list(_LOCATION_FIELDS)
    # New hardware is adopted once the running jobs fit it. Until then, registration drains the node for having too
    # little.
    if _running_jobs_fit(existing, definition):
        fields += _HARDWARE_FIELDS
    # Keep an administrator's changes to features, weight and GRES unless the definition line has changed.
    if existing.declared != definition.declared:
        fields += ("declared", *DECLARED_FIELDS)
    changed = existing.with_(**{name: getattr(definition, name) for name in fields})
    state = NodeState.UNKNOWN if existing.state is NodeState.FUTURE else existing.state
    return changed.with_(state=state, flags=existing.flags & ~NodeFlag.POWERED_DOWN)


def _running_jobs_fit(existing: Node, definition: Node) -> bool:
    """Return whether the jobs on a node fit its new hardware definition."""
    if not existing.jobs:
        return True
    return (
        definition.threads_per_core == existing.threads_per_core
        and not existing.used_cores >> definition.cores
        and existing.used.fits(definition.total)
    )


def _add_nodes(cluster: Cluster, nodes: tuple[Node, ...], now_s: int) -> Cluster:
    """Append dynamic nodes to the node table and recompute partition membership."""
    table, order = cluster.nodes, (*cluster.node_order, *(node.name for node in nodes))
    for index, node in enumerate(nodes, len(cluster.node_order)):
        table = table.set(node.name, node.with_(index=index, flags=node.flags | NodeFlag.DYNAMIC_NORM))
    return recompute_partitions(cluster.with_(nodes=table, node_order=order), now_s)


def create(cluster: Cluster, command: CreateNodes) -> Outcome:
    """Create dynamic nodes before they register, either all or none."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    names = [node.name for node in command.nodes]
    seen: set[str] = set()
    for name in names:
        if name in cluster.nodes or name in seen:
            return rejected(cluster, Refusal.INVALID_NODE_NAME, f"Node '{name}' already exists in the node table")
        seen.add(name)
    if not can_add_nodes(cluster, len(names)):
        text = f"Unable to add node '{names[0]}', node table is full"
        return rejected(cluster, Refusal.INVALID_NODE_COUNT, text)
    has_power_saving = cluster.settings.power is not None
    nodes = tuple(
        mark_powered_down(node) if has_power_saving and node.flags & NodeFlag.CLOUD else node for node in command.nodes
    )
    return Outcome(_add_nodes(cluster, nodes, command.now_s), effects=(ScheduleSoon(),))


def delete(cluster: Cluster, command: DeleteNodes) -> Outcome:
    """Delete unused nodes. As in Slurm, this can partly succeed, and the reply names the nodes that remain."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    try:
        names = list(cluster.node_order) if command.names.upper() == "ALL" else expand(command.names)
    except NodeListError:
        names = []
    if not names:
        return rejected(cluster, Refusal.INVALID_NODE_NAME)
    failures: dict[str, Refusal] = {}
    for name in dict.fromkeys(names):
        node = cluster.nodes.get(name)
        if node is None:
            failures[name] = Refusal.INVALID_NODE_NAME
        elif node.jobs or node.completing_jobs:
            failures[name] = Refusal.NODES_BUSY
    deleted = set(names) - set(failures)
    if deleted:
        cluster = renumber_nodes(cluster, [name for name in cluster.node_order if name not in deleted])
        cluster = recompute_partitions(cluster.with_(jobs_changed_s=command.now_s), command.now_s)
        cluster = lifecycle.release_if_run_is_gone(cluster, cluster.active, command.now_s)
    if not failures:
        return Outcome(cluster, effects=(ScheduleSoon(),))
    reply = Rejected(next(iter(failures.values())), f"failed to delete nodes {','.join(failures)}")
    return Outcome(cluster, reply, (ScheduleSoon(),) if deleted else ())
