"""Find the time-driven work that is due. The leader calls this pure code once a second."""

from collections.abc import Container, Iterator
from itertools import islice
from typing import NamedTuple

from flurm.core import commands as c
from flurm.core import failover_grace
from flurm.core.burst_buffer import script_results as buffer_results
from flurm.core.jobs import interactive, warning_signal
from flurm.core.jobs.lifecycle import needs_wake
from flurm.core.jobs.overdue import is_out_of_time, is_past_deadline
from flurm.core.nodes import job_boot_tick
from flurm.core.nodes.admin_states import RESUME_AFTER_EXPIRED
from flurm.core.nodes.health import evidence
from flurm.core.nodes.power import power_save as power
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import REMINDERS, JobState
from flurm.core.records.jobs import Job
from flurm.core.scripts import triggers
from flurm.core.scripts.mail import reminders_due
from flurm.core.select.node_names import compress
from flurm.core.steps import time_limits

MAX_PURGE_BATCH = 10_000
"""The most jobs that one command purges, because all other commands wait behind it."""
PURGE_SCAN_JOBS_PER_S = 20_000
"""With more finished jobs than this, the purge scan runs less often than once a second."""


class DueWork(NamedTuple):
    """The timeouts, purges, warnings and periodic ticks that are due at one moment."""

    timed_out: tuple[int, ...]
    past_deadline: tuple[int, ...]
    purgeable: tuple[int, ...]
    wake: bool
    reminders: tuple[int, ...] = ()
    triggers: bool = False
    reboots: bool = False
    steps: tuple[tuple[int, int], ...] = ()
    last_purge_scan_s: int = 0
    """The time of the last complete scan of finished jobs."""
    power: bool = False
    buffers: bool = False
    nodes_to_resume: tuple[str, ...] = ()
    """The nodes whose ResumeAfter has expired."""

    srun_completions: tuple[c.BatchEnded, ...] = ()
    """Job completions that srun could not report."""
    drains: tuple[c.QuarantineNode, ...] = ()

    def without_limits_of(self, job_ids: Container[int]) -> DueWork:
        """Return the work without the time limits, and their warnings, of the given jobs."""
        return self._replace(
            timed_out=tuple(job_id for job_id in self.timed_out if job_id not in job_ids),
            reminders=tuple(job_id for job_id in self.reminders if job_id not in job_ids),
            steps=tuple(step for step in self.steps if step[0] not in job_ids),
        )

    def commands(self, now_s: int) -> Iterator[c.AnyCommand]:
        """Yield the commands that perform the due work."""
        yield from self.srun_completions
        yield from self.drains
        if self.reminders:
            yield c.SendTimeLimitWarnings(now_s=now_s, ids=self.reminders)
        if self.timed_out:
            yield c.ExpireJobs(now_s=now_s, ids=self.timed_out, recheck_expiry=True)
        if self.past_deadline:
            yield c.ExpireJobs(now_s=now_s, ids=self.past_deadline, state=JobState.DEADLINE, recheck_expiry=True)
        if self.purgeable:
            yield c.PurgeJobs(now_s=now_s, ids=self.purgeable)
        if self.steps:
            yield c.ExpireSteps(now_s=now_s, steps=self.steps)
        if self.triggers:
            yield c.RunTriggers(now_s=now_s)
        if self.reboots:
            yield c.RebootTick(now_s=now_s)
        if self.nodes_to_resume:
            yield c.UpdateNode(now_s=now_s, user_id=0, names=compress(self.nodes_to_resume), state=RESUME_AFTER_EXPIRED)
        if self.power:
            yield c.PowerSaveTick(now_s=now_s)
        if self.buffers:
            yield c.BurstBufferTick(now_s=now_s)
        if self.wake:
            yield c.WakeJobs(now_s=now_s)


def find_due_work(
    cluster: Cluster, now_s: int, last_purge_scan_s: int = 0, leader_since_s: int = 0, clock_ahead_s: int = 0
) -> DueWork:
    """Return the job and step timeouts, purges, warnings and periodic ticks that are due at `now_s`.

    `last_purge_scan_s` comes from the previous result. `leader_since_s` starts the failover grace period
    (`flurm.core.failover_grace`). If this controller's clock is `clock_ahead_s` ahead of the majority's, time limits
    use the majority's time.
    """
    if clock_ahead_s:
        by_majority = find_due_work(cluster, now_s - clock_ahead_s, last_purge_scan_s, leader_since_s - clock_ahead_s)
        return find_due_work(cluster, now_s, last_purge_scan_s, leader_since_s)._replace(
            timed_out=by_majority.timed_out,
            past_deadline=by_majority.past_deadline,
            reminders=by_majority.reminders,
            steps=by_majority.steps,
        )
    completions = {end.job_id: end for end in interactive.unreported_completions(cluster, now_s)}
    timed_out, past_deadline, reminders = _check_running_jobs(cluster, now_s, leader_since_s, completions)
    wake = False
    for job_id in cluster.timed:
        job = cluster.jobs[job_id]
        if job.spec.deadline_s and is_past_deadline(cluster, job, now_s):
            past_deadline.append(job_id)
        else:
            wake = wake or needs_wake(cluster, job, now_s)
    purgeable: tuple[int, ...] = ()
    if abs(now_s - last_purge_scan_s) >= len(cluster.ended) // PURGE_SCAN_JOBS_PER_S and not _should_delay_purge(
        cluster, leader_since_s, now_s
    ):
        purgeable = tuple(islice(_purgeable_job_ids(cluster, now_s), MAX_PURGE_BATCH))
        last_purge_scan_s = now_s if len(purgeable) < MAX_PURGE_BATCH else 0
    return DueWork(
        tuple(timed_out), tuple(past_deadline), purgeable, wake, tuple(reminders),
        triggers.is_tick_due(cluster, now_s), job_boot_tick.is_tick_due(cluster, now_s, leader_since_s),
        time_limits.overdue_steps(cluster, now_s, leader_since_s), last_purge_scan_s,
        power.is_tick_due(cluster, now_s), buffer_results.is_tick_due(cluster, now_s),
        tuple(sorted(node.name for node in cluster.nodes.values() if 0 < node.resume_s <= now_s)),
        tuple(completions.values()),
        drains=tuple(evidence.due_drains(cluster, now_s)),
    )  # fmt: skip


def _check_running_jobs(
    cluster: Cluster, now_s: int, leader_since_s: int, completed: Container[int]
) -> tuple[list[int], list[int], list[int]]:
    """Return the ids of running jobs that are (out of time, past their deadline, due a mail or warning signal)."""
    settings = cluster.settings
    timed_out: list[int] = []
    past_deadline: list[int] = []
    reminders: list[int] = []
    for job_id in [job_id for job_id, until_s in cluster.active.items() if until_s <= now_s]:
        job = cluster.jobs[job_id]
        if job.state is not JobState.RUNNING or (settings.power is not None and _is_clock_paused(job, now_s)):
            continue
        if failover_grace.job_may_have_ended(cluster, job, leader_since_s, now_s) or _is_end_report_delayed(
            cluster, job, now_s
        ):
            if warning_signal.is_due(cluster, job, now_s):  # if the job is still running, its warning must not be late
                reminders.append(job_id)
            continue
        if job_id in completed:
            continue
        wants_mail = job.spec.mail_type & REMINDERS and reminders_due(job, now_s)
        if wants_mail:
            reminders.append(job_id)
        if is_out_of_time(cluster, job, now_s):
            timed_out.append(job_id)
        elif is_past_deadline(cluster, job, now_s):
            past_deadline.append(job_id)
        elif not wants_mail and warning_signal.is_due(cluster, job, now_s):
            reminders.append(job_id)
    return timed_out, past_deadline, reminders


def _is_clock_paused(job: Job, now_s: int) -> bool:
    """Return whether the job is waiting for nodes to power up and has not reached its deadline."""
    return job.awaits_power_up and not 0 < job.spec.deadline_s <= now_s


def _is_end_report_delayed(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether an overdue job may have ended in time while its first node could not report."""
    if now_s < job.end_s or job.preempted_s or not job.is_launched:
        return False
    return failover_grace.is_report_delayed(cluster.nodes[job.node_names[0]], job.start_s, job.end_s, now_s)


def _should_delay_purge(cluster: Cluster, leader_since_s: int, now_s: int) -> bool:
    """Return whether clients may not yet have seen the result of jobs that ended before a failover."""
    if not failover_grace.is_in_grace_period(
        0, leader_since_s, now_s, min(failover_grace.CLIENT_GRACE_S, cluster.settings.min_job_age_s)
    ):
        return False
    return any(end_s < leader_since_s for end_s in cluster.ended.values())


def _purgeable_job_ids(cluster: Cluster, now_s: int) -> Iterator[int]:
    """Yield the ids of jobs that ended at least MinJobAge ago.

    Array tasks and hetjob components are kept until the whole array or hetjob has finished.
    """
    age_s = cluster.settings.min_job_age_s
    if not age_s:
        return
    alive: dict[int, bool] = {}
    for job_id, end_s in cluster.ended.items():
        if now_s - end_s < age_s or job_id in cluster.buffers:
            continue
        job = cluster.jobs[job_id]
        if (array := job.array) is None:
            if not job.is_recurring and not (job.het_components and _has_recent_component(cluster, job, now_s - age_s)):
                yield job_id
            continue
        if array.job_id not in alive:
            alive[array.job_id] = any(
                i not in cluster.ended or i in cluster.buffers for i in cluster.arrays.get(array.job_id, ())
            )
        if not alive[array.job_id]:
            yield job_id


def _has_recent_component(cluster: Cluster, job: Job, since_s: int) -> bool:
    """Return whether a hetjob component is unfinished, ended after `since_s` or has a burst buffer.

    Such a component can still be requeued, which requires the others.
    """
    ids = [component.id for component in cluster.components_of(job)]
    return any(i not in cluster.ended or cluster.ended[i] > since_s or i in cluster.buffers for i in ids)
