"""The scheduler engine actor, which decides when to run a cycle, on which state and with which plugin.

Calls: RunCycle -> CycleReport; "status" -> dict.
Casts: StateChanged, after a change that may let a job start; BecameActiveLeader; Reconfigured.
Effects: proposes plans, usage decay and priority updates through the state manager. Transfers leadership if cycles keep
failing.
Errors: if a plugin fails or times out, the next one is used (`PluginChain`). A recurring exception costs only that
cycle (`FailureTracker`).

A change triggers a cycle immediately. Changes that arrive while a plan is being committed are batched into the next
cycle, and a burst of submissions to a full cluster is batched briefly. The built-in plugins keep each cycle short and
say when they need the next one (`flurm.sched.incremental`). A plugin that plans the whole queue at once gets a cooldown
instead. A periodic timer also runs cycles, because jobs can become eligible as time passes.
"""

import bisect
from typing import Any

import msgspec
import structlog

from actors.sched_plugin import BUILTIN_PLUGINS
from actors.tracer import TRACER, SpanBatch
from flurm.bridge.info.stats import BackfillStats
from flurm.controller import messages as m
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.ha.step_down import FailureStreak
from flurm.controller.names import CONSENSUS, PLUGIN_SUP, QUEUE_MANAGER, STATE_MANAGER
from flurm.controller.tracing.spans import Span
from flurm.core import failover_grace
from flurm.core.commands import ApplyPlan, DecayUsage
from flurm.core.effects import PlanChunkApplied
from flurm.core.records.cluster import Cluster
from flurm.otp import CallTimeout, GenServer, NoReply, Ok, OtpError, Reply, Response, ResponseDown, Sender, TimerRef
from flurm.raft.events import TransferLeadership
from flurm.sched import partition_access
from flurm.sched.pacing import CyclePacing
from flurm.sched.plan_batches import split_plan
from flurm.sched.plugin_chain import FIFO, PluginChain
from flurm.sched.priority import decay
from flurm.sched.queue_admission import QueueAdmission
from flurm.sched.results import Plan, Progress, SweepReport
from flurm.slurm.name_service import groups_of

PLUGIN_TIMEOUT_S = 30.0
JOBS_PER_TIMEOUT = 100_000
"""Above this queue length, the timeout of built-in plugins grows in proportion. A fallback would only start over."""
SITE_TIMEOUT_S = 3.0
"""The timeout of a site plugin, plus one millisecond per job."""
MAX_CYCLE_S = 60
RETRY_DELAY_S = 0.02
BOUNDS_MS = (0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 5000)

log = structlog.get_logger(__name__)


class PluginNotInstalledError(Exception):
    """The configuration names a scheduler plugin that is not installed on this controller."""


class PolicyError(Exception):
    """A scheduler plugin failed to produce a plan."""


class CycleStatistics(msgspec.Struct):
    """Cumulative scheduling cycle statistics, with durations in microseconds as in sdiag."""

    cycles: int = 0
    last_us: int = 0
    longest_us: int = 0
    total_us: int = 0
    depth: int = 0
    queue_length: int = 0
    started: int = 0
    failures: int = 0
    trouble: str | None = None
    """The reason why the configured plugin is skipped after repeated failures."""
    bounds_ms: tuple[float, ...] = BOUNDS_MS
    buckets: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BOUNDS_MS) + 1))


class State(msgspec.Struct):
    """The scheduler engine's plugin selection, cycle timing, in-flight proposals and statistics."""

    plugin: str
    interval_s: float
    selection: PluginChain
    timer: TimerRef | None = None
    planned: Cluster | None = None
    planned_s: int = 0
    wake_s: int = 0
    """When the last plan becomes outdated even if the cluster does not change."""
    proposing: bool = False
    rerun: bool = False
    cycle_scheduled: bool = False
    updating_priorities: bool = False
    pacing: CyclePacing = msgspec.field(default_factory=CyclePacing)
    batch_timer: TimerRef | None = None
    """The timer of the scheduled cycle, if it was delayed until `batch_until_s`."""
    failure_streak: FailureStreak = msgspec.field(default_factory=FailureStreak)
    statistics: CycleStatistics = msgspec.field(default_factory=CycleStatistics)
    remaining_plan: ApplyPlan | None = None
    """The part of the current plan that has not been proposed yet."""
    continue_timer: TimerRef | None = None
    """The timer for the plugin's unfinished work."""
    admission: QueueAdmission = msgspec.field(default_factory=QueueAdmission)


class SchedulerEngine(GenServer[ControllerEnvironment]):
    """An actor that runs scheduling cycles and proposes the resulting job starts."""

    vsn = 1
    coalesced = (m.StateChanged,)

    def init(self, args: dict[str, Any]) -> Ok:
        """Set up the scheduler plugin order and statistics, start the timer and request a first cycle."""
        config = self.system.env.config
        state = State(config.scheduler_plugin, config.schedule_interval / 1000, PluginChain(config.scheduler_plugins))
        previous = self.system.env.published.cycles
        if isinstance(previous, CycleStatistics):  # Counters must not decrease across a restart.
            state.statistics = msgspec.structs.replace(previous, trouble=None)
        self.system.env.published.cycles = state.statistics
        self.system.env.published.batched_nodes = None
        state.timer = self.send_after(state.interval_s, "timer")
        self.cast(self.pid, m.StateChanged())
        return Ok(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Run a scheduling cycle now for RunCycle, or return the scheduler's statistics for "status"."""
        match request:
            case m.RunCycle():
                return Reply(self._run_cycle(state, force=True), state)
            case "status":
                return Reply(self.format_status(state), state)
        raise NotImplementedError(repr(request))

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Request a scheduling cycle after a change of state or leader, or adopt a new configuration."""
        if isinstance(message, m.Reconfigured):
            self._sync_configuration(state)
            if state.timer is not None and (remaining_s := self.cancel_timer(state.timer)) is not None:
                state.timer = self.send_after(min(remaining_s, state.interval_s), "timer")
            return NoReply(state)
        if isinstance(message, m.StateChanged | m.BecameActiveLeader):
            if isinstance(message, m.BecameActiveLeader):
                state.planned = None  # Other leaders have acted since this controller's last plan.
                state.failure_streak.record_success()
            if state.proposing:
                state.rerun = True
            else:
                self._request_cycle(state)
            return NoReply(state)
        raise NotImplementedError(repr(message))

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Run a scheduling cycle when a timer fires, or handle the reply to an asynchronous request.

        The replies are for proposed plans and priority updates, or from a scheduler plugin that had timed out.
        """
        match message:
            case "cycle":
                self.system.env.published.batched_nodes = None
                state.cycle_scheduled, state.batch_timer, state.rerun = False, None, state.proposing
                if not state.proposing:
                    self._run_cycle(state)
            case "continue":
                state.planned, state.pacing.batch_until_s, state.rerun = None, 0.0, state.proposing
                if not state.proposing:
                    self._request_cycle(state)
            case "timer":
                self._sync_configuration(state)
                state.timer = self.send_after(state.interval_s, "timer")
                self._update_priorities(state)
                if not state.proposing and self.monotonic_s() >= state.pacing.timer_resume_s:
                    self._run_cycle(state)
            case Response("plan", PlanChunkApplied(terms_version)) if state.remaining_plan is not None:
                self._propose_next_chunk(
                    state, state.remaining_plan.with_(terms_version=terms_version, now_s=int(self.now_s()))
                )
            case Response("plan") | ResponseDown("plan"):
                state.proposing, state.remaining_plan = False, None
                if isinstance(message, ResponseDown) or isinstance(message.value, m.Unavailable):
                    state.planned = None  # The plan was not applied, so the timer must try again.
                if state.rerun:
                    state.rerun = False
                    self._request_cycle(state)
            case Response("decay usage") | ResponseDown("decay usage"):
                state.updating_priorities = False
                if self.system.env.published.cluster.priority_state.calculated_through == 0:
                    # sprio already shows the new priorities, so update the first jobs now.
                    self._update_priorities(state)
            case Response("update priorities") | ResponseDown("update priorities"):
                self.send_after(state.pacing.priority_pause_s, "next priorities")
            case "next priorities":
                state.updating_priorities = False
                if self.system.env.published.cluster.priority_state.calculated_through is not None:
                    self._update_priorities(state)
            case Response(plugin) | ResponseDown(plugin):
                state.selection.stuck.discard(plugin)
        return NoReply(state)

    def _sync_configuration(self, state: State) -> None:
        """Adopt the currently configured scheduling interval and plugin."""
        config = self.system.env.config
        state.interval_s = config.schedule_interval / 1000
        if state.plugin != config.scheduler_plugin:
            log.info("scheduler plugin changed", plugin=config.scheduler_plugin, before=state.plugin)
            state.plugin, state.selection, state.planned = (
                config.scheduler_plugin,
                PluginChain(config.scheduler_plugins),
                None,
            )
            state.statistics.trouble = None

    def _request_cycle(self, state: State) -> None:
        """Schedule a cycle for now, or for the end of the cooldown or batching delay."""
        published = self.system.env.published
        nodes, published.batched_nodes = published.cluster.nodes, None
        is_full = state.planned is not None and state.planned.nodes is nodes
        should_batch = is_full and state.pacing.batch_until_s > state.pacing.resume_s
        if state.batch_timer is not None and not should_batch and self.cancel_timer(state.batch_timer) is not None:
            state.cycle_scheduled, state.batch_timer = False, None
        if not state.cycle_scheduled:
            self._schedule_cycle(state, should_batch=should_batch)
        if should_batch and state.batch_timer is not None:
            published.batched_nodes = nodes

    def _schedule_cycle(self, state: State, *, should_batch: bool) -> None:
        state.cycle_scheduled = True
        delay_s = (state.pacing.batch_until_s if should_batch else state.pacing.resume_s) - self.monotonic_s()
        if self.system.whereis(PLUGIN_SUP) is None:
            delay_s = RETRY_DELAY_S
        if delay_s > 0:
            timer = self.send_after(delay_s, "cycle")
            state.batch_timer = timer if should_batch else None
        else:
            self.info(self.pid, "cycle")

    def _run_cycle(self, state: State, force: bool = False) -> m.CycleReport:
        """Run a scheduling cycle, even on an unchanged cluster if `force` is set.

        An exception that keeps recurring is suppressed and gives an empty report.
        """
        self.system.env.published.batched_nodes = None  # The cycle changes the pacing.
        with self.system.env.failures.guard("scheduling cycles"):
            return self._plan(state, force)
        self._record_failed_cycle(state)
        return m.CycleReport()

    def _plan(self, state: State, force: bool) -> m.CycleReport:
        """Decide which jobs to start or preempt in the latest cluster state, and propose that to Raft.

        An unchanged state is skipped unless `force` is set.
        """
        if not self.system.env.published.is_active_leader or self.system.env.published.is_starting:
            return m.CycleReport()
        cluster: Cluster = self.system.env.published.cluster
        now_s = int(self.now_s())
        is_unchanged = cluster is state.planned and state.planned_s <= now_s < state.wake_s
        if is_unchanged and not force and not state.selection.is_retry_due(self.monotonic_s()):
            return m.CycleReport()
        if self.system.whereis(PLUGIN_SUP) is None:
            self._request_cycle(state)  # The plugin supervisor starts after this actor, or is restarting.
            return m.CycleReport()
        started_s = self.monotonic_s()
        completing = state.admission.completing_partitions(cluster, now_s, self.system.env.config.complete_wait)
        try:
            order = self.call(QUEUE_MANAGER, m.QueueOrder(cluster, now_s, packed=True), _planning_timeout_s(cluster))
            eligible = state.admission.admit(cluster, order, groups_of, completing, now_s)
            plugin, plan = self._plan_with_fallback(state, m.MakePlan(eligible.cluster, eligible.order, now_s, force))
        except (OtpError, PolicyError) as error:
            log.error("scheduling cycle failed", reason=str(error))
            self._record_failed_cycle(state)
            return m.CycleReport()
        state.planned, state.planned_s = None if completing else cluster, now_s
        state.wake_s = min(plan.wake_s or now_s + MAX_CYCLE_S, now_s + MAX_CYCLE_S)
        duration_us = self._record_cycle(state, plugin, started_s, len(order), plan)
        if plan.progress or plan.considered or not eligible.order:
            self.system.env.published.verdicts = plan.verdicts
        over_budget = self.system.env.published.over_budget.pending_updates(cluster)
        plan = msgspec.structs.replace(plan, outlooks=(*plan.outlooks, *eligible.updates, *over_budget))
        self._pace_next_cycle(state, plan, started_s)
        if plan.is_news:
            bounded_plan = plan.bounded()
            state.proposing, state.rerun = True, state.rerun or len(bounded_plan.starts) < len(plan.starts)
            self._propose_next_chunk(state, bounded_plan.command(cluster, now_s))
        return m.CycleReport(len(order), len(plan.starts), duration_us, state.proposing)

    def _pace_next_cycle(self, state: State, plan: Plan, start_s: float) -> None:
        """Set the earliest times of the next cycle, and a timer if the plugin has work left."""
        if state.continue_timer is not None:
            self.cancel_timer(state.continue_timer)
        state.pacing.measure_load(self.system.env.published.cluster.version, end_s := self.monotonic_s())
        delay_s = state.pacing.record_cycle(plan, start_s, end_s)
        state.continue_timer = None if delay_s is None else self.send_after(delay_s, "continue")

    def _propose_next_chunk(self, state: State, plan: ApplyPlan) -> None:
        """Propose the first chunk of a scheduling plan, and keep the remainder until that is committed."""
        chunk, state.remaining_plan = split_plan(self.system.env.published.cluster, plan)
        self.send_request(STATE_MANAGER, m.Request(chunk), "plan")

    def _plan_with_fallback(self, state: State, request: m.MakePlan) -> tuple[str, Plan]:
        """Try the scheduler plugins in order, and return the name and plan of the first that gives one.

        Raises PolicyError if none does.
        """
        selection = state.selection
        for name in selection.available(self.monotonic_s()):
            try:
                plan = self._call_plugin(name, request, selection)
                selection.record_success(name)
            except (OtpError, PluginNotInstalledError, PolicyError) as error:
                log.error("scheduler plugin failed; trying the next plugin", plugin=name, reason=str(error))
                plan, state.statistics.failures = None, state.statistics.failures + 1
                selection.record_failure(name, str(error), self.monotonic_s())
            state.statistics.trouble = selection.failure_message
            if plan is not None:
                return name, plan
        raise PolicyError("no scheduler plugin produced a plan (the list of jobs to start)")

    def _call_plugin(self, name: str, request: m.MakePlan, selection: PluginChain) -> Plan | None:
        """Request a plan from one plugin, and mark it as stuck on a timeout. Return None if it declines."""
        self._ensure_plugins(name)
        site_timeout_s = min(PLUGIN_TIMEOUT_S, SITE_TIMEOUT_S + len(request.order) / 1000)
        timeout_s = _planning_timeout_s(request.cluster) if name in BUILTIN_PLUGINS else site_timeout_s
        try:
            plan = self.call(name, request, timeout_s)
        except CallTimeout:
            selection.stuck.add(name)
            self.send_request(name, request, name)  # The reply only signals that the plugin is responsive again.
            raise
        if plan is None or isinstance(plan, Plan):
            return plan
        raise PolicyError(
            plan.reason
            if isinstance(plan, m.PlanFailed)
            else f"the scheduler plugin returned {plan!r:.60} instead of a Plan"
        )

    def _update_priorities(self, state: State) -> None:
        """Propose the usage decay and priority updates that are due, unless one is in flight."""
        env = self.system.env
        if env.published.is_active_leader and not state.updating_priorities:
            with env.failures.guard("recalculating job priorities"):
                now_s, dampening = int(self.now_s()), env.config.fair_share_dampening_factor
                cluster, since_s = env.published.cluster, env.published.active_since_s
                if failover_grace.delays_usage_update(cluster, env.published.registered_s, since_s, now_s):
                    return
                for command in decay.due_priority_commands(cluster, now_s, dampening, since_s):
                    state.updating_priorities = True
                    tag = "decay usage" if isinstance(command, DecayUsage) else "update priorities"
                    self.send_request(STATE_MANAGER, m.Request(command), tag)

    def _record_failed_cycle(self, state: State) -> None:
        """Record a failed cycle, and transfer leadership if failures persist, as the cause may be local."""
        if (
            state.failure_streak.record_failure(self.monotonic_s())
            and len(self.system.env.published.members.voters) > 1
        ):
            log.error("scheduling cycles keep failing on this controller; transferring leadership")
            self.send_request(CONSENSUS, TransferLeadership(), "transfer leadership")

    def _ensure_plugins(self, required: str) -> None:
        """Start the actors of the built-in scheduler plugins and of `required`, unless they are running.

        This happens on first use or after their supervisor restarted. Raises PluginNotInstalledError if `required` is
        unknown.
        """
        known = {**BUILTIN_PLUGINS, **self.system.env.scheduler_plugins}
        if required not in known:
            raise PluginNotInstalledError(f"scheduler plugin {required} is not installed")
        for name in {*BUILTIN_PLUGINS, required}:
            if self.system.whereis(name) is None:
                try:
                    self.system.start_child(PLUGIN_SUP, {"policy": known[name]}, name)
                except OtpError:
                    if self.system.whereis(name) is None:  # Otherwise its supervisor has just restarted it.
                        raise

    def _record_cycle(self, state: State, plugin: str, start_s: float, queue_length: int, plan: Plan) -> int:
        """Update the statistics after a successful scheduling cycle, and return its duration in microseconds."""
        depth, started = plan.considered if plan.progress else queue_length, len(plan.starts)
        end_s, statistics, counters = self.monotonic_s(), state.statistics, self.system.env.counters
        duration_us = int((end_s - start_s) * 1e6)
        state.failure_streak.record_success()
        attributes: dict[str, str | int] = {"plugin": plugin, "queue": queue_length, "started": started}
        self.cast(TRACER, SpanBatch((Span("schedule", self.now_s() - duration_us / 1e6, duration_us, attributes),)))
        counters.scheduler.add(duration_us, depth, queue_length)
        counters.jobs_started += started
        if plugin != FIFO:
            progress = plan.progress or Progress(finished_sweep=SweepReport(end_s - start_s, depth, 0))
            _record_backfill(counters.backfill, progress, plan, queue_length, state.planned_s)
        statistics.cycles += 1
        statistics.last_us = duration_us
        statistics.longest_us = max(statistics.longest_us, duration_us)
        statistics.total_us += duration_us
        statistics.buckets[bisect.bisect_left(statistics.bounds_ms, duration_us / 1000)] += 1
        statistics.depth += depth
        statistics.queue_length = queue_length
        statistics.started += started
        return duration_us

    def runs_code_of(self, state: State) -> tuple[str, ...]:
        """Return the modules whose hot upgrade invalidates the cached partition access results."""
        return QueueAdmission.__module__, partition_access.__name__

    def code_change(self, old_vsn: Any, state: State, extra: Any) -> State:
        """Discard the cached partition access results after a hot upgrade."""
        state.admission = QueueAdmission()
        return state

    def format_status(self, state: State) -> Any:
        """Return the configured scheduler plugin, the scheduling interval and the cycle statistics."""
        return {"plugin": state.plugin, "interval_s": state.interval_s, **msgspec.structs.asdict(state.statistics)}


def _record_backfill(stats: BackfillStats, progress: Progress, plan: Plan, queue_length: int, now_s: int) -> None:
    """Update the backfill statistics of sdiag, in which one cycle is a complete sweep."""
    backfilled = sum(start.by == "Backfill" for start in plan.starts)
    stats.started_jobs += backfilled
    stats.started_jobs_since_reset += backfilled
    stats.is_active = progress.is_sweeping
    if (sweep := progress.finished_sweep) is not None:
        stats.add(int(sweep.duration_s * 1e6), queue_length, sweep.evaluated, queue_length, sweep.reserved, now_s)


def _planning_timeout_s(cluster: Cluster) -> float:
    """Return the timeout for sorting the job queue or running a built-in scheduler plugin.

    It grows with the number of pending jobs.
    """
    return PLUGIN_TIMEOUT_S * max(1, len(cluster.pending) / JOBS_PER_TIMEOUT)
