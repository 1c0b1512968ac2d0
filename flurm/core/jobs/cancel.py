"""Cancel and signal jobs (scancel)."""

from flurm.core.burst_buffer import stages
from flurm.core.commands import KillJob, KillJobs
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, JobEnded, Rejected, Results, SignalJob, TargetResult
from flurm.core.jobs import arrays, expedite, lifecycle
from flurm.core.jobs.target_actions import apply_to_target
from flurm.core.outcome import Outcome, can_modify_job, is_operator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_job
from flurm.core.scripts import mail

SIGKILL = 9
_STOPPED_BY_SIGNAL = {19: True, 18: False}
"""Whether a job is stopped after SIGSTOP and SIGCONT, by their wire numbers."""


def kill(cluster: Cluster, command: KillJob) -> Outcome:
    """Cancel a job, or send it a signal."""
    before, cluster = cluster, _drop_pending_tasks(cluster, command)
    outcome = apply_to_target(cluster, command.target, lambda c, job: _kill_one(c, job, command))
    no_records_left = isinstance(outcome.reply, Rejected) and outcome.reply.code is Refusal.INVALID_JOB_ID
    if cluster is not before and no_records_left:
        return Outcome(cluster.with_(jobs_changed_s=command.now_s))
    return outcome


def _drop_pending_tasks(cluster: Cluster, command: KillJob) -> Cluster:
    """Remove cancelled tasks from an array's meta record without creating records, if other tasks remain."""
    target = command.target
    if target.tasks is None or command.signal != SIGKILL:
        return cluster
    for job in arrays.resolve_target(cluster, target):
        array = job.array
        if array is None or array.task_id is not None or not job.is_pending:
            continue
        remaining = array.waiting & ~target.tasks
        if remaining and remaining != array.waiting and can_modify_job(cluster, job, command.user_id):
            cluster = put_job(cluster, job.with_(array=arrays.cancel_tasks(cluster, array, target.tasks)))
    return cluster


def _kill_one(cluster: Cluster, job: Job, command: KillJob) -> Outcome:
    """Check permission, then cancel or signal one job record."""
    if not can_modify_job(cluster, job, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if command.array_only and job.array is None:
        return rejected(cluster, Refusal.INVALID_JOB_ID)
    if job.is_recurring and command.skip_cron_jobs:
        return rejected(cluster, Refusal.CANNOT_CANCEL_CRON_JOB)
    if command.hurry and command.signal == SIGKILL and job.id in cluster.buffers:
        job = stages.with_buffer(job, in_hurry=True)
        if job.state.is_finished:
            return Outcome(put_job(cluster, job))
    if job.is_recurring and job.state.is_finished and command.signal == SIGKILL:
        return Outcome(put_job(cluster, job.with_(spec=job.spec.with_(cronspec=None))))
    if job.state.is_finished:
        return rejected(cluster, Refusal.ALREADY_DONE)
    if job.state is JobState.PENDING:
        return _kill_pending(cluster, job, command)
    cancels = command.signal == SIGKILL and (job.unconfirmed_cause or not (command.batch_only or command.steps_only))
    if cancels or kills_unreachable_shell(cluster, job, command):
        return lifecycle.finish(cluster, job.with_(kill_requested_s=command.now_s), "cancel", command.now_s)
    if command.signal == SIGKILL and (job.spec.fault_tolerance.retries or expedite.is_requested(cluster, job)):
        job = job.with_(kill_requested_s=command.now_s)  # The failure that follows must not start another run.
        cluster = put_job(cluster, job)
    return signal_job(cluster, job, command)


def _kill_pending(cluster: Cluster, job: Job, command: KillJob) -> Outcome:
    """Cancel a pending job. It has no processes, so other signals than SIGKILL are rejected."""
    if command.signal != SIGKILL:
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    if job.is_het_follower and (command.target.component is not None or command.target.job_id == job.id):
        return rejected(cluster, Refusal.NOT_WHOLE_HET_JOB)
    if job.flags is not JobFlag.NONE and job.flags & JobFlag.COMPLETING:
        ended = cancel_requeued(cluster, job, command.now_s)
        cluster = mail.notify_end(put_job(cluster, ended), ended, command.now_s)
        cluster = lifecycle.release_if_run_is_gone(cluster, [job.id], command.now_s)
        return Outcome(cluster, effects=(JobEnded(job.id, ended.state.name),))
    return lifecycle.cancel_pending(cluster, job, command.now_s)


@versioned
def cancel_requeued(cluster: Cluster, job: Job, now_s: int) -> Job:
    """Return a requeued job that is still COMPLETING as CANCELLED, without its estimated start time."""
    job = lifecycle.without_hold_flags(cluster, job)
    return job.with_(state=JobState.CANCELLED, reason=Reason.NONE, start_s=0, end_s=now_s)


@versioned
def signal_job(cluster: Cluster, job: Job, command: KillJob) -> Outcome:
    """Signal a started job if the signal can be delivered, and track SIGSTOP and SIGCONT."""
    if command.batch_only and job.is_interactive:
        return rejected(cluster, Refusal.JOB_SCRIPT_MISSING)
    if command.signal != SIGKILL and _is_suspended_by_slurmd(cluster, job):
        return rejected(cluster, Refusal.TRANSITION_STATE_NO_UPDATE)
    if command.signal in _STOPPED_BY_SIGNAL and not job.flags & JobFlag.CONFIGURING:
        job = job.with_(suspension=job.suspension.with_(by_signal=_STOPPED_BY_SIGNAL[command.signal]))
        cluster = put_job(cluster, job).with_(jobs_changed_s=command.now_s)
    return Outcome(cluster, effects=(signal_effect(job, command),))


def signal_effect(job: Job, command: KillJob) -> SignalJob:
    """Return the effect that delivers a command's signal to the job's nodes."""
    return SignalJob(
        job.id,
        job.node_names,
        command.signal,
        batch_only=command.batch_only,
        whole_job=command.whole_job,
        steps_only=command.steps_only,
    )


@versioned
def kills_unreachable_shell(cluster: Cluster, job: Job, command: KillJob) -> bool:
    """Return whether SIGKILL targets a batch shell that has not started or is suspended.

    The former would miss the signal, and the latter may exit only after it is resumed.
    """
    is_unreachable = job.state is JobState.SUSPENDED or bool(job.flags & JobFlag.CONFIGURING)
    kills_shell = command.signal == SIGKILL and command.batch_only and not job.is_interactive
    return kills_shell and is_unreachable


def _is_suspended_by_slurmd(cluster: Cluster, job: Job) -> bool:
    """Return whether the job is suspended and has a node that runs slurmd.

    Unlike flurmd, slurmd drops signals for suspended jobs. Rejecting the signal makes scancel retry.
    """
    if job.state is not JobState.SUSPENDED:
        return False
    daemons = (cluster.nodes[name].facts for name in job.node_names if name in cluster.nodes)
    return any(facts is not None and not facts.is_flurm for facts in daemons)


def kill_many(cluster: Cluster, command: KillJobs) -> Outcome:
    """Cancel or signal several jobs. A rejection for one does not affect the others."""
    if command.admin_comment is not None and not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    effects: list[Effect] = []
    results: list[TargetResult] = []
    for target in command.targets:
        kill_command = KillJob(
            now_s=command.now_s, user_id=command.user_id, target=target, signal=command.signal,
            batch_only=command.batch_only, whole_job=command.whole_job, steps_only=command.steps_only,
            skip_cron_jobs=command.skip_cron_jobs, hurry=command.hurry,
        )  # fmt: skip
        outcome = (
            kill(cluster, kill_command)
            if command.admin_comment is None
            else _kill_with_comment(cluster, kill_command, command.admin_comment)
        )
        cluster = outcome.cluster
        effects.extend(outcome.effects)
        match outcome.reply:
            case Rejected(code):
                results.append(TargetResult(str(target), code))
            case Results(task_results):
                results.extend(task_results)
            case _:
                results.append(TargetResult(str(target)))
    return Outcome(cluster, Results(tuple(results)), tuple(effects))


def _kill_with_comment(cluster: Cluster, command: KillJob, admin_comment: str) -> Outcome:
    """Set AdminComment and then kill the job, so that its accounting record includes the comment."""

    def set_comment(cluster: Cluster, job: Job) -> Outcome:
        """Set the AdminComment of an unfinished job."""
        if not job.state.is_finished:
            cluster = put_job(cluster, job.with_(spec=job.spec.with_(admin_comment=admin_comment or None)))
        return Outcome(cluster.with_(jobs_changed_s=command.now_s))

    outcome = kill(apply_to_target(cluster, command.target, set_comment).cluster, command)
    return rejected(cluster, outcome.reply.code) if isinstance(outcome.reply, Rejected) else outcome
