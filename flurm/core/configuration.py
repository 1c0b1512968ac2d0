"""Applying the configuration: nodes and partitions appear, change and go; what administrators changed stays, and so do
nodes that joined without being configured.

Jobs whose partition or node is gone fail (NODE_FAIL, reason NodeDown), waiting ones too that ask for nothing else, and
none is requeued: so slurmctld 22.05 and 24.11 have it. But a configuration without any node, or without any partition,
is taken for a file that was cut short, and refused where it would end a job.
"""

from immutables import Map

from flurm.core import rejection_texts
from flurm.core.around.trigger_events import note
from flurm.core.commands import Configure
from flurm.core.effects import Effect, PingNodes, ScheduleSoon
from flurm.core.jobs import accounts, lifecycle, open_times
from flurm.core.nodes import redeclared
from flurm.core.nodes import registration as node_rules
from flurm.core.nodes.numbering import is_dynamic, members, renumbered, unlisted_in
from flurm.core.nodes.power import rounds as power
from flurm.core.outcome import Outcome, rejected
from flurm.core.places.names import expand
from flurm.core.policy import mcs
from flurm.core.policy.priority import lined_up, measured
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, NodeState, Reason, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node, Partition
from flurm.core.records.registry import with_site, with_tres
from flurm.core.records.tables import put, recounted
from flurm.core.records.triggers import TriggerKind

_PLACE = ("hostname", "address")
_CONFIGURED = (
    "port", "cpus", "boards", "sockets", "cores_per_socket", "threads_per_core",
    "real_memory_mib", "tmp_disk_mib", "weight", "features", "active_features", "gres", "system_cores",
    "system_memory_mib", "cpu_bind", "bcast_address",
)  # fmt: skip
CONFIGURED_NODE_FIELDS = _CONFIGURED + _PLACE
"""The fields of a node that a changed configuration overwrites."""


def configure(cluster: Cluster, command: Configure) -> Outcome:
    """Make the cluster what the configuration says, keeping jobs, node states and run-time changes."""
    if cluster.machine_version < 2:
        return _configured(cluster, command)
    name, new_name = cluster.settings.cluster_name, command.settings.cluster_name
    if new_name != name and cluster.fingerprint and not command.keep_changes:  # accounts and history go by it
        text = rejection_texts.CLUSTER_RENAMED.render(cluster, old=name, new=new_name)
        return rejected(cluster, Refusal.INVALID_ARGUMENT, text)
    outcome = _configured(cluster, command)
    if not (command.nodes and command.partitions) and (lost := _unfinished(cluster) - _unfinished(outcome.cluster)):
        text = rejection_texts.EMPTY_CONFIGURATION.render(
            cluster, kind="partition" if command.nodes else "node", count=lost
        )
        return rejected(cluster, Refusal.INVALID_ARGUMENT, text)
    return outcome


def _unfinished(cluster: Cluster) -> int:
    return sum(not cluster.jobs[job_id].state.is_finished for job_id in {*cluster.pending, *cluster.active})


def _configured(cluster: Cluster, command: Configure) -> Outcome:
    fresh = not cluster.nodes and not cluster.jobs
    changed = _of_cluster(command.fingerprint) != _of_cluster(cluster.fingerprint) or not command.keep_changes
    cluster, effects = _drop_nodes(cluster, command)
    saving, mcs_before = cluster.settings.power, cluster.settings.mcs
    if cluster.machine_version >= 2 and command.settings.memory_is_consumed and not cluster.settings.memory_is_consumed:
        cluster = redeclared.with_memory_counted(cluster)
    if cluster.scheduling.priorities.weights is not None and command.scheduling.priorities.weights is None:
        cluster = lined_up(cluster)
    cluster = cluster.with_(
        settings=command.settings,
        fingerprint=command.fingerprint,
        shape_version=cluster.shape_version + 1,
        configured_s=command.now_s,
        accounting=command.accounting,
        scheduling=command.scheduling,
    )
    cluster = recounted(cluster)
    if command.accounting.keeper == "controllers":
        registry = with_site(cluster.own_registry, lowered(command.settings.cluster_name))
        cluster = cluster.with_(own_registry=with_tres(registry, command.accounting.tracked))
    if fresh or cluster.machine_version >= 2:
        following = cluster.next_job_id if cluster.next_job_id <= command.settings.max_job_id else 0
        cluster = cluster.with_(next_job_id=max(following, command.settings.first_job_id))
    indexes = {name: index for index, name in enumerate(cluster.node_order)}
    for node in command.nodes:
        cluster = _put_configured(cluster, node, indexes[node.name], changed)
    for node in command.nodes:
        cluster, lost = redeclared.with_given_state(cluster, node, command.now_s)
        effects += lost
    cluster = _with_partitions(cluster, command.partitions, stay=not changed or command.settings.keeps_partitions)
    if command.scheduling.priorities.weights is not None:  # a job may come and start before the next reckoning
        cluster = cluster.with_(ranking=measured(cluster, cluster.ranking))
    cluster, _, unpowered = power.reconfigured(cluster, saving, command.nodes, command.now_s, is_new=changed)
    cluster, failed = _fail_displaced(cluster, command.now_s)
    cluster = accounts.caught_up(cluster, command.now_s)
    if cluster.settings.mcs != mcs_before:
        cluster = mcs.relabel_jobs(cluster)
    cluster = open_times.retimed(cluster, command.now_s).with_(
        nodes_changed_s=command.now_s, partitions_changed_s=command.now_s, jobs_changed_s=command.now_s
    )
    cluster = note(cluster, TriggerKind.RECONFIG)
    pings = PingNodes(tuple(node.name for node in command.nodes))
    return Outcome(cluster, effects=(*effects, *unpowered, *failed, pings, ScheduleSoon()))


def _of_cluster(fingerprint: str) -> str:
    """The part of a fingerprint that speaks of settings, nodes and partitions."""
    return fingerprint.partition("/")[0]


def _drop_nodes(cluster: Cluster, command: Configure) -> tuple[Cluster, tuple[Effect, ...]]:
    """Nodes that are gone lose their jobs; indexes of those that stay must not move while jobs run."""
    wanted = {node.name for node in command.nodes}
    effects: list[Effect] = []
    for name in cluster.node_order:
        node = cluster.nodes[name]
        if name in wanted or is_dynamic(node):
            continue
        cluster, lost = node_rules.set_down(
            cluster, node, "removed from the configuration", 0, command.now_s, may_requeue=False
        )
        effects.extend(lost)
    configured = [node.name for node in command.nodes]
    joined = [name for name in cluster.node_order if name not in wanted and is_dynamic(cluster.nodes[name])]
    return renumbered(cluster, configured + joined), tuple(effects)


def _fail_displaced(cluster: Cluster, now_s: int) -> tuple[Cluster, tuple[Effect, ...]]:
    """End jobs that are in a partition that is gone, and those that wait for what is gone."""
    effects: list[Effect] = []
    for job_id in (*cluster.active, *_maybe_displaced(cluster)):
        job = cluster.jobs[job_id]
        if job.state is JobState.PENDING:
            left = lifecycle.without_lost_partitions(cluster, job)
            cluster = cluster if left is job else put(cluster, left)
            outcome = _failed_while_waiting(cluster, left, now_s)
        elif job.state.is_finished:
            continue
        elif job.partition in cluster.partitions:
            left = lifecycle.without_lost_partitions(cluster, job) if cluster.machine_version >= 2 else job
            outcome = Outcome(cluster if left is job else put(cluster, left))
        else:
            outcome = lifecycle.finish(cluster, job, "lose node", now_s, reason=Reason.NODE_DOWN)
        cluster = outcome.cluster
        effects.extend(outcome.effects)
    return cluster, tuple(effects)


def _maybe_displaced(cluster: Cluster) -> list[int]:
    """The waiting jobs that name nodes, or a partition that is gone. Each start of a controller asks."""
    known = frozenset(cluster.partitions)
    return [
        job.id
        for job in map(cluster.jobs.__getitem__, cluster.pending)
        if job.partition not in known or job.spec.required_nodes or not known.issuperset(job.spec.partitions)
    ]


def _failed_while_waiting(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    wanted = expand(job.spec.required_nodes) if job.spec.required_nodes else []
    if job.partition in cluster.partitions and all(name in cluster.nodes for name in wanted):
        return Outcome(cluster)
    failed = job.with_(reason=Reason.NODE_DOWN, reason_text=None)
    return lifecycle.cancel_pending(put(cluster, failed), failed, now_s, event="lose node")


def _put_configured(cluster: Cluster, node: Node, index: int, changed: bool) -> Cluster:
    known = cluster.nodes.get(node.name)
    if known is None:
        return cluster.with_(nodes=cluster.nodes.set(node.name, node.with_(index=index)))
    known, threads = known.with_(index=index), known.cpus_per_core
    if is_dynamic(known):  # the configuration names it now
        flags = known.flags & ~NodeFlag.DYNAMIC_NORM
        known, changed = known.with_(flags=flags, declared=None, partitions=()), True
    if changed:
        # Where a CLOUD node is, its daemon or ResumeProgram may have said.
        is_moved = known.usual_place is not None and node.flags & NodeFlag.CLOUD
        known = known.with_(usual_place=(node.address, node.hostname) if is_moved else None)
        stays = is_moved or (node.flags & NodeFlag.CLOUD and (known.has_told_address or node.address == node.name))
        if node.state is not NodeState.FUTURE:
            known = known.with_(flags=known.flags & ~NodeFlag.DYNAMIC_FUTURE)
        stays = stays or known.flags & NodeFlag.DYNAMIC_FUTURE
        known = known.with_(**{name: getattr(node, name) for name in _CONFIGURED + (() if stays else _PLACE)})
    cluster = cluster.with_(nodes=cluster.nodes.set(node.name, known))
    return redeclared.with_cores_renumbered(cluster, node.name, threads) if cluster.machine_version >= 2 else cluster


def _with_partitions(cluster: Cluster, configured: tuple[Partition, ...], *, stay: bool) -> Cluster:
    """Those that there are `stay` as they are, and new ones are added; else the configured ones are all."""
    table = dict(cluster.partitions) if stay else {}
    has_default = any(each.is_default for each in table.values())
    for new in (each for each in configured if each.name not in table):
        known = cluster.partitions.get(new.name, new) if cluster.settings.keeps_partition_states else new
        table[new.name] = new.with_(state=known.state, is_default=new.is_default and not has_default)
    unlisted = unlisted_in(cluster)
    stored = {name: each.with_(node_mask=members(cluster, each, unlisted)) for name, each in table.items()}
    return cluster.with_(partitions=Map(stored))
