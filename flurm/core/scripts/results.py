"""Advance jobs when PrologSlurmctld or EpilogSlurmctld finishes, and send time limit warnings."""

from flurm.core.commands import ProgramDone, SendTimeLimitWarnings
from flurm.core.effects import Effect, LaunchBatch
from flurm.core.jobs import lifecycle, warning_signal
from flurm.core.outcome import Outcome
from flurm.core.records.burst_buffer import BufferStage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Job, ProgramRun
from flurm.core.records.tables import put_job
from flurm.core.scripts.mail import send_reminders
from flurm.core.scripts.prolog_epilog import EPILOG, PROLOG, remove_program
from flurm.core.steps import completion


def handle_program_done(cluster: Cluster, command: ProgramDone) -> Outcome:
    """Dequeue an external program that ended, and advance its job after a slurmctld prolog or epilog.

    Unknown program ids are ignored.
    """
    run = cluster.programs.get(command.id)
    if run is None:
        return Outcome(cluster)
    cluster = remove_program(cluster, run.id)
    if run.kind == PROLOG:
        return _handle_prolog_done(cluster, run, command)
    if run.kind == EPILOG:
        return _handle_epilog_done(cluster, run, command.now_s)
    return Outcome(cluster)


def _handle_prolog_done(cluster: Cluster, run: ProgramRun, command: ProgramDone) -> Outcome:
    """Launch a job after PrologSlurmctld succeeds. On failure, requeue it if allowed, or else cancel it."""
    job = cluster.jobs.get(run.job.id) if run.job is not None else None
    if job is None or job.prolog_run != run.id:
        return Outcome(cluster)
    job = job.with_(prolog_run=0)
    if command.status or command.error is not None:
        if job.can_requeue:
            return lifecycle.requeue(cluster, job, command.now_s, reason=Reason.NONE)
        return lifecycle.finish(cluster, job, "cancel", command.now_s)
    return launch_if_ready(cluster, job, command.now_s)


def launch_if_ready(cluster: Cluster, job: Job, now_s: int) -> Outcome:
    """Store a CONFIGURING job, and launch it if PrologSlurmctld, its nodes and its burst buffer are ready."""
    if job.prolog_run or job.awaits_power_up or job.buffer_stage is BufferStage.PRE_RUN:
        return Outcome(put_job(cluster, job))
    job = job.with_(flags=job.flags & ~JobFlag.CONFIGURING, launch="wanted")
    cluster = put_job(cluster, job).with_(jobs_changed_s=now_s)
    cluster, notifications = completion.wake_all(cluster, job.id)
    return Outcome(cluster, effects=(LaunchBatch(job.id), *notifications))


def _handle_epilog_done(cluster: Cluster, run: ProgramRun, now_s: int) -> Outcome:
    """Record the end of EpilogSlurmctld, whatever its status, and clear COMPLETING if all nodes are done."""
    job = cluster.jobs.get(run.job.id) if run.job is not None else None
    if job is None or job.epilog_run != run.id:
        return Outcome(cluster)
    job = lifecycle.clear_completing_if_done(cluster, job.with_(epilog_run=0), now_s)
    cluster = put_job(cluster, job).with_(jobs_changed_s=now_s)
    return Outcome(cluster, effects=() if job.flags & JobFlag.COMPLETING else lifecycle.RESOURCES_FREED)


def send_time_limit_warnings(cluster: Cluster, command: SendTimeLimitWarnings) -> Outcome:
    """Send the time limit mails and warning signals (--signal) that are due for running jobs."""
    effects: list[Effect] = []
    for job_id in command.ids:
        job = cluster.jobs.get(job_id)
        if job is None or job.state is not JobState.RUNNING:
            continue
        cluster, job = send_reminders(cluster, job, command.now_s)
        if warning_signal.is_due(cluster, job, command.now_s):
            job, signal = warning_signal.warn(job)
            effects.append(signal)
        cluster = put_job(cluster, job)
    return Outcome(cluster, effects=tuple(effects))
