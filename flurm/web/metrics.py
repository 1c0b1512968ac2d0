"""The documented metrics, read off the published state at the moment they are asked for."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from prometheus_client import ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from actors.environment import ControllerEnvironment, ControllerSystem
from actors.net.munge_service import MungeService
from actors.published import Published
from actors.replicas.comparison import Agreement
from flurm.bridge import rights
from flurm.bridge.context import Context
from flurm.core.jobs.arrays import how_many
from flurm.core.outcome import is_operator
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.gres import GPU
from flurm.core.records.nodes import TAKEN_OUT, Node
from flurm.otp import Dispatcher
from flurm.web.viewer import Viewer
from protocol.codec import message_name
from protocol.constants import PrivateData

OTHERS = "(others)"
COMPLETED = ("COMPLETED",)
FAILED = ("FAILED", "TIMEOUT", "NODE_FAIL", "OUT_OF_MEMORY", "BOOT_FAIL", "DEADLINE")


class TreeCollector(Collector):
    """Collects from a running system, for one request."""

    def __init__(self, system: ControllerSystem, viewer: Viewer) -> None:
        self._system = system
        self._viewer = viewer
        self._process = ProcessCollector(registry=None)

    def collect(self) -> Iterator[Metric]:
        """All metrics. A controller that is behind tells of itself alone: `max` would take its old figures."""
        env, published = self._system.env, self._system.env.published
        follows = published.has_vote(env.config.member_name) and env.clock.monotonic() < published.recent_until_s
        is_behind = not published.in_charge and not follows
        what = "Whether this controller lacks what the leader has committed"
        yield GaugeMetricFamily("flurm_consensus_is_behind", what, int(is_behind))
        if not is_behind:
            yield from _cluster(self._viewer)
        yield from _job_events(published)
        yield from _scheduler(published)
        yield from _protocol(self._system.env)
        yield from _munge(self._system.env.munge)
        yield from _consensus(published)
        yield from _replica(env)
        yield from _storage(published)
        yield from _tree(self._system)
        yield from _controller(self._system.env)
        yield from self._process.collect()


def _both(family: CounterMetricFamily) -> Iterator[Metric]:
    """A counter under its documented name as well as with the `_total` that Prometheus gives to counters."""
    yield family
    plain = Metric(family.name, family.documentation, "unknown")
    for sample in family.samples:
        plain.add_sample(family.name, sample.labels, sample.value)
    yield plain


def _cluster(viewer: Viewer) -> Iterator[Metric]:
    """How things are now; no node, job or partition counts that is hidden from whoever asks."""
    jobs, context = viewer.census()["jobs"], viewer.context
    yield GaugeMetricFamily("flurm_jobs_running", "Currently running jobs", jobs["running"])
    yield GaugeMetricFamily("flurm_jobs_pending", "Jobs waiting to run", jobs["pending"])
    unseen = int(rights.unlisted_nodes(context) != 0)
    yield GaugeMetricFamily("flurm_unseen_nodes", "Whether any node is hidden from whoever asks", unseen)
    if viewer.sees_nodes():
        yield from _nodes(nodes := viewer.nodes(context))
        yield from _resources([node for node in nodes if node.is_up])
    yield from _partitions(context)


def _job_events(published: Published) -> Iterator[Metric]:
    counters = published.job_counters
    ended = counters.ended if counters is not None else {}
    submitted = counters.submitted if counters is not None else 0
    yield CounterMetricFamily("flurm_jobs", "Total jobs submitted", submitted)
    completed, failed = (sum(ended.get(name, 0) for name in names) for names in (COMPLETED, FAILED))
    yield from _both(CounterMetricFamily("flurm_jobs_completed", "Successfully completed jobs", completed))
    yield from _both(CounterMetricFamily("flurm_jobs_failed", "Failed jobs", failed))
    by_state = CounterMetricFamily("flurm_jobs_ended", "Jobs by the state that they ended in", labels=("state",))
    for state in JobState:
        if state.is_finished:
            by_state.add_metric((state.name,), ended.get(state.name, 0))
    yield by_state


def _partitions(context: Context) -> Iterator[Metric]:
    """Of those that sinfo lists for whoever asks, the jobs that squeue lists; a job counts for its first partition."""
    if rights.hides(context, PrivateData.PARTITIONS) or rights.hides(context, PrivateData.JOBS):
        return
    cluster, closed = context.cluster, rights.closed_partitions(context)
    counts: Counter[tuple[str, JobState]] = Counter()
    for job in map(cluster.jobs.__getitem__, (*cluster.active, *cluster.pending)):
        counts[job.partition, job.state] += how_many(job)
    family = GaugeMetricFamily("flurm_partition_jobs", "Jobs by partition and state", labels=("partition", "state"))
    for name, partition in cluster.partitions.items():
        if is_operator(cluster, context.uid) or not (partition.hidden or name in closed):
            for state in (JobState.PENDING, JobState.RUNNING):
                family.add_metric((name, state.name), counts[name, state])
    yield family


def _nodes(nodes: list[Node]) -> Iterator[Metric]:
    idle = allocated = down = 0
    for node in nodes:
        if node.is_missed:
            down += 1
        elif node.shown_state in (NodeState.ALLOCATED, NodeState.MIXED):
            allocated += 1
        else:
            idle += 1
    yield GaugeMetricFamily("flurm_nodes_total", "Total compute nodes", idle + allocated + down)
    yield GaugeMetricFamily("flurm_nodes_idle", "Idle nodes", idle)
    yield GaugeMetricFamily("flurm_nodes_allocated", "Nodes with jobs", allocated)
    yield GaugeMetricFamily("flurm_nodes_down", "Unreachable nodes", down)
    drained = sum(1 for node in nodes if node.flags and node.flags & TAKEN_OUT)
    yield GaugeMetricFamily("flurm_nodes_drained", "Nodes that take no new jobs, whatever else they are", drained)


def _resources(nodes: list[Node]) -> Iterator[Metric]:
    """What the nodes that are up have for jobs, and what jobs hold of it."""
    for name, total, allocated in (
        ("cpus", sum(node.job_cpus for node in nodes), sum(node.taken_cpus for node in nodes)),
        (
            "memory_bytes",
            sum(node.job_memory_mib for node in nodes) << 20,
            sum(node.used.memory_mib for node in nodes) << 20,
        ),
        (
            "gpus",
            sum(each.count for node in nodes for each in node.devices if each.name == GPU),
            sum(each.count for node in nodes for each in node.used_gres if each.name == GPU),
        ),
    ):
        yield GaugeMetricFamily(f"flurm_usable_{name}", "What the nodes that are up have for jobs", total)
        yield GaugeMetricFamily(f"flurm_allocated_{name}", "What jobs hold of it", allocated)


def _controller(env: ControllerEnvironment) -> Iterator[Metric]:
    info = GaugeMetricFamily("flurm_build_info", "Always 1", labels=("version",))
    info.add_metric((env.release,), 1)
    yield info
    cycles = env.published.cycles
    plans_in_vain = env.published.in_charge and cycles is not None and cycles.trouble is not None
    failing = len(env.failures.lasting()) + plans_in_vain
    yield GaugeMetricFamily("flurm_failing", "Kinds of work that fail time and again", failing)
    if env.accounts is not None:
        is_faulty, forwarded = int(env.accounts.books.fault is not None), env.accounts.forwarded_queries
        yield GaugeMetricFamily("flurm_accounting_store_failing", "Whether the history store is unusable", is_faulty)
        yield CounterMetricFamily("flurm_accounting_forwarded_queries", "History queries that peers ran", forwarded)
    if env.peers is not None:
        until_s = env.peers.certificate_until_s
        yield GaugeMetricFamily("flurm_certificate_expiry_seconds", "When this controller's certificate ends", until_s)
    if env.export is not None:
        yield CounterMetricFamily("flurm_spans_exported", "Spans that the collector has taken", env.export.sent)
        yield CounterMetricFamily("flurm_spans_dropped", "Spans that it will never have", env.export.dropped)


def _scheduler(published: Published) -> Iterator[Metric]:
    statistics = published.cycles
    if statistics is None:
        return
    total, buckets = 0, []
    for bound, count in zip((*statistics.bounds_ms, float("inf")), statistics.buckets, strict=True):
        total += count
        buckets.append(("+Inf" if bound == float("inf") else str(bound), total))
    yield HistogramMetricFamily(
        "flurm_scheduler_cycle_ms", "Scheduling cycle duration", buckets, sum_value=statistics.total_us / 1000
    )


def _protocol(env: ControllerEnvironment) -> Iterator[Metric]:
    service = env.service
    family = CounterMetricFamily("flurm_protocol_requests", "Protocol requests by type", labels=("type",))
    for msg_type, calls in env.counters.by_type.copy().items():
        family.add_metric((message_name(msg_type),), calls.count)
    yield from _both(family)
    refused = CounterMetricFamily("flurm_protocol_refused", "Requests refused by kind", labels=("kind",))
    for kind, count in service.refused.copy().items():
        refused.add_metric((kind,), count)
    yield refused
    listener = env.listener
    yield GaugeMetricFamily("flurm_connections_waiting", "Connections without a whole request", listener.waiting())
    dropped = CounterMetricFamily("flurm_connections_dropped", "Connections without a request", labels=("kind",))
    for kind, count in listener.counters.dropped.items():
        dropped.add_metric((kind,), count)
    yield dropped
    memory = listener.memory
    yield GaugeMetricFamily("flurm_request_memory_bytes", "Bytes of requests held over all connections", memory.held)
    yield GaugeMetricFamily("flurm_request_memory_peak_bytes", "The most that were held so far", memory.peak)
    yield GaugeMetricFamily("flurm_request_memory_limit_bytes", "The most that may be held", memory.bound)
    yield GaugeMetricFamily("flurm_requests_inside", "Requests that wait for a manager", len(service.door))
    yield GaugeMetricFamily("flurm_requests_inside_limit", "The most that may wait for managers", service.door.most)


def _munge(service: MungeService | None) -> Iterator[Metric]:
    served = service.socket if service is not None else None
    yield GaugeMetricFamily("flurm_munge_served", "Whether FLURM serves the MUNGE socket", int(served is not None))
    if served is None:
        return
    answers = CounterMetricFamily("flurm_munge_requests", "Answers of the MUNGE socket", labels=("type", "result"))
    for labels, count in served.counters.answers.copy().items():
        answers.add_metric(labels, count)
    yield answers
    dropped = CounterMetricFamily("flurm_munge_dropped", "Connections without an answer", labels=("kind",))
    for kind, count in served.counters.dropped.items():
        dropped.add_metric((kind,), count)
    yield dropped


def _consensus(published: Published) -> Iterator[Metric]:
    status = published.consensus
    if status is None:
        return
    yield GaugeMetricFamily("flurm_consensus_term", "Current Raft term", status.term)
    commits = max(status.commit_index, published.cluster_index)  # consensus begins with none
    yield from _both(CounterMetricFamily("flurm_consensus_commits", "Committed log entries", commits))
    leads = int(status.role.value == "leader")
    yield GaugeMetricFamily("flurm_consensus_is_leader", "Whether this controller leads", leads)
    silence_s = status.longest_silence_ms / 1000
    what = "Longest time between two messages of the leader that is followed"
    yield GaugeMetricFamily("flurm_consensus_longest_silence_seconds", what, silence_s)


def _replica(env: ControllerEnvironment) -> Iterator[Metric]:
    comparison = env.published.comparison
    about = "Whether a majority of the controllers has another state than this one"
    yield GaugeMetricFamily("flurm_state_diverged", about, int(env.published.is_diverged))
    about = "Whether the states of the controllers differ and no majority agrees"
    yield GaugeMetricFamily("flurm_state_disputed", about, int(comparison.agreement is Agreement.DISPUTED))
    yield GaugeMetricFamily("flurm_state_compared_index", "Log index of the latest state comparison", comparison.index)
    repairs = env.verifier.repairs if env.verifier is not None else 0
    yield CounterMetricFamily("flurm_state_repairs", "Times that a diverged state was replaced", repairs)


def _storage(published: Published) -> Iterator[Metric]:
    writer = published.log_writer
    if writer is not None:
        yield CounterMetricFamily("flurm_storage_syncs", "Writes to the log, each with one sync", writer.counters.syncs)
        yield CounterMetricFamily("flurm_storage_entries", "Entries in them", writer.counters.entries)
    is_stuck = int(published.written.failure is not None)
    yield GaugeMetricFamily("flurm_storage_log_failing", "Whether the newest write to the log failed", is_stuck)
    for what, how in (("snapshot", published.snapshots), ("checkpoint", published.checkpoints)):
        name = f"flurm_storage_{what}"
        yield CounterMetricFamily(f"{name}s", f"{what.capitalize()}s taken since the start", how.taken)
        yield GaugeMetricFamily(f"{name}_seconds", f"How long the newest {what} took", how.took_s)
        yield CounterMetricFamily(f"{name}_failures", f"{what.capitalize()}s that failed", how.failed)
        failing = int(how.failure is not None)
        yield GaugeMetricFamily(f"{name}_failing", f"Whether the newest {what} failed", failing)


def _tree(system: ControllerSystem) -> Iterator[Metric]:
    restarts = CounterMetricFamily("flurm_process_restarts", "Restarts by process", labels=("process",))
    mailbox = GaugeMetricFamily("flurm_process_mailbox", "Messages waiting by process", labels=("process",))
    counts = system.env.overloads.restarts
    for row in _flat(system.tree()):
        restarts.add_metric((row["id"],), counts.get(row.get("name") or "", 0))
        if row.get("name"):
            mailbox.add_metric((row["name"],), row.get("mailbox", 0))
    yield restarts
    yield mailbox
    yield from _messages(system)
    if isinstance(system, Dispatcher):
        about = "Turns of processes that took so long that another thread went on with the others"
        yield CounterMetricFamily("flurm_dispatcher_overruns", about, system.turns.overruns)


def _messages(system: ControllerSystem) -> Iterator[Metric]:
    """What the processes handle and what they do not keep up with; nameless ones are added up as `(others)`."""
    past = dict(system.past)
    handled = Counter({name or OTHERS: counts[0] for name, counts in past.items()})
    collapsed = Counter({name or OTHERS: counts[1] for name, counts in past.items()})
    too_long: Counter[str] = Counter()
    for process in system.processes():
        name = process.name or OTHERS
        handled[name] += process.handled
        collapsed[name] += process.collapsed
        too_long[name] += process.mailbox > process.max_mailbox
    overloads = system.env.overloads.counts
    times = {name: overloads.get(name if name != OTHERS else "", 0) for name in handled}
    for family, counts in (
        (
            CounterMetricFamily("flurm_process_messages", "Messages handled since its start", labels=("process",)),
            handled,
        ),
        (CounterMetricFamily("flurm_process_coalesced", "Messages that became one", labels=("process",)), collapsed),
        (CounterMetricFamily("flurm_process_overloads", "Times its mailbox was too long", labels=("process",)), times),
        (
            GaugeMetricFamily("flurm_process_overloaded", "Whether its mailbox is too long", labels=("process",)),
            too_long,
        ),
    ):
        for name, count in counts.items():
            family.add_metric((name,), count)
        yield family


def _flat(rows: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    seen: dict[str, dict[str, Any]] = {}
    for row in rows:
        seen.setdefault(row["id"], row)
        for child in _flat(row.get("children", [])):
            seen.setdefault(child["id"], child)
    yield from seen.values()
