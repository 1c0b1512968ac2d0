"""A cluster run ahead on virtual time, by the very rules and policy that run it for real, with nodes that do at once
what they are told, programs that end well at once, nodes that come as soon as they are sent for, and siblings that
leave it every job. Jobs that were there before run to their time limits."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.around.programs import RESUME, RESUME_FAIL, SUSPEND
from flurm.core.effects import Effect, LaunchBatch, Rejected, Reply, RuleFailed, Submitted, TerminateJob
from flurm.core.federation import copies
from flurm.core.jobs import acceptance, deadlines
from flurm.core.jobs.dependencies import Look
from flurm.core.nodes import reboots
from flurm.core.nodes.power import rounds, states
from flurm.core.records.buffers import Function
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, Reason, Sleep
from flurm.core.records.jobs import Dependency, Job, JobSpec
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_node
from flurm.core.recovery import outstanding
from flurm.sched import calendars, reckoning
from flurm.sched.admission import GroupsOf, admitted
from flurm.sched.plan import LOOK_AGAIN_S, Plan
from flurm.sched.policies import Backfill, Policy
from flurm.sched.queue import queue_order

_AWAITED = {RESUME, SUSPEND, RESUME_FAIL, *(each.value for each in Function)}
"""The kinds of programs that jobs or nodes wait for, of those that are begun here."""
NO_END_S = 1 << 62


def end_of(job: Job) -> int:
    """When a run ends. One that is suspended for as far as was looked has `NO_END_S`."""
    return NO_END_S if job.state is JobState.SUSPENDED else job.end_s


class Arrival(NamedTuple):
    """A job to come, and how long it needs."""

    submit_s: int
    run_s: int
    spec: JobSpec


class Replay:
    """`runs` has each job as it was when a run of it ended, `too_late` those whose deadline came first."""

    def __init__(
        self,
        cluster: Cluster,
        now_s: int,
        policies: Iterable[Policy] = (),
        groups_of: GroupsOf = lambda _: frozenset(),
        dampening: int = 1,
    ) -> None:
        settings = cluster.settings.with_(prolog_slurmctld=(), epilog_slurmctld=(), mail_program=None)
        if not any(_delays(cluster)):  # a delay ends when the job that it counts from is forgotten
            settings = settings.with_(min_job_age_s=1)
        self.cluster, self.now_s, self.plan = cluster.with_(settings=settings), now_s, Plan()
        self.runs: list[Job] = []
        self.too_late: list[Job] = []
        self.refused: list[Rejected] = []
        self._policies, self._groups_of, self._dampening = (*policies, Backfill()), groups_of, dampening
        self._needs_s: dict[int, int] = {}
        self._obey(outstanding(cluster))
        self._end_programs({run.kind for run in cluster.programs.values()})

    def moments(self, arrivals: Iterable[Arrival] = (), until_s: int = UNLIMITED) -> Iterator[int]:
        """Go from one moment to the next at which something happens, until nothing does any more."""
        coming = deque(sorted(arrivals, key=lambda each: each.submit_s))
        while True:
            self._let_time_act()
            while coming and coming[0].submit_s <= self.now_s:
                self._submit(coming.popleft())
            self._let_others_act()
            while self._schedule() | self._let_others_act():
                pass
            yield self.now_s
            later = [
                each for each in (*self._events_s(), *([coming[0].submit_s] if coming else [])) if each > self.now_s
            ]
            if not later or min(later) > until_s:
                return
            self.now_s = min(later)

    def do(self, command: c.AnyCommand) -> Reply:
        """Apply a command, and all that nodes would answer."""
        before = self.cluster
        self.cluster, reply, effects = apply(before, command)
        for job_id in (
            each.job_id for each in effects if isinstance(each, TerminateJob) and each.job_id in before.active
        ):
            after = self.cluster.jobs[job_id]
            self.runs.append(
                before.jobs[job_id].with_(state=after.state, end_s=self.now_s, preempted_s=after.preempted_s)
            )
        self._obey(effects)
        return reply

    def _obey(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            match effect:
                case LaunchBatch(job_id):
                    self.do(c.LaunchDone(job_id, self.cluster.jobs[job_id].restarts, now_s=self.now_s))
                case TerminateJob(job_id, nodes):
                    for name in nodes:
                        self.do(c.EpilogDone(job_id, name, now_s=self.now_s))
                case RuleFailed(_, traceback):
                    raise RuntimeError(traceback)

    def _submit(self, arrival: Arrival) -> None:
        command = c.SubmitJob(arrival.spec, strict=True, now_s=self.now_s)
        reply = acceptance.check(self.cluster, command) or self.do(command)
        if isinstance(reply, Submitted):
            self._needs_s[reply.job_id] = max(1, arrival.run_s)
        elif isinstance(reply, Rejected):
            self.refused.append(reply)

    def _ends(self) -> Iterator[tuple[Job, int]]:
        """Running jobs, and when each is done."""
        for job in map(self.cluster.jobs.__getitem__, sorted(self.cluster.active)):
            if job.state is JobState.RUNNING:
                needs_s = self._needs_s.get(job.id, UNLIMITED) - job.pause.ran_s
                yield job, min(job.end_s, (job.pause.since_s or job.start_s) + needs_s)

    def _let_time_act(self) -> None:
        now_s = self.now_s
        for job in [job for job, end_s in self._ends() if end_s <= now_s]:
            self.do(c.BatchEnded(job.id, job.batch_host or "", 0, now_s=now_s))
        due = deadlines.due(self.cluster, now_s)
        self.too_late += (job for job in map(self.cluster.jobs.__getitem__, due.past_deadline) if job.is_pending)
        for command in due.commands(now_s):
            self.do(command)
        while commands := (*calendars.due(self.cluster, now_s), *reckoning.due(self.cluster, now_s, self._dampening)):
            for command in commands:
                self.do(command)

    def _let_others_act(self) -> bool:
        """Programs end, nodes come and go, origins lend their locks; whether anything has."""
        before = self.cluster
        for job_id, claim in before.claims.items():
            self.cluster = copies.answered(self.cluster, job_id, claim.letter, True, self.now_s)
        for name in sorted(before.rebooting):
            if (node := before.nodes[name]).flags & NodeFlag.REBOOT_ISSUED:
                self.cluster = put_node(self.cluster, reboots.come_back(self.cluster, node, self.now_s))
        while self._end_programs(_AWAITED) | self._move_nodes():
            pass
        return self.cluster is not before

    def _end_programs(self, kinds: set[str]) -> bool:
        """Whether there were any. The pools of burst buffers stay as they are known: that question is left open."""
        runs = [run for _, run in sorted(self.cluster.programs.items()) if run.kind in kinds - {Function.POOLS.value}]
        for run in runs:
            done = c.BufferCallDone if run.kind in tuple(Function) else c.ProgramDone
            self.do(done(run.id, now_s=self.now_s))
        return bool(runs)

    def _move_nodes(self) -> bool:
        """A round of power saving, after those have come that were sent for; whether one was due."""
        if self.cluster.settings.power is None:
            return False
        for node in [node for node in self.cluster.nodes.values() if node.sleep is Sleep.WAKING]:
            there = node.with_(flags=node.flags & ~NodeFlag.NO_RESPOND, found=node.found or node.devices)
            self.cluster = put_node(self.cluster, states.awake(there, self.now_s))
        if is_due := rounds.due(self.cluster, self.now_s):
            self.do(c.LookAtPower(now_s=self.now_s))
        return is_due

    def _schedule(self) -> bool:
        """One pass; whether it has made room for another."""
        cluster, order, _ = admitted(self.cluster, queue_order(self.cluster, self.now_s), self._groups_of)
        self.plan = next(filter(None, (policy.plan(cluster, order, self.now_s) for policy in self._policies)))
        before = self.cluster.jobs
        command = self.plan.command(cluster, self.now_s)
        staged = (each for each in command.outlooks if each.reason is Reason.BURST_BUFFER_STAGE_IN)
        self.do(command.with_(outlooks=tuple(staged)))
        return bool(self.plan.preemptions) and self.cluster.jobs is not before

    def _events_s(self) -> Iterator[int]:
        cluster, rules = self.cluster, self.cluster.scheduling
        yield from (end_s for _, end_s in self._ends())
        yield from rounds.moments_s(cluster)
        yield from (node.resume_s for node in (cluster.nodes.values() if cluster.pending else ()))
        timed = [cluster.jobs[job_id] for job_id in cluster.timed]
        yield from (moment_s for job in timed for moment_s in (job.spec.begin_s, job.spec.deadline_s))
        yield from _ends_of_delays_s(cluster, self.now_s)
        if self.plan.wake_s and (self.plan.wake_s != self.now_s + LOOK_AGAIN_S or any(_delays(cluster))):
            yield self.plan.wake_s
        if cluster.active and cluster.pending and (rules.priorities.weights or cluster.accounting.has_limits):
            yield self.now_s + rules.priorities.period_s
        if any(job.state is JobState.SUSPENDED and not job.pause.by_hand for job in cluster.jobs.values()) or (
            "gang" in rules.preempting.modes and self.plan.starts
        ):
            yield self.now_s + rules.preempting.slice_s
        for each in cluster.reservations.values() if cluster.active or cluster.pending else ():
            yield from each.window(self.now_s) or ()


def _delays(cluster: Cluster) -> Iterator[Dependency]:
    """The conditions that count minutes from another job's start."""
    return (each for job_id in cluster.timed for each in cluster.jobs[job_id].dependencies if each.delay_min)


def _ends_of_delays_s(cluster: Cluster, now_s: int) -> Iterator[int]:
    """When their minutes are over, and when the other job is forgotten."""
    look = Look(cluster, now_s)
    for delay in set(_delays(cluster)):
        for other in look.targets(delay):
            yield (other.start_s or other.end_s) + 60 * delay.delay_min
            if other.state.is_finished:
                yield other.end_s + cluster.settings.min_job_age_s
