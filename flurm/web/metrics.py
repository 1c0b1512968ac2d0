"""Prometheus metrics, computed from the controller's published state at each scrape."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from prometheus_client import ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.gpus.listing import list_gpus
from flurm.controller.environment import ControllerEnvironment, ControllerSystem
from flurm.controller.ha.replica_comparison import Agreement
from flurm.controller.health import with_stuck_actors
from flurm.controller.published import Published
from flurm.core.nodes.health import quarantine
from flurm.core.outcome import is_operator
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.gres import GPU, count_gpus
from flurm.core.records.nodes import OUT_OF_SERVICE, Node
from flurm.net.server.munge_service import MungeService
from flurm.otp import Dispatcher
from flurm.watchdog.policy import Action
from flurm.web.metric_definitions import DEFINITIONS
from flurm.web.viewer import Viewer
from protocol.codec import message_name
from protocol.constants import PrivateData
from protocol.gpu_samples import GpuState, total_by_model, total_by_user

OTHERS = "(others)"
COMPLETED = ("COMPLETED",)
FAILED = ("FAILED", "TIMEOUT", "NODE_FAIL", "OUT_OF_MEMORY", "BOOT_FAIL", "DEADLINE")


class ControllerCollector(Collector):
    """A Prometheus collector of the controller's metrics for one scrape, limited to what `viewer` may see."""

    def __init__(self, system: ControllerSystem, viewer: Viewer) -> None:
        """Prepare one Prometheus scrape of the controller, limited to what `viewer` may see."""
        self._system = system
        self._viewer = viewer
        self._process = ProcessCollector(registry=None)

    def collect(self) -> Iterator[Metric]:
        """Yield FLURM's Prometheus metrics, then the standard process metrics.

        Some counters are also yielded without their `_total` suffix.
        """
        for family in self._families():
            yield family
            if DEFINITIONS[family.name].has_alias:
                yield _alias(family)
        yield from self._process.collect()

    def _families(self) -> Iterator[Metric]:
        """Yield all of FLURM's metric families."""
        env, published = self._system.env, self._system.env.published
        is_up_to_date = published.has_vote(env.config.member_name) and env.clock.monotonic() < published.recent_until_s
        is_behind = not published.is_active_leader and not is_up_to_date
        yield _family("flurm_consensus_is_behind", int(is_behind))
        # A lagging controller omits cluster metrics, because a `max` query would pick up its stale values.
        if not is_behind:
            yield from env.read_replica.run(_list_cluster_metrics, self._viewer.uid)
        if published.is_active_leader:
            yield from _gpu_metrics(replace(self._viewer.context, gpu_samples=env.gpu_samples))
        yield from _job_event_metrics(published)
        yield from _scheduler_metrics(published)
        yield from _rpc_metrics(self._system.env)
        yield from _munge_metrics(self._system.env.munge)
        yield from _raft_metrics(published)
        yield from _replica_metrics(env)
        yield from _storage_metrics(published)
        yield from _actor_metrics(self._system)
        yield from _health_metrics(env)
        yield from _controller_metrics(self._system.env)
        yield from _webhook_metrics(env)


def _family(name: str, value: float | None = None) -> CounterMetricFamily | GaugeMetricFamily:
    """Create the Prometheus counter or gauge `name`, with its declared help text and labels.

    A metric with labels takes no value and starts empty.
    """
    definition = DEFINITIONS[name]
    family = CounterMetricFamily if definition.type == "counter" else GaugeMetricFamily
    return family(name, definition.help, value, labels=definition.labels or None)


def _alias(family: Metric) -> Metric:
    """Return a copy of a Prometheus counter that is exported without the `_total` suffix."""
    plain = Metric(family.name, family.documentation, "unknown")
    for sample in family.samples:
        plain.add_sample(family.name, sample.labels, sample.value)
    return plain


def _list_cluster_metrics(system: ControllerSystem, uid: int) -> list[Metric]:
    """Return the gauges that come from the cluster state. The read replica may run this."""
    return list(_cluster_metrics(Viewer(system, uid), system.env.published))


def _cluster_metrics(viewer: Viewer, published: Published) -> Iterator[Metric]:
    """Yield the job, node and partition gauges, counting only what `viewer` may see."""
    jobs = viewer.count_jobs(context := viewer.context)
    yield _family("flurm_jobs_running", jobs["running"])
    yield _family("flurm_jobs_pending", jobs["pending"])
    unseen = int(authorization.nodes_hidden_from_caller(context) != 0)
    yield _family("flurm_unseen_nodes", unseen)
    if viewer.can_see_nodes():
        yield from _node_metrics(nodes := viewer.nodes(context))
        yield from _quarantine_metrics(context.cluster, {node.name for node in nodes}, context.now_s)
        yield from _resource_metrics([node for node in nodes if node.is_up])
    yield from _partition_metrics(context, published)


def _job_event_metrics(published: Published) -> Iterator[Metric]:
    """Yield the counters of submitted, completed and failed jobs, and of ended jobs by state."""
    counters = published.job_counters
    ended = counters.ended if counters is not None else {}
    submitted = counters.submitted if counters is not None else 0
    yield _family("flurm_jobs", submitted)
    completed, failed = (sum(ended.get(name, 0) for name in names) for names in (COMPLETED, FAILED))
    yield _family("flurm_jobs_completed", completed)
    yield _family("flurm_jobs_failed", failed)
    by_state = _family("flurm_jobs_ended")
    for state in JobState:
        if state.is_finished:
            by_state.add_metric((state.name,), ended.get(state.name, 0))
    yield by_state


def _partition_metrics(context: Context, published: Published) -> Iterator[Metric]:
    """Yield job counts for the partitions visible to the user. A job counts in its first partition."""
    if authorization.is_hidden_from_caller(context, PrivateData.PARTITIONS) or authorization.is_hidden_from_caller(
        context, PrivateData.JOBS
    ):
        return
    cluster, closed = context.cluster, authorization.partitions_denied_to_caller(context)
    counts: Counter[tuple[str, JobState]] = Counter()
    for job, total in published.job_counts.counts(cluster):
        counts[job.partition, job.state] += total
    family = _family("flurm_partition_jobs")
    for name, partition in cluster.partitions.items():
        if is_operator(cluster, context.uid) or not (partition.hidden or name in closed):
            for state in (JobState.PENDING, JobState.RUNNING):
                family.add_metric((name, state.name), counts[name, state])
    yield family


def _node_metrics(nodes: list[Node]) -> Iterator[Metric]:
    """Yield gauges of the total, idle, allocated, down and drained nodes among `nodes`."""
    idle = allocated = down = 0
    for node in nodes:
        if node.is_unexpectedly_down:
            down += 1
        elif node.display_state in (NodeState.ALLOCATED, NodeState.MIXED):
            allocated += 1
        else:
            idle += 1
    yield _family("flurm_nodes_total", idle + allocated + down)
    yield _family("flurm_nodes_idle", idle)
    yield _family("flurm_nodes_allocated", allocated)
    yield _family("flurm_nodes_down", down)
    drained = sum(1 for node in nodes if node.flags and node.flags & OUT_OF_SERVICE)
    yield _family("flurm_nodes_drained", drained)


def _quarantine_metrics(cluster: Cluster, visible: set[str], now_s: int) -> Iterator[Metric]:
    """Yield gauges of the quarantined and avoided nodes among the visible ones, and of the cap."""
    by_user = cluster.avoided_nodes.values() if cluster.settings.quarantine else ()
    avoided = {entry.node for entries in by_user for entry in entries if entry.until_s > now_s}
    yield _family("flurm_nodes_avoided", len(visible & avoided))
    yield _family("flurm_nodes_quarantined", len(visible.intersection(quarantine.quarantined_nodes(cluster))))
    yield _family("flurm_nodes_quarantine_limit", quarantine.max_quarantined(cluster))


def _resource_metrics(nodes: list[Node]) -> Iterator[Metric]:
    """Yield the usable and allocated CPUs, memory and GPUs of the given nodes."""
    for name, total, allocated in (
        ("cpus", sum(node.job_cpus for node in nodes), sum(node.occupied_cpus for node in nodes)),
        (
            "memory_bytes",
            sum(node.job_memory_mib for node in nodes) << 20,
            sum(node.used.memory_mib for node in nodes) << 20,
        ),
        (
            "gpus",
            sum(gres.count for node in nodes for gres in node.devices if gres.name == GPU),
            count_gpus(gres for node in nodes for gres in node.used_gres),
        ),
    ):
        yield _family(f"flurm_usable_{name}", total)
        yield _family(f"flurm_allocated_{name}", allocated)


def _gpu_metrics(context: Context) -> Iterator[Metric]:
    """Yield the gauges of the GPUs that the user may see. A value that was not measured has no sample."""
    gpus = list_gpus(context)
    by_state, by_user = _family("flurm_gpus"), _family("flurm_user_gpus")
    for total in total_by_model(gpus):
        for state in GpuState:
            by_state.add_metric((total.model, state), getattr(total, state))
    for user, count in total_by_user(gpus):
        by_user.add_metric((user,), count)
    yield from (by_state, by_user)
    for name, values, factor in (
        ("flurm_gpu_utilization_ratio", [gpu.utilization_percent for gpu in gpus], 0.01),
        ("flurm_gpu_memory_used_bytes", [gpu.memory_used_mib for gpu in gpus], 1 << 20),
        ("flurm_gpu_memory_total_bytes", [gpu.memory_total_mib for gpu in gpus], 1 << 20),
        ("flurm_gpu_idle_seconds", [gpu.idle_s if gpu.state is GpuState.ALLOCATED else None for gpu in gpus], 1),
    ):
        family = _family(name)
        for gpu, value in zip(gpus, values, strict=True):
            if value is not None:
                family.add_metric((gpu.node, str(gpu.index), gpu.model), round(value * factor, 2))
        yield family


def _health_metrics(env: ControllerEnvironment) -> Iterator[Metric]:
    """Yield the result of the last health check, and the watchdog's findings and actions."""
    report = with_stuck_actors(env.published.health, env.watchdog)
    yield _family("flurm_healthy", int(report["status"] == "healthy"))
    yield _family("flurm_ready", int(report.get("ready", False)))
    yield _family("flurm_launches_failing", int("launch_failure" in report))
    yield _family("flurm_stuck_actors", len(env.watchdog.stuck) if env.watchdog else 0)
    actions = _family("flurm_watchdog_actions")
    for action in Action:
        actions.add_metric((action.name.lower(),), env.watchdog.actions[action] if env.watchdog else 0)
    yield actions


def _controller_metrics(env: ControllerEnvironment) -> Iterator[Metric]:
    """Yield metrics on the release, current failures, accounting, TLS expiry and span export."""
    info = _family("flurm_build_info")
    info.add_metric((env.release,), 1)
    yield info
    cycles = env.published.cycles
    is_scheduler_failing = env.published.is_active_leader and cycles is not None and cycles.trouble is not None
    failing = len(env.failures.current_problems()) + is_scheduler_failing
    yield _family("flurm_failing", failing)
    if env.accounts is not None:
        is_faulty, forwarded = int(env.accounts.store.fault is not None), env.accounts.forwarded_queries
        yield _family("flurm_accounting_store_failing", is_faulty)
        yield _family("flurm_accounting_forwarded_queries", forwarded)
    if env.peers is not None:
        until_s = env.peers.certificate_until_s
        yield _family("flurm_certificate_expiry_seconds", until_s)
    if env.export is not None:
        yield _family("flurm_spans_exported", env.export.sent)
        yield _family("flurm_spans_dropped", env.export.dropped)


def _webhook_metrics(env: ControllerEnvironment) -> Iterator[Metric]:
    """Yield the delivery counts of each configured webhook."""
    for count in ("delivered", "failures", "dropped", "queued"):
        family = _family(f"flurm_webhook_{count}")
        for webhook in env.config.webhooks:
            sender = env.webhooks.senders.get(webhook.name)
            family.add_metric((webhook.name,), getattr(sender, count) if sender else 0)
        yield family


def _scheduler_metrics(published: Published) -> Iterator[Metric]:
    """Yield the histogram of scheduling cycle durations, if the scheduler has reported any."""
    statistics = published.cycles
    if statistics is None:
        return
    total, buckets = 0, []
    for bound, count in zip((*statistics.bounds_ms, float("inf")), statistics.buckets, strict=True):
        total += count
        buckets.append(("+Inf" if bound == float("inf") else str(bound), total))
    definition = DEFINITIONS["flurm_scheduler_cycle_ms"]
    yield HistogramMetricFamily(definition.name, definition.help, buckets, sum_value=statistics.total_us / 1000)


def _rpc_metrics(env: ControllerEnvironment) -> Iterator[Metric]:
    """Yield metrics on handled and refused RPCs, connections, request memory and concurrency."""
    service = env.service
    family = _family("flurm_protocol_requests")
    for msg_type, calls in env.counters.by_type.copy().items():
        family.add_metric((message_name(msg_type),), calls.count)
    yield family
    refused = _family("flurm_protocol_refused")
    for kind, count in service.refused.copy().items():
        refused.add_metric((kind,), count)
    yield refused
    listener = env.listener
    yield _family("flurm_connections_waiting", listener.partial_count())
    dropped = _family("flurm_connections_dropped")
    for kind, count in listener.counters.dropped.items():
        dropped.add_metric((kind,), count)
    yield dropped
    memory = listener.memory
    yield _family("flurm_request_memory_bytes", memory.used_bytes)
    yield _family("flurm_request_memory_peak_bytes", memory.peak_bytes)
    yield _family("flurm_request_memory_limit_bytes", memory.limit_bytes)
    yield _family("flurm_requests_inside", len(service.admission))
    yield _family("flurm_requests_inside_limit", service.admission.limit)


def _munge_metrics(service: MungeService | None) -> Iterator[Metric]:
    """Yield whether the controller serves a MUNGE socket and, if so, its request and drop counts."""
    server = service.socket if service is not None else None
    yield _family("flurm_munge_served", int(server is not None))
    if server is None:
        return
    requests = _family("flurm_munge_requests")
    for labels, count in server.counters.responses.copy().items():
        requests.add_metric(labels, count)
    yield requests
    dropped = _family("flurm_munge_dropped")
    for kind, count in server.counters.dropped.items():
        dropped.add_metric((kind,), count)
    yield dropped


def _raft_metrics(published: Published) -> Iterator[Metric]:
    """Yield metrics on the Raft term, commit index, leadership, longest silence and backoff, if known."""
    status = published.consensus
    if status is None:
        return
    yield _family("flurm_consensus_term", status.term)
    commits = max(status.commit_index, published.cluster_index)  # The commit index is 0 after a start.
    yield _family("flurm_consensus_commits", commits)
    is_leader = int(status.role.value == "leader")
    yield _family("flurm_consensus_is_leader", is_leader)
    silence_s = status.longest_silence_ms / 1000
    yield _family("flurm_consensus_longest_silence_seconds", silence_s)
    yield _family("flurm_consensus_timeout_factor", status.timeout_factor)


def _replica_metrics(env: ControllerEnvironment) -> Iterator[Metric]:
    """Yield metrics on whether this controller's state matches the others', and on its repairs."""
    comparison = env.published.comparison
    yield _family("flurm_state_diverged", int(env.published.is_diverged))
    yield _family("flurm_state_disputed", int(comparison.agreement is Agreement.DISPUTED))
    yield _family("flurm_state_compared_index", comparison.index)
    repairs = env.verifier.repairs if env.verifier is not None else 0
    yield _family("flurm_state_repairs", repairs)


def _storage_metrics(published: Published) -> Iterator[Metric]:
    """Yield metrics on Raft log writes, snapshots and checkpoints, including their failures."""
    writer = published.log_writer
    if writer is not None:
        yield _family("flurm_storage_syncs", writer.counters.syncs)
        yield _family("flurm_storage_entries", writer.counters.entries)
    is_stuck = int(published.written.failure is not None)
    yield _family("flurm_storage_log_failing", is_stuck)
    for kind, stats in (("snapshot", published.snapshots), ("checkpoint", published.checkpoints)):
        name = f"flurm_storage_{kind}"
        yield _family(f"{name}s", stats.taken)
        yield _family(f"{name}_seconds", stats.took_s)
        yield _family(f"{name}_failures", stats.failed)
        failing = int(stats.failure is not None)
        yield _family(f"{name}_failing", failing)


def _actor_metrics(system: ControllerSystem) -> Iterator[Metric]:
    """Yield each actor's restart, mailbox and message metrics, and the dispatcher's overruns."""
    restarts = _family("flurm_process_restarts")
    mailbox = _family("flurm_process_mailbox")
    counts = system.env.overloads.restarts
    for row in _flatten_tree(system.tree()):
        restarts.add_metric((row["id"],), counts.get(row.get("name") or "", 0))
        if row.get("name"):
            mailbox.add_metric((row["name"],), row.get("mailbox", 0))
    yield restarts
    yield mailbox
    yield from _mailbox_metrics(system)
    if isinstance(system, Dispatcher):
        yield _family("flurm_dispatcher_overruns", system.turns.overruns)


def _mailbox_metrics(system: ControllerSystem) -> Iterator[Metric]:
    """Yield each actor's message and overload counts. Unnamed actors are summed as `(others)`."""
    past = dict(system.exited_counts)
    handled = Counter({name or OTHERS: counts[0] for name, counts in past.items()})
    collapsed = Counter({name or OTHERS: counts[1] for name, counts in past.items()})
    overloaded: Counter[str] = Counter()
    for process in system.processes():
        name = process.name or OTHERS
        handled[name] += process.handled
        collapsed[name] += process.collapsed
        overloaded[name] += process.mailbox > process.max_mailbox
    overloads = system.env.overloads.counts
    overload_counts = {name: overloads.get(name if name != OTHERS else "", 0) for name in handled}
    for family, counts in (
        (_family("flurm_process_messages"), handled),
        (_family("flurm_process_coalesced"), collapsed),
        (_family("flurm_process_overloads"), overload_counts),
        (_family("flurm_process_overloaded"), overloaded),
    ):
        for name, count in counts.items():
            family.add_metric((name,), count)
        yield family


def _flatten_tree(rows: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yield the rows of a supervision tree, only the first for each ID."""
    seen: dict[str, dict[str, Any]] = {}
    for row in rows:
        seen.setdefault(row["id"], row)
        for child in _flatten_tree(row.get("children", [])):
            seen.setdefault(child["id"], child)
    yield from seen.values()
