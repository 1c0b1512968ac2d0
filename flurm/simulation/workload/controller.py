"""A controller in virtual time: the real state machine, queue and incremental planner, with instant nodes."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator

from flurm.bridge.jobs.fair_sharing import without_unknown_names
from flurm.core import commands as c
from flurm.core.effects import Rejected, Submitted
from flurm.core.jobs import validation
from flurm.core.jobs.targets import ArrayRequest
from flurm.core.records.bits import as_mask
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.occupancy import vacate_node
from flurm.core.records.record import UNLIMITED
from flurm.core.records.tables import put_job
from flurm.sched.diagnostics.what_if import NO_END_S, WhatIfSimulation
from flurm.sched.partition_access import GroupLookup
from flurm.sched.policies import Backfill, Fifo, Policy, run_policy
from flurm.sched.queue import PendingQueue
from flurm.sched.queue_admission import QueueAdmission
from flurm.simulation.workload.requests import Submission
from flurm.simulation.workload.traces import TraceJob

UPDATE_GAP_S, EMPTY_QUEUE_UPDATE_GAP_S = 900, 3600
"""The longest time between two priority updates while jobs run, unless PriorityCalcPeriod is longer."""


class ReplayController(WhatIfSimulation):
    """A simulation that schedules submissions as the scheduler engine does."""

    def __init__(
        self, cluster: Cluster, now_s: int, policies: Iterable[Policy], groups_of: GroupLookup, dampening: int
    ) -> None:
        """Start with an idle cluster. The arguments are as for `WhatIfSimulation`."""
        super().__init__(cluster, now_s, policies, groups_of, dampening)
        self.refused = Counter[Refusal]()
        """The numbers of jobs and array tasks that were rejected at submission."""
        self._recorded: dict[int, tuple[TraceJob, ...]] = {}
        self._queue, self._admission = PendingQueue(self.cluster, now_s, defers=False), QueueAdmission()
        for policy in self._policies:
            if isinstance(policy, Policy):
                policy.plan_lazily()
        scheduling = cluster.scheduling
        self._has_priority_updates = bool(scheduling.priorities.weights or cluster.accounting.enforces_limits)
        if not self._has_priority_updates and {*map(type, self._policies)} <= {Backfill, Fifo}:
            # Nothing reads the usage, so it need not decay.
            priorities = scheduling.priorities.with_(period_s=UNLIMITED)
            self.cluster = self.cluster.with_(scheduling=scheduling.with_(priorities=priorities))

    def recorded(self, job: Job) -> TraceJob:
        """Return the trace job that a simulated job or array task stands for."""
        return self._recorded[job.array.job_id][job.array.task_id or 0] if job.array else self._recorded[job.id][0]

    def replay(self, submissions: Iterable[Submission]) -> Iterator[int]:
        """Run until no event remains, yielding the time of each. The submissions must be in order of time."""
        upcoming, has_due_events = deque(submissions), True
        while True:
            if has_due_events:
                self._settle()
            while upcoming and upcoming[0].submit_s <= self.now_s:
                self._submit_recorded(upcoming.popleft())
                self._settle()
            yield self.now_s
            own_s = min((time_s for time_s in self._event_times_s() if time_s > self.now_s), default=NO_END_S)
            if (event_s := min(own_s, upcoming[0].submit_s if upcoming else NO_END_S)) == NO_END_S:
                return
            self.now_s = self._update_priorities_until(event_s) if self._has_priority_updates else event_s
            has_due_events = self.now_s == own_s or self.now_s < event_s

    def _update_priorities_until(self, event_s: int) -> int:
        """Advance towards the next event, and return its time or that of an earlier priority update.

        Each event sees the priorities of the controller's last periodic update. Most of the updates before that one
        are left out, because they seldom start a job and a month has 43,200 of them.
        """
        cluster, period_s = self.cluster, max(1, self.cluster.scheduling.priorities.period_s)
        calculated_s = cluster.priority_state.calculated_s or cluster.configured_s
        last_s = event_s - (event_s - calculated_s) % period_s
        gap_s = UPDATE_GAP_S if cluster.pending else EMPTY_QUEUE_UPDATE_GAP_S
        if cluster.active and self.now_s < (next_s := calculated_s + max(1, gap_s // period_s) * period_s) < last_s:
            return next_s
        if self.now_s < last_s < event_s:
            self.now_s = last_s
            self._apply_due_events()
        return event_s

    def _periodic_update_times_s(self) -> Iterator[int]:
        """Yield nothing, because `_update_priorities_until` decides."""
        return iter(())

    def _settle(self) -> None:
        """Do everything that is due now."""
        overdue = (job for job, end_s in self._expected_ends() if end_s <= self.now_s < self._natural_end_s(job))
        if job_ids := tuple(job.id for job in overdue):  # A time limit or a grace time has cut their runs short.
            self.execute(c.ExpireJobs(job_ids, now_s=self.now_s))
        self._apply_due_events()
        self._simulate_external_events()
        while self._schedule() | self._simulate_external_events():
            pass

    def _submit_recorded(self, submission: Submission) -> None:
        first, count = submission.jobs[0], len(submission.jobs)
        array = ArrayRequest(as_mask((1 << count) - 1), first.array_throttle, 1) if count > 1 else None
        spec = without_unknown_names(self.cluster, submission.spec)
        command = c.SubmitJob(spec, array=array, strict=True, now_s=self.now_s)
        reply = validation.validate_submission(self.cluster, command) or self.execute(command)
        if isinstance(reply, Submitted):
            self._recorded[reply.job_id] = submission.jobs
        elif isinstance(reply, Rejected):
            self.refused[reply.code] += count

    def _finish_epilogs(self, job_id: int, nodes: tuple[str, ...]) -> None:
        """Release all nodes but the last without a command each, which would take a tenth of the replay's time."""
        cluster, job = self.cluster, self.cluster.jobs[job_id]
        if len(nodes) > 1 and job.completing == cluster.mask_of(nodes):
            for name in nodes[:-1]:
                cluster = vacate_node(cluster, job, cluster.nodes[name], self.now_s)
            nodes = nodes[-1:]
            self.cluster = put_job(cluster, job.with_(completing=cluster.mask_of(nodes)))
        super()._finish_epilogs(job_id, nodes)

    def _expected_ends(self) -> Iterator[tuple[Job, int]]:
        for job in map(self.cluster.jobs.__getitem__, sorted(self.cluster.active)):
            if job.state is JobState.RUNNING:
                yield job, min(job.end_s, self._natural_end_s(job))

    def _natural_end_s(self, job: Job) -> int:
        return (job.suspension.since_s or job.start_s) + self.recorded(job).run_s - job.suspension.ran_s

    def _schedule(self) -> bool:
        """Run and apply one scheduling cycle. Return whether it has left work for another."""
        before, now_s = self.cluster, self.now_s
        if not before.pending:
            return False
        self._queue = self._queue.advance(before, now_s)
        cluster, order, _ = self._admission.admit(before, self._queue.packed_order, self._groups_of, now_s=now_s)
        self.plan = plan = next(filter(None, (run_policy(policy, cluster, order, now_s) for policy in self._policies)))
        staged = tuple(update for update in plan.outlooks if update.reason is Reason.BURST_BUFFER_STAGE_IN)
        if plan.starts or plan.preemptions or plan.site_factors or staged:
            self.execute(plan.command(cluster, now_s).with_(pending_updates=staged))
        # A start can bring a blocked job's owner to a limit, which frees the resources that were reserved for it.
        backfill = before.scheduling.backfill
        has_limits = before.accounting.enforces_limits or backfill.max_job_start or backfill.max_backfill_starts
        return bool(plan.preemptions or (plan.starts and has_limits)) and self.cluster.jobs is not before.jobs
