"""Scheduler engine: decides when to plan, on which snapshot, with which plugin.

Calls    RunCycle -> CycleReport; "status" -> dict
Casts    Changed, from whoever changed something that may let a job start; TookCharge; Reconfigured
Effects  proposes ApplyPlan, Reckon and Rank to the state manager; where no cycle succeeds for long, has consensus hand
         leadership over
Errors   for a plugin that fails or is late the next one plans (`Selection`); what a new engine would die of again costs
         one cycle (`Failures`)

A change plans at once; changes that arrive while a plan is on its way are gathered into the next one. The documented
timer plans as well, because time itself lets jobs start. Jobs that stream into a full cluster are gathered a little.
"""

from __future__ import annotations

import bisect
from typing import Any

import msgspec
import structlog

from actors import messages as m
from actors.environment import ControllerEnvironment
from actors.handing_over import Failing
from actors.names import CONSENSUS, PLUGIN_SUP, QUEUE_MANAGER, STATE_MANAGER
from actors.sched_plugin import BUILT_IN
from actors.tracer import TRACER, Span, Spans
from flurm.bridge.users import groups_of
from flurm.core.commands import ApplyPlan, Reckon
from flurm.core.effects import Planned
from flurm.core.records.cluster import Cluster
from flurm.otp import CallTimeout, GenServer, NoReply, Ok, OtpError, Reply, Response, ResponseDown, Sender, TimerRef
from flurm.raft.events import TransferLeadership
from flurm.sched import reckoning
from flurm.sched.admission import admitted, that_complete
from flurm.sched.pieces import first_piece
from flurm.sched.selection import FIFO, Selection
from flurm.sched.verdict import Plan

PLUGIN_TIMEOUT_S = 30.0
JOBS_A_TIMEOUT = 100_000
"""For a longer queue FLURM's own plugins have so much longer: another one would only begin anew."""
SITE_TIMEOUT_S = 3.0
"""A site's own plugin has so long, and a millisecond for each job."""
MAX_CYCLE_S = 60
BRIEF_S = 0.005
"""No rest follows a cycle that has started jobs and was briefer: the next ones would wait for it on idle CPUs."""
REST_PER_CYCLE = 4.0
"""A cycle is followed by so many times its own length without one: planning takes a fifth of the time at most."""
SAVED_S = 0.1
"""So much of the time that went by without need of a rest counts towards that of a cycle that has started jobs: on a
busy host one in ten is held up by something else."""
REST_UNASKED = 49.0
"""The same for the timer's cycles, which nobody asked for."""
MAX_GATHERING_S = 0.1
"""So it is, up to this long, after a cycle that has only told jobs why they wait, while no node has changed:
or there would be a commit for every few submissions."""
MAX_REST_S = 10.0
RETRY_S = 0.02
BOUNDS_MS = (0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 5000)

log = structlog.get_logger(__name__)


class NotInstalled(Exception):
    """The configuration names a plugin that this controller does not know."""


class PolicyFailed(Exception):
    """A plugin has made no plan."""


class Statistics(msgspec.Struct):
    """Figures of the cycles so far, in microseconds (sdiag shows them)."""

    cycles: int = 0
    last_us: int = 0
    longest_us: int = 0
    total_us: int = 0
    depth: int = 0
    queue_length: int = 0
    started: int = 0
    failures: int = 0
    trouble: str | None = None
    """Why the configured plugin does not plan, since it has failed time and again."""
    bounds_ms: tuple[float, ...] = BOUNDS_MS
    buckets: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BOUNDS_MS) + 1))


class State(msgspec.Struct):
    """Which plugin, what is under way, and the figures."""

    plugin: str
    interval_s: float
    selection: Selection
    timer: TimerRef | None = None
    planned: Cluster | None = None
    planned_s: int = 0
    wake_s: int = 0
    """When that plan is outdated though nothing has changed."""
    proposing: bool = False
    again: bool = False
    waiting: bool = False
    reckoning: bool = False
    resume_s: float = 0.0
    """When the next cycle may begin at the earliest."""
    resume_unasked_s: float = 0.0
    """When the timer may begin one."""
    gathers_until_s: float = 0.0
    """When the next one may begin where no node has changed since `planned`."""
    gathering: TimerRef | None = None
    """Of the cycle that it is `waiting` for, if that was put off until then."""
    failing: Failing = msgspec.field(default_factory=Failing)
    statistics: Statistics = msgspec.field(default_factory=Statistics)
    rest: ApplyPlan | None = None
    """Of the plan of which it is `proposing` a piece."""


class SchedulerEngine(GenServer[ControllerEnvironment]):
    """Turns snapshots of the cluster into start decisions."""

    vsn = 1
    coalesced = (m.Changed,)

    def init(self, args: dict[str, Any]) -> Ok:
        config = self.system.env.config
        state = State(config.scheduler_plugin, config.schedule_interval / 1000, Selection(config.scheduler_plugins))
        before = self.system.env.published.cycles
        if isinstance(before, Statistics):  # a counter never falls
            state.statistics = msgspec.structs.replace(before, trouble=None)
        self.system.env.published.cycles = state.statistics
        state.timer = self.send_after(state.interval_s, "timer")
        self.cast(self.pid, m.Changed())
        return Ok(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        match request:
            case m.RunCycle():
                return Reply(self._cycle(state, force=True), state)
            case "status":
                return Reply(self.format_status(state), state)
        raise NotImplementedError(repr(request))

    def handle_cast(self, message: Any, state: State) -> NoReply:
        if isinstance(message, m.Reconfigured):
            self._follow_configuration(state)
            if state.timer is not None and (left_s := self.cancel_timer(state.timer)) is not None:
                state.timer = self.send_after(min(left_s, state.interval_s), "timer")
            return NoReply(state)
        if isinstance(message, m.Changed | m.TookCharge):
            if isinstance(message, m.TookCharge):
                state.planned = None  # what this controller has planned before is not what the others have done since
                state.failing.succeeded()
            if state.proposing:
                state.again = True
            else:
                self._cycle_soon(state)
            return NoReply(state)
        raise NotImplementedError(repr(message))

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case "cycle":
                state.waiting, state.gathering, state.again = False, None, state.proposing
                if not state.proposing:
                    self._cycle(state)
            case "timer":
                self._follow_configuration(state)
                state.timer = self.send_after(state.interval_s, "timer")
                self._reckon(state)
                if not state.proposing and self.monotonic_s() >= state.resume_unasked_s:
                    self._cycle(state)
            case Response("plan", Planned(terms_version)) if state.rest is not None:
                self._propose(state, state.rest.with_(terms_version=terms_version, now_s=int(self.now_s())))
            case Response("plan") | ResponseDown("plan"):
                state.proposing, state.rest = False, None
                if isinstance(message, ResponseDown) or isinstance(message.value, m.Unavailable):
                    state.planned = None  # nothing of it has happened, so the timer has to try again
                if state.again:
                    state.again = False
                    self._cycle_soon(state)
            case Response("reckoning") | ResponseDown("reckoning"):
                state.reckoning = False
                if self.system.env.published.cluster.ranking.ranked_to == 0:
                    self._reckon(state)  # sprio shows the new priorities already: the first jobs get them at once
            case Response("ranking") | ResponseDown("ranking"):
                state.reckoning = False
            case Response(plugin) | ResponseDown(plugin):
                state.selection.stuck.discard(plugin)
        return NoReply(state)

    def _follow_configuration(self, state: State) -> None:
        config = self.system.env.config
        state.interval_s = config.schedule_interval / 1000
        if state.plugin != config.scheduler_plugin:
            log.info("scheduler plugin changed", plugin=config.scheduler_plugin, before=state.plugin)
            state.plugin, state.selection, state.planned = (
                config.scheduler_plugin,
                Selection(config.scheduler_plugins),
                None,
            )
            state.statistics.trouble = None

    def _cycle_soon(self, state: State) -> None:
        """Plan at once when the cluster is quiet; when cycles take long, leave the others most of the time."""
        is_full = state.planned is not None and state.planned.nodes is self.system.env.published.cluster.nodes
        gathers = is_full and state.gathers_until_s > state.resume_s
        if state.gathering is not None and not gathers and self.cancel_timer(state.gathering) is not None:
            state.waiting, state.gathering = False, None
        if state.waiting:
            return
        state.waiting = True
        rest_s = (state.gathers_until_s if gathers else state.resume_s) - self.monotonic_s()
        if self.system.whereis(PLUGIN_SUP) is None:
            rest_s = RETRY_S
        if rest_s > 0:
            timer = self.send_after(rest_s, "cycle")
            state.gathering = timer if gathers else None
        else:
            self.info(self.pid, "cycle")

    def _cycle(self, state: State, force: bool = False) -> m.CycleReport:
        """A cycle; one that fails has done nothing."""
        with self.system.env.failures.of("scheduling cycles"):
            return self._plan(state, force)
        self._hand_over_if_due(state)
        return m.CycleReport()

    def _plan(self, state: State, force: bool) -> m.CycleReport:
        """Plan on the newest snapshot, if anything is new, and propose what was decided."""
        if not self.system.env.published.in_charge or self.system.env.published.is_starting:
            return m.CycleReport()
        cluster: Cluster = self.system.env.published.cluster
        now_s = int(self.now_s())
        is_quiet = cluster is state.planned and state.planned_s <= now_s < state.wake_s
        if is_quiet and not force and not state.selection.has_one_to_try(self.monotonic_s()):
            return m.CycleReport()
        if self.system.whereis(PLUGIN_SUP) is None:
            self._cycle_soon(state)  # it starts after this process, or is being restarted
            return m.CycleReport()
        began = self.monotonic_s()
        completing = that_complete(cluster, now_s, self.system.env.config.complete_wait)
        try:
            order = self.call(QUEUE_MANAGER, m.QueueOrder(cluster, now_s), _patience_s(cluster))
            may_start = admitted(cluster, order, groups_of, completing)
            plugin, plan = self._first_plan(state, m.MakePlan(may_start.cluster, may_start.order, now_s))
        except (OtpError, PolicyFailed) as error:
            log.error("scheduling cycle failed", reason=str(error))
            self._hand_over_if_due(state)
            return m.CycleReport()
        state.planned, state.planned_s = None if completing else cluster, now_s
        state.wake_s = min(plan.wake_s or now_s + MAX_CYCLE_S, now_s + MAX_CYCLE_S)
        duration_us = self._count(state, plugin, began, len(order), len(plan.starts))
        if plan.considered or not may_start.order:
            self.system.env.published.verdicts = plan.verdicts
        over_budget = self.system.env.published.over_budget.outlooks(cluster)
        plan = msgspec.structs.replace(plan, outlooks=(*plan.outlooks, *may_start.outlooks, *over_budget))
        only_tells = plan.outlooks and not (plan.starts or plan.preemptions)
        state.gathers_until_s = min(state.resume_unasked_s, began + MAX_GATHERING_S) if only_tells else 0.0
        if plan.is_news:
            now = plan.bounded()
            state.proposing, state.again = True, state.again or len(now.starts) < len(plan.starts)
            self._propose(state, now.command(cluster, now_s))
        return m.CycleReport(len(order), len(plan.starts), duration_us, state.proposing)

    def _propose(self, state: State, plan: ApplyPlan) -> None:
        piece, state.rest = first_piece(self.system.env.published.cluster, plan)
        self.send_request(STATE_MANAGER, m.Request(piece), "plan")

    def _first_plan(self, state: State, request: m.MakePlan) -> tuple[str, Plan]:
        """That of the first plugin that has one. Raises PolicyFailed."""
        selection = state.selection
        for name in selection.in_order(self.monotonic_s()):
            try:
                plan = self._ask(name, request, selection)
                selection.succeeded(name)
            except (OtpError, NotInstalled, PolicyFailed) as error:
                log.error("scheduler plugin failed; trying the next plugin", plugin=name, reason=str(error))
                plan, state.statistics.failures = None, state.statistics.failures + 1
                selection.failed(name, str(error), self.monotonic_s())
            state.statistics.trouble = selection.trouble
            if plan is not None:
                return name, plan
        raise PolicyFailed("no scheduler plugin produced a plan (the list of jobs to start)")

    def _ask(self, name: str, request: m.MakePlan, selection: Selection) -> Plan | None:
        self._ensure_plugins(name)
        of_a_site_s = min(PLUGIN_TIMEOUT_S, SITE_TIMEOUT_S + len(request.order) / 1000)
        patience_s = _patience_s(request.cluster) if name in BUILT_IN else of_a_site_s
        try:
            plan = self.call(name, request, patience_s)
        except CallTimeout:
            selection.stuck.add(name)
            self.send_request(name, request, name)  # its answer only tells that the plugin is back
            raise
        if plan is None or isinstance(plan, Plan):
            return plan
        raise PolicyFailed(
            plan.why if isinstance(plan, m.NoPlan) else f"the scheduler plugin returned {plan!r:.60} instead of a Plan"
        )

    def _reckon(self, state: State) -> None:
        """Have usage and priorities brought up to date, one command after the other."""
        env = self.system.env
        if env.published.in_charge and not state.reckoning:
            with env.failures.of("recalculating job priorities"):
                now_s, dampening = int(self.now_s()), env.config.fair_share_dampening_factor
                for command in reckoning.due(env.published.cluster, now_s, dampening, env.published.in_charge_s):
                    state.reckoning = True
                    tag = "reckoning" if isinstance(command, Reckon) else "ranking"
                    self.send_request(STATE_MANAGER, m.Request(command), tag)

    def _hand_over_if_due(self, state: State) -> None:
        """After a cycle that has failed: what keeps this controller from planning may not be there on another one."""
        if state.failing.is_reason_to_go(self.monotonic_s()) and len(self.system.env.published.members.voters) > 1:
            log.error("scheduling cycles keep failing on this controller; transferring leadership")
            self.send_request(CONSENSUS, TransferLeadership(), "hand over")

    def _ensure_plugins(self, wanted: str) -> None:
        """Start the plugins that are not there: the first time, and after their supervisor was restarted."""
        known = {**BUILT_IN, **self.system.env.scheduler_plugins}
        if wanted not in known:
            raise NotInstalled(f"scheduler plugin {wanted} is not installed")
        for name in {*BUILT_IN, wanted}:
            if self.system.whereis(name) is None:
                try:
                    self.system.start_child(PLUGIN_SUP, {"policy": known[name]}, name)
                except OtpError:
                    if self.system.whereis(name) is None:  # else its supervisor has just restarted it
                        raise

    def _count(self, state: State, plugin: str, began: float, depth: int, started: int) -> int:
        """Note a cycle that has just succeeded; its microseconds."""
        ended, statistics, counters = self.monotonic_s(), state.statistics, self.system.env.counters
        duration_us = int((ended - began) * 1e6)
        state.failing.succeeded()
        state.resume_s = resumes_s(state.resume_s, began, ended, has_started=bool(started))
        state.resume_unasked_s = ended + min(REST_UNASKED * (ended - began), MAX_REST_S)
        figures: dict[str, str | int] = {"plugin": plugin, "queue": depth, "started": started}
        self.cast(TRACER, Spans((Span("schedule", self.now_s() - duration_us / 1e6, duration_us, figures),)))
        counters.scheduler.add(duration_us, depth, depth)
        counters.jobs_started += started
        if plugin != FIFO:
            counters.backfill.add(duration_us, depth, depth, depth, 0, state.planned_s)
        statistics.cycles += 1
        statistics.last_us = duration_us
        statistics.longest_us = max(statistics.longest_us, duration_us)
        statistics.total_us += duration_us
        statistics.buckets[bisect.bisect_left(statistics.bounds_ms, duration_us / 1000)] += 1
        statistics.depth += depth
        statistics.queue_length = depth
        statistics.started += started
        return duration_us

    def format_status(self, state: State) -> Any:
        return {"plugin": state.plugin, "interval_s": state.interval_s, **msgspec.structs.asdict(state.statistics)}


def resumes_s(allowed_s: float, began_s: float, ended_s: float, *, has_started: bool) -> float:
    """When the cycle after this one may begin, which was allowed to at `allowed_s`; that may be in the past."""
    took_s = ended_s - began_s
    rest_s = min(REST_PER_CYCLE * took_s, MAX_REST_S)
    if not has_started:
        return ended_s + rest_s
    saved_s = min(max(began_s - allowed_s, 0), SAVED_S)
    return ended_s - saved_s + (0 if took_s < BRIEF_S else rest_s)


def _patience_s(cluster: Cluster) -> float:
    return PLUGIN_TIMEOUT_S * max(1, len(cluster.pending) / JOBS_A_TIMEOUT)
