"""What-if simulation: run a cluster forward in virtual time with its real state machine and policy.

Nodes execute requests and power up instantly, programs succeed instantly, and federation siblings leave every job to
this cluster. Jobs that already exist run until their time limits.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Effect, LaunchBatch, Rejected, Reply, RuleFailed, Submitted, TerminateJob
from flurm.core.federation import sibling_jobs
from flurm.core.jobs import timers, validation
from flurm.core.jobs.dependencies import DependencyEvaluator
from flurm.core.nodes import reboots
from flurm.core.nodes.power import power_save, states
from flurm.core.records.burst_buffer import BufferFunction
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, Reason, SleepState
from flurm.core.records.jobs import Dependency, Job, JobSpec
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_node
from flurm.core.recovery import outstanding_effects
from flurm.core.scripts.prolog_epilog import RESUME, RESUME_FAIL, SUSPEND
from flurm.sched import local_time
from flurm.sched.partition_access import GroupLookup, admit_queue
from flurm.sched.plan import RECHECK_INTERVAL_S, Plan
from flurm.sched.policies import Backfill, Policy
from flurm.sched.priority import decay
from flurm.sched.queue import PendingQueue, unpacked

_BLOCKING_PROGRAMS = {RESUME, SUSPEND, RESUME_FAIL, *(each.value for each in BufferFunction)}
"""The program kinds started during a simulation that jobs or nodes wait for."""
NO_END_S = 1 << 62
FORECAST_TOLERANCE = 0.1
"""A forecast may notice a change of priorities late by this share of the time for which no job has started."""


def run_end_s(job: Job) -> int:
    """Return the end time of a simulated job run, or the far-future `NO_END_S` if it is suspended."""
    return NO_END_S if job.state is JobState.SUSPENDED else job.end_s


class Arrival(NamedTuple):
    """A future job submission and its actual run time."""

    submit_s: int
    run_s: int
    spec: JobSpec


class WhatIfSimulation:
    """A simulation of a cluster's future schedule in virtual time.

    `runs` collects each job as it was when a run ended. `missed_deadline` collects jobs whose deadline passed while
    they were pending.
    """

    def __init__(
        self,
        cluster: Cluster,
        now_s: int,
        policies: Iterable[Policy] = (),
        groups_of: GroupLookup = lambda _: frozenset(),
        dampening: int = 1,
    ) -> None:
        """Start simulating from `cluster` at `now_s`, completing its outstanding node requests and programs.

        `policies` are tried in order, before backfill. `groups_of` returns a uid's Unix groups. `dampening` is
        FairShareDampeningFactor.
        """
        settings = cluster.settings.with_(prolog_slurmctld=(), epilog_slurmctld=(), mail_program=None)
        if not any(_delayed_dependencies(cluster)):  # Purging a job would end dependency delays on it early.
            settings = settings.with_(min_job_age_s=1)
        self.cluster, self.now_s, self.plan = cluster.with_(settings=settings), now_s, Plan()
        self.runs: list[Job] = []
        self.missed_deadline: list[Job] = []
        self.rejected: list[Rejected] = []
        self._policies, self._groups_of, self._dampening = (*policies, Backfill()), groups_of, dampening
        for policy in self._policies:
            if isinstance(policy, Policy):
                policy.use_controller_defaults()
        self._run_times_s: dict[int, int] = {}
        self._is_forecast, self._last_start_s = False, now_s
        self._last_queue: PendingQueue | None = None
        self._simulate_effects(outstanding_effects(cluster))
        self._finish_programs({run.kind for run in cluster.programs.values()})

    def iter_event_times(self, arrivals: Iterable[Arrival] = (), until_s: int = UNLIMITED) -> Iterator[int]:
        """Advance from event to event, yielding each time, until no event remains up to `until_s`."""
        upcoming = deque(sorted(arrivals, key=lambda item: item.submit_s))
        while True:
            self._apply_due_events()
            while upcoming and upcoming[0].submit_s <= self.now_s:
                self._submit(upcoming.popleft())
            self._simulate_external_events()
            while self._schedule() | self._simulate_external_events():
                pass
            yield self.now_s
            later = [
                item
                for item in (*self._event_times_s(), *([upcoming[0].submit_s] if upcoming else []))
                if item > self.now_s
            ]
            if not later or min(later) > until_s:
                return
            self.now_s = min(later)

    def run_until(self, until_s: int, is_out_of_time: Callable[[], bool]) -> int | None:
        """Advance up to `until_s`. If the computation runs out of time first, return the time that it has reached."""
        self._is_forecast = True
        for time_s in self.iter_event_times(until_s=until_s):
            if is_out_of_time():
                return time_s if self.cluster.pending else None
        return None

    def started_runs(self) -> list[Job]:
        """Return the runs that have ended so far, and then those in progress."""
        return [*self.runs, *map(self.cluster.jobs.__getitem__, self.cluster.active)]

    def execute(self, command: c.AnyCommand) -> Reply:
        """Apply a command and the simulated node responses to its effects, and return its reply."""
        before = self.cluster
        self.cluster, reply, effects = apply(before, command)
        for job_id in (
            effect.job_id for effect in effects if isinstance(effect, TerminateJob) and effect.job_id in before.active
        ):
            after = self.cluster.jobs[job_id]
            self.runs.append(
                before.jobs[job_id].with_(state=after.state, end_s=self.now_s, preempted_s=after.preempted_s)
            )
        self._simulate_effects(effects)
        return reply

    def _simulate_effects(self, effects: Iterable[Effect]) -> None:
        """Complete job launches and terminations immediately, as if the nodes had replied.

        Raise RuntimeError if an effect reports an exception in the state machine.
        """
        for effect in effects:
            match effect:
                case LaunchBatch(job_id):
                    self.execute(c.LaunchDone(job_id, self.cluster.jobs[job_id].restarts, now_s=self.now_s))
                case TerminateJob(job_id, nodes):
                    self._finish_epilogs(job_id, nodes)
                case RuleFailed(_, traceback):
                    raise RuntimeError(traceback)

    def _finish_epilogs(self, job_id: int, nodes: tuple[str, ...]) -> None:
        """Report that these nodes have cleaned up after a job."""
        for name in nodes:
            self.execute(c.EpilogDone(job_id, name, now_s=self.now_s))

    def _submit(self, arrival: Arrival) -> None:
        """Submit an arriving job and record its run time or its rejection."""
        command = c.SubmitJob(arrival.spec, strict=True, now_s=self.now_s)
        reply = validation.validate_submission(self.cluster, command) or self.execute(command)
        if isinstance(reply, Submitted):
            self._run_times_s[reply.job_id] = max(1, arrival.run_s)
        elif isinstance(reply, Rejected):
            self.rejected.append(reply)

    def _expected_ends(self) -> Iterator[tuple[Job, int]]:
        """Yield each running job with the time at which it will finish."""
        for job in map(self.cluster.jobs.__getitem__, sorted(self.cluster.active)):
            if job.state is JobState.RUNNING:
                remaining_s = self._run_times_s.get(job.id, UNLIMITED) - job.suspension.ran_s
                yield job, min(job.end_s, (job.suspension.since_s or job.start_s) + remaining_s)

    def _apply_due_events(self) -> None:
        """End finished jobs and apply the deadline, calendar and priority commands that are due."""
        now_s = self.now_s
        for job in [job for job, end_s in self._expected_ends() if end_s <= now_s]:
            self.execute(c.BatchEnded(job.id, job.batch_host or "", 0, now_s=now_s))
        due = timers.find_due_work(self.cluster, now_s)
        self.missed_deadline += (job for job in map(self.cluster.jobs.__getitem__, due.past_deadline) if job.is_pending)
        for command in due.commands(now_s):
            self.execute(command)
        while commands := (
            *local_time.due_calendar_commands(self.cluster, now_s),
            *decay.due_priority_commands(self.cluster, now_s, self._dampening),
        ):
            for command in commands:
                self.execute(command)

    def _simulate_external_events(self) -> bool:
        """Grant federation locks and finish reboots, programs and power changes. Return whether any occurred."""
        before = self.cluster
        for job_id, request in before.lock_requests.items():
            self.cluster = sibling_jobs.handle_lock_reply(
                self.cluster, job_id, request.message_number, True, self.now_s
            )
        for name in sorted(before.rebooting):
            if (node := before.nodes[name]).flags & NodeFlag.REBOOT_ISSUED:
                self.cluster = put_node(self.cluster, reboots.complete_reboot(self.cluster, node, self.now_s))
            elif (boot := node.job_boot) is not None and not boot.has_returned:
                facts = (node.facts or NodeFacts()).with_(active_helper_features=boot.features)
                self.cluster = put_node(self.cluster, node.with_(facts=facts, job_boot=boot.with_(has_returned=True)))
        if any(before.nodes[name].job_boot for name in before.rebooting):
            self.execute(c.RebootTick(now_s=self.now_s))
        while self._finish_programs(_BLOCKING_PROGRAMS) | self._simulate_power_saving():
            pass
        return self.cluster is not before

    def _finish_programs(self, kinds: set[str]) -> bool:
        """Complete the running external programs of these kinds, such as ResumeProgram, with success.

        Return whether there were any. Burst buffer pool queries stay unanswered, so that the known pools remain
        unchanged.
        """
        runs = [
            run for _, run in sorted(self.cluster.programs.items()) if run.kind in kinds - {BufferFunction.POOLS.value}
        ]
        for run in runs:
            done = c.BufferCallDone if run.kind in tuple(BufferFunction) else c.ProgramDone
            self.execute(done(run.id, now_s=self.now_s))
        return bool(runs)

    def _simulate_power_saving(self) -> bool:
        """Bring up the waking nodes and run a power saving round if due. Return whether one ran."""
        if self.cluster.settings.power is None:
            return False
        for node in [node for node in self.cluster.nodes.values() if node.sleep is SleepState.WAKING]:
            responding = node.with_(
                flags=node.flags & ~NodeFlag.NO_RESPOND, reported_gres=node.reported_gres or node.devices
            )
            self.cluster = put_node(self.cluster, states.mark_powered_up(responding, self.now_s))
        if is_due := power_save.is_tick_due(self.cluster, self.now_s):
            self.execute(c.PowerSaveTick(now_s=self.now_s))
        return is_due

    def _schedule(self) -> bool:
        """Run and apply one scheduling cycle. Return whether its preemptions call for another."""
        known, now_s = self._last_queue, self.now_s
        self._last_queue = known.advance(self.cluster, now_s) if known else PendingQueue(self.cluster, now_s)
        cluster, order, _ = admit_queue(self.cluster, self._last_queue.order, self._groups_of)
        self.plan = next(filter(None, (policy.plan(cluster, unpacked(order), self.now_s) for policy in self._policies)))
        before = self.cluster.jobs
        if self.plan.starts:
            self._last_start_s = self.now_s
        command = self.plan.command(cluster, self.now_s)
        staged = (update for update in command.pending_updates if update.reason is Reason.BURST_BUFFER_STAGE_IN)
        self.execute(command.with_(pending_updates=tuple(staged)))
        return bool(self.plan.preemptions) and self.cluster.jobs is not before

    def _event_times_s(self) -> Iterator[int]:
        """Yield the times at which the simulated state may change."""
        cluster = self.cluster
        yield from (end_s for _, end_s in self._expected_ends())
        yield from power_save.wakeup_times_s(cluster)
        yield from (node.resume_s for node in (cluster.nodes.values() if cluster.pending else ()))
        timed = [cluster.jobs[job_id] for job_id in cluster.timed]
        yield from (time_s for job in timed for time_s in (job.spec.begin_s, job.spec.deadline_s))
        yield from _delay_end_times_s(cluster, self.now_s)
        yield from self._scheduler_wakeups_s()
        for reservation in cluster.reservations.values() if cluster.active or cluster.pending else ():
            yield from reservation.next_window(self.now_s) or ()

    def _scheduler_wakeups_s(self) -> Iterator[int]:
        """Yield the times of the plan's wakeup, the next priority calculation and the next gang time slice."""
        cluster, settings = self.cluster, self.cluster.scheduling
        if self.plan.wake_s and (
            self.plan.wake_s != self.now_s + RECHECK_INTERVAL_S or any(_delayed_dependencies(cluster))
        ):
            yield self.plan.wake_s
        yield from self._periodic_update_times_s()
        if any(job.state is JobState.SUSPENDED and not job.suspension.is_manual for job in cluster.jobs.values()) or (
            "gang" in settings.preemption.modes and self.plan.starts
        ):
            yield self.now_s + settings.preemption.slice_s

    def _periodic_update_times_s(self) -> Iterator[int]:
        """Yield the time of the next priority calculation, if it could let a job start."""
        cluster, priorities = self.cluster, self.cluster.scheduling.priorities
        if cluster.active and cluster.pending and (priorities.weights or cluster.accounting.enforces_limits):
            # A week has 2,016 periods, and a job that a quota blocks would have a forecast compute all of them.
            quiet_s = self.now_s - self._last_start_s if self._is_forecast else 0
            yield self.now_s + max(1, int(quiet_s * FORECAST_TOLERANCE) // priorities.period_s) * priorities.period_s


def _delayed_dependencies(cluster: Cluster) -> Iterator[Dependency]:
    """Yield the dependencies that wait a number of minutes after another job's start."""
    return (
        dependency
        for job_id in cluster.timed
        for dependency in cluster.jobs[job_id].dependencies
        if dependency.delay_min
    )


def _delay_end_times_s(cluster: Cluster, now_s: int) -> Iterator[int]:
    """Yield the times at which dependency delays expire or their target jobs are purged."""
    evaluator = DependencyEvaluator(cluster, now_s)
    for delay in set(_delayed_dependencies(cluster)):
        for other in evaluator.targets(delay):
            yield (other.start_s or other.end_s) + 60 * delay.delay_min
            if other.state.is_finished:
                yield other.end_s + cluster.settings.min_job_age_s
