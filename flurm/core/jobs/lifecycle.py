"""The job state machine.

    PENDING --start--> RUNNING --script exits--> COMPLETED | FAILED
    PENDING | RUNNING --cancel--> CANCELLED        RUNNING --time limit--> TIMEOUT
    RUNNING --node lost--> NODE_FAIL               RUNNING | finished --requeue--> PENDING
    RUNNING --preempt--> PREEMPTED                 RUNNING <--> SUSPENDED, which ends in the same ways

`TRANSITIONS` lists every allowed transition. Two flags accompany the state. CONFIGURING is set while PrologSlurmctld
runs (`flurm.core.scripts.prolog_epilog`). COMPLETING is set from the end of a run until every node has cleaned up and
EpilogSlurmctld has finished, and on a requeued job until its previous run cannot execute (`flurm.core.fencing`).
"""

import os
from collections.abc import Iterable
from functools import partial

from flurm.core.commands import (
    BatchEnded,
    EpilogDone,
    ExpireJobs,
    LaunchDone,
    PrologAccepted,
    PrologDone,
    PurgeJobs,
    SubmitterGone,
)
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, JobEnded, PingNodes, ProbeJobNodes, ScheduleSoon, SrunEvent, TerminateJob
from flurm.core.fencing import lost_runs
from flurm.core.jobs import accounts, expedite, implicit_time_limit, interactive, qos_lists, retries, run_reports, runs
from flurm.core.jobs.dependents import evaluate_before_purge, reevaluate, should_kill_unsatisfied
from flurm.core.jobs.overdue import is_out_of_time, is_past_deadline
from flurm.core.jobs.submission import LAUNCH_FAILED_HELD, TOO_MANY_LAUNCHES_HELD, with_pending_reason
from flurm.core.nodes.drain import is_drained_or_failing, is_quarantined
from flurm.core.outcome import Outcome, rejected
from flurm.core.policy import preempt_rules, priority, quotas, usage
from flurm.core.records.array_index import counts_as_failure
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, NodeFlag, NodeState, Reason, Refusal
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import NO_PAUSE, Job
from flurm.core.records.nodes import Node
from flurm.core.records.occupancy import mark_completing, vacate_node
from flurm.core.records.tables import put_job, put_node, remove_jobs
from flurm.core.records.wait_status import FAILURE_STATUS, describe_signal, split_wait_status
from flurm.core.reservations import access
from flurm.core.scripts import mail, prolog_epilog
from flurm.core.select import licenses
from flurm.core.steps import completion

_STATE_BY_END_EVENT = {
    "succeed": JobState.COMPLETED,
    "fail": JobState.FAILED,
    "run out of memory": JobState.OUT_OF_MEMORY,
    "cancel": JobState.CANCELLED,
    "time out": JobState.TIMEOUT,
    "deadline": JobState.DEADLINE,
    "lose node": JobState.NODE_FAIL,
    "preempt": JobState.PREEMPTED,
    "requeue": JobState.PENDING,
}
TRANSITIONS: dict[tuple[JobState, str], JobState] = {
    (JobState.PENDING, "start"): JobState.RUNNING,
    (JobState.PENDING, "cancel"): JobState.CANCELLED,
    (JobState.PENDING, "deadline"): JobState.DEADLINE,
    (JobState.PENDING, "lose node"): JobState.NODE_FAIL,
    **{
        (state, event): end
        for state in (JobState.RUNNING, JobState.SUSPENDED)
        for event, end in _STATE_BY_END_EVENT.items()
    },
    (JobState.RUNNING, "suspend"): JobState.SUSPENDED,
    (JobState.SUSPENDED, "resume"): JobState.RUNNING,
    **{(state, "requeue"): JobState.PENDING for state in JobState if state.is_finished},
}
_CAUSE_BY_END_EVENT = {
    "succeed": RunCause.COMPLETED,
    "fail": RunCause.EXIT,
    "run out of memory": RunCause.OUT_OF_MEMORY,
    "cancel": RunCause.CANCELLED,
    "time out": RunCause.TIMEOUT,
    "deadline": RunCause.TIMEOUT,
    "lose node": RunCause.NODE_FAILURE,
    "preempt": RunCause.PREEMPTED,
}

_CLIENT_END_EVENTS = ("succeed", "fail")
"""The client of an interactive allocation reports these itself, so it is not notified."""
OUT_OF_MEMORY = 253
"""The value that nodes report instead of a wait status after an out-of-memory kill."""
_CAUSE_BY_EXIT_STATUS = {0: RunCause.COMPLETED, OUT_OF_MEMORY: RunCause.OUT_OF_MEMORY}
STALLED = "Stalled"
OVERDRAFT_DELAY_S = 3
"""The time in which the leader ends a job that overdraws a GPU."""
EPILOG_FAILED = "Epilog error"
RESOURCES_FREED: tuple[Effect, ...] = (ScheduleSoon(),)
"""The effects to emit when a node may have free resources again."""
HOLD_FLAGS = JobFlag.SPECIAL_EXIT | JobFlag.REQUEUE_HOLD | JobFlag.RESV_DEL_HOLD
_SPANK_ERRORS = (1011, 4020)
"""The errors that a node reports when a required SPANK plugin fails before the script starts. The job is retried."""
_TERMINATED_STATES = (JobState.CANCELLED, JobState.TIMEOUT, JobState.DEADLINE, JobState.PREEMPTED)
"""In these states, the script's exit status arrives after the job has ended."""


def next_state(state: JobState, event: str) -> JobState:
    """Return the job state after an event. Raises KeyError if the transition is not allowed."""
    return TRANSITIONS[state, event]


def handle_launch_done(cluster: Cluster, command: LaunchDone) -> Outcome:
    """Record a successful launch. After a failure, requeue or hold the job, and drain the node if requested."""
    job = cluster.jobs.get(command.job_id)
    if job is None or job.state is not JobState.RUNNING or job.restarts != command.restarts or job.unconfirmed_cause:
        return Outcome(cluster)
    if command.error is None:
        return Outcome(put_job(cluster, job.with_(launch="sent" if job.is_batch else None)))
    if command.drain_node and command.drain_node in cluster.nodes:
        cluster = _drain_node(cluster, command.drain_node, command.error, command.now_s)
        return hold_failed_launch(cluster, job, command.now_s)
    return handle_launch_failure(cluster, job, command.now_s)


def handle_prolog_accepted(cluster: Cluster, command: PrologAccepted) -> Outcome:
    """Record that a node accepted the job's Prolog request, so that it is not resent."""
    job, node = cluster.jobs.get(command.job_id), cluster.nodes.get(command.node)
    if job is None or node is None or job.restarts != command.restarts or not job.prolog_nodes >> node.index & 1:
        return Outcome(cluster)
    return Outcome(put_job(cluster, job.with_(prolog_accepted=job.prolog_accepted | 1 << node.index)))


def handle_prolog_done(cluster: Cluster, command: PrologDone) -> Outcome:
    """Record that the job's Prolog has finished on one node."""
    job, node = cluster.jobs.get(command.job_id), cluster.nodes.get(command.node)
    if job is None or node is None or not job.prolog_nodes >> node.index & 1:
        return Outcome(cluster)
    others = ~(1 << node.index)
    ready = job.with_(prolog_nodes=job.prolog_nodes & others, prolog_accepted=job.prolog_accepted & others)
    return Outcome(put_job(cluster, ready).with_(jobs_changed_s=command.now_s))


@versioned
def handle_launch_failure(cluster: Cluster, job: Job, now_s: int, reason: Reason = Reason.NONE) -> Outcome:
    """Requeue a job that failed to launch, and hold it after MaxBatchRequeue failures."""
    if retries.should_retry(cluster, job, RunCause.LAUNCH_FAILURE):
        return retry(cluster, job, RunCause.LAUNCH_FAILURE, now_s)
    failures = job.launch_failures + 1
    if failures < cluster.settings.max_launch_failures:
        return requeue(
            cluster, job.with_(launch_failures=failures), now_s, cause=RunCause.LAUNCH_FAILURE, reason=reason
        )
    requeued = job.with_(launch_failures=0, flags=job.flags | JobFlag.REQUEUE_HOLD, reason_text=TOO_MANY_LAUNCHES_HELD)
    return requeue(cluster, requeued, now_s, cause=RunCause.LAUNCH_FAILURE, reason=Reason.LAUNCH_FAILURE, hold=True)


def hold_failed_launch(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Requeue and hold a job that a node could not launch, unless it has a retry left."""
    if retries.should_retry(cluster, job, RunCause.LAUNCH_FAILURE):
        return retry(cluster, job, RunCause.LAUNCH_FAILURE, now_s)
    return requeue(cluster, job, now_s, cause=RunCause.LAUNCH_FAILURE, reason=Reason.LAUNCH_FAILURE, hold=True)


def with_drain(cluster: Cluster, node: Node, reason: str, now_s: int) -> Node:
    """Return the node drained with the given reason, or unchanged if already drained or failing."""
    # A quarantine ends by itself, so it must not hide a drain that needs an administrator.
    if is_drained_or_failing(cluster, node) and not is_quarantined(cluster, node):
        return node
    return node.with_(flags=node.flags | NodeFlag.DRAIN, reason=reason, reason_s=now_s, reason_uid=0)


def _drain_node(cluster: Cluster, name: str, reason: str, now_s: int) -> Cluster:
    """Drain the named node with `reason`, unless it is already drained or failing."""
    return put_node(cluster, with_drain(cluster, cluster.nodes[name], reason, now_s)).with_(nodes_changed_s=now_s)


def handle_batch_ended(cluster: Cluster, command: BatchEnded) -> Outcome:
    """End a job according to its script's exit status, and free the node at once if it is already clean."""
    outcome = _apply_script_exit(cluster, command)
    job = cluster.jobs.get(command.job_id)
    if job and job.batch_host == command.node and (job.is_completing or command.run in (None, job.restarts)):
        measured = run_reports.record_peak_memory(outcome.cluster, job.id, command.used)
        outcome = Outcome(measured, outcome.reply, outcome.effects)
    terminate = TerminateJob(command.job_id, (command.node,))
    # A job that had steps always needs TerminateJob, because step credentials stay valid until the node receives it.
    if not command.is_cleaned_up or command.job_id in cluster.steps or terminate not in outcome.effects:
        return outcome
    cleanup = handle_epilog_done(outcome.cluster, EpilogDone(command.job_id, command.node, now_s=command.now_s))
    effects = (*(effect for effect in outcome.effects if effect != terminate), *cleanup.effects)
    return Outcome(cleanup.cluster, outcome.reply, effects)


def _apply_script_exit(cluster: Cluster, command: BatchEnded) -> Outcome:
    """Finish or requeue a job whose script exited, and reject stale or duplicate reports."""
    job = cluster.jobs.get(command.job_id)
    if job is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if (job.batch_host != command.node and job.node_names) or job.awaits_power_up:
        return rejected(cluster, Refusal.ALREADY_DONE)  # a run that the node lost; stop its retries
    if job.state.is_finished or job.flags & JobFlag.COMPLETING or job.unconfirmed_cause:
        if job.flags & JobFlag.COMPLETING and job.state in _TERMINATED_STATES and not job.exit_status:
            cluster = record_late_exit(cluster, job.with_(exit_status=command.exit_status), command.now_s)
        elif job.is_completing and cluster.touched is not None:
            cluster = put_job(cluster, job)  # so that accounting records the script's usage
        return rejected(cluster, Refusal.ALREADY_DONE)
    if job.state is JobState.PENDING:
        return rejected(cluster, Refusal.JOB_PENDING)
    if command.run is not None and command.run < job.restarts:  # from a host that was this node in an earlier run
        return rejected(cluster, Refusal.ALREADY_DONE)
    if command.slurm_rc:
        if command.drain_reason and command.node in cluster.nodes:
            cluster = _drain_node(cluster, command.node, command.drain_reason, command.now_s)
        if command.slurm_rc in _SPANK_ERRORS:
            return handle_spank_rejection(cluster, job, command)
        return hold_failed_launch(cluster, job, command.now_s)
    if command.ended_s:
        for component in (job,) if job.is_het_follower else cluster.components_of(job):
            cluster = run_reports.record_late_end(cluster, component, command.ended_s)
    job = job.with_(exit_status=command.exit_status)
    cause = command.cause or _CAUSE_BY_EXIT_STATUS.get(job.exit_status, RunCause.EXIT)
    if command.overdrawn_by and cause is RunCause.EXIT and retries.has_free_rerun(job):
        return _rerun_after_overdraft(cluster, job, command.overdrawn_by, command.now_s)
    if command.probe_nodes and can_hide_dead_node(cluster, cause) and not (job.preempted_s or job.kill_requested_s):
        # Without `launch`, the batch host is no longer expected to know the job.
        job = job.with_(unconfirmed_cause=cause, launch=None)
        return Outcome(put_job(cluster, job), effects=(ProbeJobNodes(job.id),))
    return end_run(cluster, job, cause, command.now_s)


def _rerun_after_overdraft(cluster: Cluster, job: Job, neighbor_id: int, now_s: int) -> Outcome:
    """Requeue a job whose GPU memory another job took, without counting a failure against it or its nodes."""
    # The neighbor is about to be ended, and may keep the memory until it is killed.
    begin_s = now_s + cluster.settings.kill_wait_s + OVERDRAFT_DELAY_S
    outcome = requeue(cluster, job.with_(spec=job.spec.with_(begin_s=begin_s)), now_s, delay=False)
    requeued = outcome.cluster.jobs[job.id]
    history = (*requeued.runs[:-1], requeued.runs[-1].with_(overdrawn_by=neighbor_id))
    requeued = priority.with_multifactor_priority(
        outcome.cluster, requeued.with_(runs=history, eligible_s=job.eligible_s)
    )
    return outcome._replace(cluster=put_job(outcome.cluster, requeued))


@versioned
def can_hide_dead_node(cluster: Cluster, cause: RunCause) -> bool:
    """Return whether a script can end in this way because another node died. It may ignore its srun's failure."""
    return cause in (RunCause.EXIT, RunCause.STALL, RunCause.COMPLETED)


def end_run(cluster: Cluster, job: Job, cause: RunCause, now_s: int) -> Outcome:
    """Finish, requeue or retry a job whose script has ended for `cause`."""
    if job.preempted_s:
        return evict(cluster, job, now_s)
    if cause is RunCause.TIMEOUT:
        return _time_out(cluster, job, now_s)
    if cause is RunCause.STALL:
        job = with_failure_status(cluster, job)
    elif (requeued := _requeue_on_exit_code(cluster, job, now_s)) is not None:
        return requeued
    if cause is RunCause.COMPLETED:
        return finish(cluster, job, "succeed", now_s)
    if retries.should_retry(cluster, job, cause):
        return retry(cluster, job, cause, now_s)
    if cause is RunCause.STALL:
        return finish(cluster, job, "fail", now_s, cause=cause, reason=Reason.INACTIVE_LIMIT, text=STALLED)
    if cause is RunCause.OUT_OF_MEMORY:
        return finish_out_of_memory(cluster, job, now_s)
    if expedite.is_requested(cluster, job) and not (job.kill_requested_s or job.spec.fault_tolerance.retries):
        # A hold that the job already has must not turn into one that a failed Epilog releases.
        job = job if job.hold else job.with_(flags=job.flags | JobFlag.REQUEUE_HOLD)
        return requeue(cluster, job, now_s, cause=cause, hold=not job.hold)
    return finish_failed(cluster, job, now_s)


def _time_out(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Retry or end a job that has reached its time limit."""
    leader = cluster.components_of(job)[0]
    ends_alone = job.is_het_follower and not (
        leader.state is JobState.PENDING or is_out_of_time(cluster, leader, now_s)
    )
    if not ends_alone and retries.should_retry(cluster, job, RunCause.TIMEOUT):
        return retry(cluster, job, RunCause.TIMEOUT, now_s)
    return finish(mail.notify_timeout(cluster, job, now_s), job, "time out", now_s, reason=Reason.TIME_LIMIT)


def retry(cluster: Cluster, job: Job, cause: RunCause, now_s: int, failed_nodes: tuple[str, ...] = ()) -> Outcome:
    """Use one of a job's retries: requeue it with the retry delay and the age priority that it has accrued."""
    spec = job.spec.with_(begin_s=now_s + retries.delay_s(cluster, job, cause, now_s))
    delay = any(retries.needs_requeue_delay(cluster, component) for component in cluster.components_of(job))
    outcome = requeue(cluster, job.with_(spec=spec), now_s, delay=delay, cause=cause, failed_nodes=failed_nodes)
    return count_retry(outcome, job, job.retries_used + 1)


def count_retry(outcome: Outcome, before: Job, retries_used: int) -> Outcome:
    """Turn the requeue in `outcome` into a retry. `before` is the job's record from before the requeue."""
    job = outcome.cluster.jobs[before.id].with_(retries_used=retries_used, eligible_s=before.eligible_s)
    cluster = outcome.cluster
    if retries.loses_priority(cluster, job):
        cluster, job = priority.send_to_back(cluster, job)
    return outcome._replace(cluster=put_job(cluster, priority.with_multifactor_priority(cluster, job)))


@versioned
def finish_out_of_memory(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """End a job that was killed for exceeding its memory."""
    return finish(cluster, job, "run out of memory", now_s, reason=Reason.OUT_OF_MEMORY)


def finish_failed(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """End a job as FAILED, with its signal or nonzero exit code as the reason."""
    if signal_number := split_wait_status(job.exit_status)[1]:
        text = f"{Reason.RAISED_SIGNAL}:{signal_number}({describe_signal(signal_number)})"
        return finish(cluster, job, "fail", now_s, reason=Reason.RAISED_SIGNAL, text=text)
    return finish(cluster, job, "fail", now_s, reason=Reason.NON_ZERO_EXIT_CODE)


@versioned
def handle_spank_rejection(cluster: Cluster, job: Job, command: BatchEnded) -> Outcome:
    """Retry a job that a SPANK plugin rejected, as far as --no-requeue and MaxBatchRequeue allow."""
    if job.can_requeue:
        return handle_launch_failure(cluster, job, command.now_s)
    failed = job.with_(exit_status=command.exit_status)
    return finish(cluster, failed, "fail", command.now_s, cause=RunCause.LAUNCH_FAILURE, reason=Reason.LAUNCH_FAILURE)


@versioned
def record_late_exit(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Store the exit status of a script that outlived its job. A timed-out job may be requeued by that status."""
    cluster = put_job(cluster, job).with_(jobs_changed_s=now_s)
    requeued = _match_requeue_exit(cluster, job) if job.state is JobState.TIMEOUT else None
    if requeued is None:
        return cluster
    return requeue_silently(cluster, requeued, now_s, hold=requeued is not job, delay=True, show_hold_reason=False)


def _requeue_on_exit_code(cluster: Cluster, job: Job, now_s: int) -> Outcome | None:
    """Requeue a job whose exit code is in RequeueExit or RequeueExitHold. Otherwise return None."""
    if (requeued := _match_requeue_exit(cluster, job)) is None:
        return None
    cluster = mail.notify_run_failed(cluster, job, JobState.FAILED, now_s) if job.exit_status else cluster
    cause = RunCause.EXIT if job.exit_status else RunCause.REQUEUED
    return requeue(cluster, requeued, now_s, cause=cause, hold=requeued is not job, show_hold_reason=False)


def _match_requeue_exit(cluster: Cluster, job: Job) -> Job | None:
    """Return the job itself for a RequeueExit code, a SPECIAL_EXIT copy for RequeueExitHold, or None."""
    if not job.can_requeue or not os.WIFEXITED(job.exit_status & 0xFFFF):
        return None
    code = split_wait_status(job.exit_status)[0]
    if code in cluster.settings.requeue_exit_hold:
        return job.with_(flags=job.flags | JobFlag.SPECIAL_EXIT)
    return job if code in cluster.settings.requeue_exit else None


def evict(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """End a preempted job's run by requeueing it if allowed, or else finishing it as PREEMPTED."""
    if job.is_paused:
        delay = retries.needs_requeue_delay(cluster, job)
        return requeue(cluster, job.with_(preempted_s=0), now_s, delay=delay, cause=RunCause.PAUSED)
    if job.can_requeue and preempt_rules.is_requeued(cluster, job):
        delay = not quotas.is_preemptible(cluster, job.spec) or retries.needs_requeue_delay(cluster, job)
        return requeue(cluster, job, now_s, delay=delay, cause=RunCause.PREEMPTED)
    return finish(cluster, job, "preempt", now_s)


def _account_run_end(cluster: Cluster, job: Job, now_s: int) -> Cluster:
    """Charge a job's usage at the end of a run, and update its reservation's last-used time."""
    if (
        job.spec.reservation
        and (reservation := cluster.reservations.get(job.spec.reservation))
        and reservation.purge_after_s
    ):
        cluster = cluster.with_(
            reservations=cluster.reservations.set(reservation.name, reservation.with_(used_s=now_s))
        )
    if ended_s := run_reports.late_end_s(cluster, job):
        return usage.charge_until(cluster, job, ended_s)
    return usage.charge_job(cluster, job, now_s)


def finish(
    cluster: Cluster,
    job: Job,
    event: str,
    now_s: int,
    *,
    reason: Reason = Reason.NONE,
    text: str | None = None,
    cause: RunCause | None = None,
    failed_nodes: tuple[str, ...] = (),
) -> Outcome:
    """End a job that holds resources. It is COMPLETING until its nodes have cleaned up.

    `event`, such as "succeed", "cancel" or "time out", determines the final state. `text` is the reason's description.
    `cause` and `failed_nodes` go into the run history. The cause follows from the event unless it is given.
    """
    assert job.allocation is not None
    mask = job.allocation.node_mask
    job = with_failure_status(cluster, job) if event == "lose node" else job
    late_end_s = run_reports.late_end_s(cluster, job)
    end_s = end_time_s(cluster, job, late_end_s or now_s)
    cluster, job = runs.record_run(cluster, job, cause or _CAUSE_BY_END_EVENT[event], failed_nodes, end_s)
    ended = job.with_(
        state=next_state(job.state, event),
        flags=job.flags | JobFlag.COMPLETING,
        reason=reason,
        reason_text=text,
        end_s=end_s,
        end_reported_s=now_s if late_end_s else 0,
        # adds no run time
        suspension=job.suspension.with_(since_s=end_s) if job.state is JobState.SUSPENDED else job.suspension,
        launch=None,
        prolog_nodes=0,
        prolog_accepted=0,
        completing=mask,
        unconfirmed_cause=None,
    )
    cluster, ended = prolog_epilog.start_epilog(_account_run_end(cluster, job, now_s), ended, now_s)
    cluster = mark_completing(put_job(cluster, ended), ended)
    if job.array and counts_as_failure(ended):
        cluster = _check_max_failures(cluster, job.array.job_id, job.spec.fault_tolerance.max_failures or 0)
    cluster = mail.notify_end(cluster, ended, now_s)
    # An srun that has released its allocation is gone, and the next one may have its port.
    is_gone = partial(interactive.is_own_step, job) if event in _CLIENT_END_EVENTS else lambda step: False
    cluster, notifications = completion.end_job_steps(cluster, job, is_gone)
    cluster = cluster.with_(jobs_changed_s=now_s, nodes_changed_s=now_s)
    effects = (TerminateJob(ended.id, tuple(cluster.names_in(mask))), JobEnded(ended.id, ended.state.name))
    if event not in _CLIENT_END_EVENTS:
        notifications = (
            *notifications,
            *interactive.notify_client(job, SrunEvent.TIME_UP if reason is Reason.TIME_LIMIT else SrunEvent.OVER),
        )
    return Outcome(cluster, effects=(*effects, *notifications))


def _check_max_failures(cluster: Cluster, array_id: int, limit: int) -> Cluster:
    """Note an array that has reached --max-failures, so that its other tasks are cancelled after this rule."""
    if cluster.arrays[array_id].failures < limit:
        return cluster
    return cluster.with_(failed_arrays=(*cluster.failed_arrays, array_id))


@versioned
def end_time_s(cluster: Cluster, job: Job, now_s: int) -> int:
    """Return the end time of a job, which may have started or resumed under a leader whose clock was ahead."""
    return max(now_s, job.start_s, job.suspension.since_s)


def requeue(
    cluster: Cluster,
    job: Job,
    now_s: int,
    *,
    reason: Reason = Reason.NONE,
    hold: bool = False,
    delay: bool = True,
    show_hold_reason: bool = True,
    cause: RunCause = RunCause.REQUEUED,
    failed_nodes: tuple[str, ...] = (),
) -> Outcome:
    """Requeue a job that holds resources. It can start again once its nodes have cleaned up.

    `show_hold_reason` controls whether a hold is displayed as a requeue hold. An interactive allocation is cancelled
    instead, because its client would not wait again. `cause` and `failed_nodes` go into the run history.
    """
    if job.is_interactive:
        return finish(cluster, job, "cancel", now_s, reason=reason, cause=cause, failed_nodes=failed_nodes)
    assert job.allocation is not None
    mask = job.allocation.node_mask
    cluster, job = runs.record_run(cluster, job, cause, failed_nodes, run_reports.late_end_s(cluster, job) or now_s)
    if is_expedited := expedite.applies(cluster, job, cause):
        job = expedite.with_top_priority(job) if job.priority else job
        delay = retries.needs_requeue_delay(cluster, job)
    requeued = _reset_for_requeue(cluster, job, now_s, reason=reason, hold=hold, delay=delay)
    if not is_expedited:
        requeued = expedite.without_top_priority(cluster, requeued)
    if not show_hold_reason:
        requeued = requeued.with_(requeue_held=False)
    requeued = requeued.with_(flags=requeued.flags | JobFlag.COMPLETING, completing=mask)
    cluster, requeued = prolog_epilog.start_epilog(_account_run_end(cluster, job, now_s), requeued, now_s)
    cluster = mark_completing(put_job(cluster, requeued), requeued)
    cluster = mail.notify_requeue(cluster, job, now_s)
    cluster, notifications = completion.end_job_steps(cluster, job)
    cluster = cluster.with_(jobs_changed_s=now_s, nodes_changed_s=now_s)
    return Outcome(
        cluster, effects=(TerminateJob(job.id, tuple(cluster.names_in(mask))), ScheduleSoon(), *notifications)
    )


def requeue_ended(cluster: Cluster, job: Job, now_s: int, *, hold: bool) -> Outcome:
    """Requeue a finished job, send the requeue mail and request a scheduling cycle."""
    delay = True
    # A job that was cancelled while it was pending has not waited for its turn yet.
    if expedite.is_requested(cluster, job) and job.priority and job.node_names:
        job, delay = expedite.with_top_priority(job), retries.needs_requeue_delay(cluster, job)
    cluster = requeue_silently(mail.notify_requeue(cluster, job, now_s), job, now_s, hold=hold, delay=delay)
    return Outcome(cluster, effects=(ScheduleSoon(),))


def requeue_silently(
    cluster: Cluster, job: Job, now_s: int, *, hold: bool, delay: bool, show_hold_reason: bool = True
) -> Cluster:
    """Requeue a finished job without sending mail or requesting a scheduling cycle.

    `delay` postpones its begin time by the requeue delay. `show_hold_reason` controls whether a hold is displayed as a
    requeue hold.
    """
    requeued = _reset_for_requeue(cluster, job.with_(retries_used=0), now_s, reason=Reason.NONE, hold=hold, delay=delay)
    requeued = requeued if show_hold_reason else requeued.with_(requeue_held=False)
    if lost_runs.unconfirmed_nodes(cluster, job):
        requeued = requeued.with_(flags=requeued.flags | JobFlag.COMPLETING)
    elif not job.is_completing:
        requeued = without_nodes(cluster, requeued)
    return put_job(cluster, with_pending_reason(cluster, requeued, now_s)).with_(jobs_changed_s=now_s)


@versioned
def without_nodes(cluster: Cluster, job: Job) -> Job:
    """Return a requeued job without the allocation and node names of its finished run."""
    return job.with_(allocation=None, node_names=(), lost_nodes=())


def drop_deleted_partitions(cluster: Cluster, job: Job) -> Job:
    """Remove deleted partitions from a job's list, unless none would remain."""
    remaining = tuple(name for name in job.spec.partitions if name in cluster.partitions)
    if not remaining or remaining == job.spec.partitions:
        return job
    partition = job.partition if job.partition in remaining else remaining[0]
    return job.with_(spec=job.spec.with_(partitions=remaining), partition=partition)


def _reset_for_requeue(cluster: Cluster, job: Job, now_s: int, *, reason: Reason, hold: bool, delay: bool) -> Job:
    """Return the job as PENDING, with its per-run fields cleared and its restart count incremented."""
    job = prune_partitions_for_next_run(cluster, job)
    begin_s = max(job.spec.begin_s, now_s + cluster.settings.requeue_delay_s) if delay else job.spec.begin_s
    reservation = reservation_after_requeue(cluster, job)
    spec = qos_lists.refresh(cluster, licenses.without_choice(job.spec))
    spec = accounts.with_late_defaults(cluster, implicit_time_limit.refresh_on_requeue(cluster, spec))
    requeued = accounts.with_new_queue_time(job, now_s).with_(
        state=next_state(job.state, "requeue"),
        spec=spec.with_(begin_s=begin_s, reservation=None if job.is_magnetic else reservation),
        is_magnetic=False,
        suspension=NO_PAUSE,
        pending_signals=(),
        reason=reason,
        reason_text=None,
        launch=None,
        prolog_nodes=0,
        prolog_accepted=0,
        start_s=0,
        end_s=0,
        end_reported_s=0,
        eligible_s=max(begin_s, now_s),
        submit_s=job.submit_s,
        time_limit_min=None,
        restarts=job.restarts + 1,
        kill_requested_s=0,
        unconfirmed_cause=None,
        exited_s=0,
        idle_gpus=None,
        is_paused=job.is_paused and not job.priority,
    )
    if hold:
        hold_text = job.reason_text if job.reason_text == TOO_MANY_LAUNCHES_HELD else LAUNCH_FAILED_HELD
        text = hold_text if reason is Reason.LAUNCH_FAILURE else None
        requeued = requeued.with_(priority=0, hold="user", requeue_held=True, reason_text=text)
    return priority.rank_requeued(cluster, requeued)


@versioned
def reservation_after_requeue(cluster: Cluster, job: Job) -> str | None:
    """Return the reservations that a requeued job keeps: those that still exist."""
    return access.existing_reservations(cluster, job.spec)


@versioned
def prune_partitions_for_next_run(cluster: Cluster, job: Job) -> Job:
    """Remove deleted partitions from a job that has started, so that a requeue does not put it into one."""
    return drop_deleted_partitions(cluster, job)


def handle_epilog_done(cluster: Cluster, command: EpilogDone) -> Outcome:
    """Release a node that has cleaned up after a job, and clear COMPLETING after the last node.

    A node that was down also reports this for the jobs that it lost, and may then receive new ones. A node that is
    still DOWN is asked to register so that it can return to service.
    """
    node = cluster.nodes.get(command.node)
    job = cluster.jobs.get(command.job_id)
    was_waiting = job is not None and command.node in job.lost_nodes
    if node is not None and command.job_id in node.lost:
        node = node.with_(lost=tuple(job_id for job_id in node.lost if job_id != command.job_id))
        if command.return_code and node.state is not NodeState.DOWN:
            cluster, node = drain_for_late_epilog(cluster, node, command.now_s)
        cluster = put_node(cluster, node)
        cluster = release_if_run_is_gone(cluster, [command.job_id] if job else [], command.now_s)
        job = cluster.jobs.get(command.job_id)
    if node is None or job is None or not job.completing >> node.index & 1:
        is_down = node is not None and node.state is NodeState.DOWN
        effects: tuple[Effect, ...] = (PingNodes((command.node,)),) if is_down else ()
        return Outcome(cluster, effects=(*effects, *RESOURCES_FREED) if was_waiting or not is_down else effects)
    if command.return_code:
        cluster = _drain_node(cluster, node.name, EPILOG_FAILED, command.now_s)
        node, job = cluster.nodes[node.name], expedite.release_after_node_fault(cluster, job)
    cluster = vacate_node(cluster, job, node, command.now_s)
    job = clear_completing_if_done(cluster, job.with_(completing=job.completing & ~(1 << node.index)), command.now_s)
    cluster = put_job(cluster, job).with_(jobs_changed_s=command.now_s, nodes_changed_s=command.now_s)
    return Outcome(cluster, effects=RESOURCES_FREED)


@versioned
def drain_for_late_epilog(cluster: Cluster, node: Node, now_s: int) -> tuple[Cluster, Node]:
    """Drain a node for the failed Epilog of a job that it had already lost. The caller stores the node."""
    return cluster.with_(nodes_changed_s=now_s), with_drain(cluster, node, EPILOG_FAILED, now_s)


def clear_completing_if_done(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Return the job without COMPLETING if its nodes and EpilogSlurmctld have finished and no two runs can overlap."""
    if job.completing or job.epilog_run or job.id in cluster.leases:
        return job
    if job.lost_nodes and job.state is JobState.PENDING and lost_runs.unconfirmed_nodes(cluster, job):
        return job
    job = job.with_(flags=job.flags & ~JobFlag.COMPLETING, ending_steps=())
    if job.state is JobState.PENDING:
        job = job.with_(reason=Reason.NONE) if job.reason is Reason.NODE_DOWN else job
        if job.retries_used or expedite.is_requested(cluster, job) or _was_paused(job):
            job = retries.after_revocation(cluster, job, now_s)
        job = with_pending_reason(cluster, job.with_(allocation=None, node_names=(), lost_nodes=()), now_s)
    return job


def _was_paused(job: Job) -> bool:
    return bool(job.runs) and job.runs[-1].cause is RunCause.PAUSED


def release_if_run_is_gone(cluster: Cluster, job_ids: Iterable[int], now_s: int) -> Cluster:
    """Clear COMPLETING on those of the jobs that no longer have to wait for the nodes that they lost."""
    for job_id in sorted(job_id for job_id in job_ids if cluster.jobs[job_id].lost_nodes):
        job = cluster.jobs[job_id]
        if job.is_completing and (released := clear_completing_if_done(cluster, job, now_s)) is not job:
            cluster = put_job(cluster, released).with_(jobs_changed_s=now_s)
    return cluster


def cancel_pending(cluster: Cluster, job: Job, now_s: int, *, event: str = "cancel") -> Outcome:
    """End a pending job in the state that `event` ("cancel", "deadline" or "lose node") leads to."""
    state = next_state(job.state, event)
    job = job if event == "cancel" else with_failure_status(cluster, job)
    ended = without_hold_flags(cluster, job).with_(
        state=state, start_s=now_s, end_s=now_s, dependencies=(), planned_nodes=0
    )
    cluster = release_if_run_is_gone(put_job(cluster, ended), [job.id], now_s).with_(jobs_changed_s=now_s)
    cluster = mail.notify_end(cluster, ended, now_s)
    return Outcome(cluster, effects=(JobEnded(job.id, state.name), ScheduleSoon(), *interactive.notify_client(job)))


@versioned
def without_hold_flags(cluster: Cluster, job: Job) -> Job:
    """Clear an ending job's hold flags, which clients would otherwise display instead of its state."""
    if job.flags is JobFlag.NONE:
        return job
    return job.with_(flags=job.flags & ~HOLD_FLAGS)


@versioned
def with_failure_status(cluster: Cluster, job: Job) -> Job:
    """Give the job a nonzero exit status if it has none."""
    return job if job.exit_status else job.with_(exit_status=FAILURE_STATUS)


def expire(cluster: Cluster, command: ExpireJobs) -> Outcome:
    """End the jobs that have reached their time limit, deadline or preemption grace time."""
    effects: list[Effect] = []
    is_due = is_past_deadline if command.state is JobState.DEADLINE else is_out_of_time
    for job_id in command.ids:
        job = cluster.jobs.get(job_id)
        if job is None or job.state.is_finished:
            continue
        if command.recheck_expiry and not is_due(cluster, job, command.now_s):
            continue
        event = "deadline" if command.state is JobState.DEADLINE else "time out"
        if job.state is JobState.PENDING:
            if event != "deadline":
                continue
            outcome = expire_pending(cluster, job, command.now_s)
        elif job.preempted_s:
            outcome = evict(cluster, job, command.now_s)
        elif event == "time out":
            outcome = _time_out(cluster, job, command.now_s)
        else:
            outcome = finish(cluster, job, event, command.now_s, reason=Reason.DEADLINE)
        cluster = outcome.cluster
        effects.extend(outcome.effects)
    return Outcome(cluster, effects=tuple(effects))


@versioned
def expire_pending(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """End a pending job that cannot meet its deadline."""
    return cancel_pending(cluster, job.with_(reason=Reason.DEADLINE, reason_text=None), now_s, event="deadline")


def handle_submitter_gone(cluster: Cluster, command: SubmitterGone) -> Outcome:
    """Time out an allocation whose client is gone (InactiveLimit), unless a step has started since."""
    job = cluster.jobs.get(command.job_id)
    if job is None or not interactive.is_inactive(cluster, job):
        return Outcome(cluster)
    return finish(cluster, job, "time out", command.now_s, reason=Reason.INACTIVE_LIMIT)


def wake(cluster: Cluster, now_s: int) -> Outcome:
    """Re-evaluate the pending jobs whose eligibility may have changed with time.

    This also cancels jobs that were submitted with an already failed dependency.
    """
    cluster, effects = reevaluate(
        cluster, [i for i in cluster.timed if needs_wake(cluster, cluster.jobs[i], now_s)], now_s
    )
    return Outcome(cluster.with_(jobs_changed_s=now_s), effects=(*effects, ScheduleSoon()))


def needs_wake(cluster: Cluster, job: Job, now_s: int) -> bool:
    """Return whether a pending job needs re-evaluation for its begin time or a delayed or failed dependency."""
    if job.reason is Reason.BEGIN_TIME and job.spec.begin_s <= now_s:
        return True
    return any(dependency.delay_min for dependency in job.dependencies) or should_kill_unsatisfied(cluster, job)


def purge(cluster: Cluster, command: PurgeJobs) -> Outcome:
    """Remove finished jobs from the state. Arrays and hetjobs are purged only once they have fully finished."""
    jobs = filter(None, map(cluster.jobs.get, dict.fromkeys(command.ids)))
    purgeable = [job for job in jobs if job.state.is_finished and not job.completing and not job.is_recurring]
    purgeable = [job for job in purgeable if job.id not in cluster.buffers] if cluster.buffers else purgeable
    return Outcome(remove_finished(cluster, purgeable, command.now_s).with_(jobs_changed_s=command.now_s))


@versioned
def remove_finished(cluster: Cluster, jobs: list[Job], now_s: int) -> Cluster:
    """Remove finished jobs, except parts of unfinished arrays and hetjobs. Dependents first record the results."""
    array_ids = {job.array.job_id for job in jobs if job.array}
    requeued = {array_id for array_id in array_ids if cluster.arrays[array_id].unfinished}
    jobs = [job for job in jobs if job.array is None or job.array.job_id not in requeued]
    jobs = [
        job for job in jobs if not job.het_components or all(e.state.is_finished for e in cluster.components_of(job))
    ]
    return remove_jobs(evaluate_before_purge(cluster, jobs, now_s), jobs)
