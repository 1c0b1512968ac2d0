"""The steps actor's logic for terminating jobs, reporting finished steps and purging them.

A finished step stays in the spool until a controller has acknowledged its result and then terminated the job, so that a
duplicate launch does not run it again. A `reported` file marks the acknowledgement.

An srun step is purged as soon as the controller and srun have its result, since a job may have thousands. A batch step
that was the whole job is too, if its completion informed FLURM's controller that nothing remains. That saves one
request and one commit.
"""

import time
from pathlib import Path

import structlog
from msgspec import structs

from flurm.node import private_dirs, spool
from flurm.node.daemon import copy_events, reports
from flurm.node.daemon import messages as m
from flurm.node.daemon.job_state import NodeJob, State, StepsActor, current_settings, job_owner_uid
from flurm.node.daemon.prolog_epilog import EpilogFinished, put_bounded
from flurm.node.login_env import LOGIN_STAGE
from flurm.node.step_events import PROLOG_STAGE, StepEnded, StepFailedToStart
from flurm.slurm.launch.return_codes import PROLOG_ERROR
from flurm.slurm.launch.spec import StepKey
from protocol.errno import Errno
from protocol.run_messages import RunTimedOut

REPORTED = "reported"
SRUN_RELEASE_TIMEOUT_S = 2.0
"""How long srun's last task exits are withheld while the controller has not acknowledged the step's end."""
PURGE_AFTER_S = 3600.0

log = structlog.get_logger(__name__)


def terminate(steps: StepsActor, request: m.Terminate, state: State) -> m.TerminateResult:
    """Handle a job termination request: stop the job's steps and revoke all earlier launches."""
    if _is_for_earlier_fenced_run(request, state):
        return m.TerminateResult.ENDING
    put_bounded(state.revoked, request.job_id, (request.decided_s, request.next_run))
    request = _resolve_epilog(request, state)
    state.scripts.discard_prolog_record(request.job_id)
    state.suspended.discard(request.job_id)
    job = state.jobs.get(request.job_id)
    if job is None:
        state.launcher.clean_up_job(request.job_id)
        if not _needs_epilog(steps, request, state) or state.scripts.is_end_acknowledged(request.run_key):
            return m.TerminateResult.GONE
        job = state.jobs[request.job_id] = NodeJob(request.uid)
    elif _is_job_done(steps, request, job, state):
        purge_job(request.job_id, state)
        return m.TerminateResult.GONE
    job.termination = request
    if job.running:
        log.info("terminating job", job=request.job_id, grace_s=request.grace_s, reason=request.reason)
        state.launcher.terminate(request.job_id, request.grace_s, request.reason)
    else:
        finish_termination(steps, request.job_id, state)
    return m.TerminateResult.ENDING


def _is_for_earlier_fenced_run(request: m.Terminate, state: State) -> bool:
    """Return whether a termination request was delayed until a later run of a fenced job had started here.

    After the restore of a backup, the later run is the one to go, and the revocation of its lease kills it.
    """
    if request.next_run is None or (job := state.jobs.get(request.job_id)) is None:
        return False
    later = (key for key in job.running if key.restart_count >= request.next_run > 0)
    plans = (spool.read_plan(Path(state.settings.spool_dir) / key.name) for key in later)
    return any(plan and "lease" in plan.get("run", ()) for plan in plans)


def disown(keys: tuple[StepKey, ...], state: State) -> None:
    """Kill, without reporting them, steps that the controller considers lost and cannot reach."""
    for job_id, job in state.jobs.items():
        if lost := job.running.intersection(keys):
            job.disowned |= lost
            state.launcher.terminate(job_id, 0, "AS ANOTHER MACHINE IS THIS NODE NOW", only=lost.__contains__)


def on_step_ended(steps: StepsActor, event: StepEnded | StepFailedToStart, state: State) -> None:
    """Record that a step ended or failed to start, and notify its srun and the controller."""
    job = state.jobs.setdefault(event.key.job_id, NodeJob(0))
    job.running.discard(event.key)
    if event.key.is_srun_step:
        state.srun_events.on_step_ended(event)
        steps.send_after(SRUN_RELEASE_TIMEOUT_S, ("release", event.key))
    result = job.unacknowledged[event.key] = m.StepResult(event, _needs_no_cleanup(steps, event, job))
    if isinstance(event, StepFailedToStart):
        log.info("job step failed to start", step=event.key.name, stage=event.stage, reason=event.error)
    log.info("job ended", job=event.key.job_id, wait_status=event.wait_status, slurm_rc=event.slurm_rc)
    _report_end(steps, result, state)
    if isinstance(event, StepEnded) and event.unkillable:
        steps.cast(m.REPORTER, reports.kill_failed(event.key.job_id, state.settings.node_name))
    finish_termination(steps, event.key.job_id, state)


def finish_termination(steps: StepsActor, job_id: int, state: State) -> None:
    """Once a terminating job has stopped here, wait for its GPUs, run its epilog once, and report its end."""
    job = state.jobs.get(job_id)
    if job is None or job.termination is None or job.running or state.scripts.is_prolog_running(job_id):
        return
    if job.gpu_files:
        steps.cast(m.GPUS, m.AwaitGpuRelease(job_id, frozenset(job.gpu_files)))
    elif job.epilog_rc is None and _needs_epilog(steps, job.termination, state):
        state.scripts.start_epilog(job_id, job.termination.epilog or {})
    else:
        # Do this first: after the report, no controller would ask a later flurmd to.
        state.launcher.clean_up_job(job_id)
        steps.cast(m.REPORTER, reports.epilog_complete(job_id, state.settings.node_name, job.epilog_rc or 0))


def on_gpus_measured(steps: StepsActor, event: StepEnded, state: State) -> None:
    """Record the end of a step that has waited for a sample of its GPU, unless that has happened."""
    job = state.jobs.get(event.key.job_id)
    if job is not None and event.key in job.running:
        on_step_ended(steps, event, state)


def on_gpus_released(steps: StepsActor, job_id: int, state: State) -> None:
    """Continue the termination of a job whose GPUs can go to the next one."""
    job = state.jobs.get(job_id)
    if job is not None and job.is_terminating and job.gpu_files and not job.running:
        job.gpu_files.clear()
        finish_termination(steps, job_id, state)


def on_epilog_finished(steps: StepsActor, result: EpilogFinished, state: State) -> None:
    """Record an epilog's result and report it to the controller."""
    state.scripts.on_epilog_finished(result)
    job = state.jobs.get(result.job_id)
    if job is not None and job.termination is not None:
        job.epilog_rc = int(Errno.ESLURMD_EPILOG_FAILED) if result.failure is not None else 0
        finish_termination(steps, result.job_id, state)


def requeue_report(steps: StepsActor, job_id: int, restart_count: int, done: object = None) -> m.Report:
    """Build the report that requeues a job after a failed launch. `done` is cast back on delivery."""
    return reports.launch_failed(job_id, restart_count, holds=current_settings(steps).programs.holds, done=done)


def resend(steps: StepsActor, state: State) -> None:
    """Resend all unacknowledged reports, including the node drain for a failed prolog."""
    for job_id, job in state.jobs.items():
        for result in job.unacknowledged.values():
            if _is_node_prolog_failure(result.event):
                steps.cast(m.REPORTER, reports.drain(job_id, state.settings.node_name, PROLOG_ERROR))
            _report_end(steps, result, state)
        finish_termination(steps, job_id, state)


def on_acknowledged(key: StepKey, nothing_left: bool, state: State) -> None:
    """Record that a controller has a step's result. With `nothing_left`, no termination request follows."""
    job = state.jobs.get(key.job_id)
    if job is not None and job.unacknowledged.pop(key, None) is not None:
        job.acknowledged.add(key)
        state.srun_events.release(key)
        if nothing_left and not job.is_terminating:
            purge_job(key.job_id, state)
        if key.job_id in state.jobs:
            _mark_as_reported(key, state)
            purge_step(key, state)


def on_srun_notified(steps: StepsActor, key: StepKey, state: State) -> None:
    """Purge a step whose srun has received all events, if possible.

    After a failed prolog, a job that cannot be requeued is killed only now, so that srun learns the reason first.
    """
    job = state.jobs.get(key.job_id)
    if (
        job is not None
        and not job.is_terminating
        and state.srun_events.has_launch_error(key, Errno.ESLURMD_PROLOG_FAILED)
    ):
        steps.cast(m.REPORTER, requeue_report(steps, key.job_id, key.restart_count))
    state.srun_events.discard(key)
    purge_step(key, state)


def purge_step(key: StepKey, state: State) -> None:
    """Purge a finished srun step once both the controller and srun have its result."""
    job = state.jobs.get(key.job_id)
    if job is not None and key.is_srun_step and key in job.acknowledged and key not in state.srun_events:
        purge_acknowledged(key.job_id, {key}, state)


def purge_acknowledged(job_id: int, keys: set[StepKey], state: State) -> None:
    """Remove some acknowledged steps of a job from the spool, and remember that they ran."""
    job = state.jobs[job_id]
    job.acknowledged -= keys
    state.launcher.purge(job_id, only=keys.__contains__)
    for key in keys:
        put_bounded(state.purged_steps, key, job.started_by_s(key))


def purge_job(job_id: int, state: State) -> None:
    """Purge a finished job from memory and the spool, unless a requeue has started it again."""
    job = state.jobs.get(job_id)
    if job is None or job.running or job.unacknowledged or state.scripts.is_prolog_running(job_id):
        return
    if job.termination is not None:
        state.scripts.mark_end_acknowledged(job.termination.run_key)
    if job.is_terminating or job.fast_completion:  # A job that is merely swept may still start more steps.
        state.scripts.discard_prolog_record(job_id)
    del state.jobs[job_id]
    state.suspended.discard(job_id)
    state.launcher.purge(job_id)
    state.launcher.clean_up_job(job_id)
    for key in job.acknowledged:
        put_bounded(state.purged_steps, key, job.started_by_s(key))


def sweep(state: State) -> None:
    """Purge jobs whose results a controller acknowledged long ago without ever terminating them.

    Jobs that are still allocated this node or have job_container/tmpfs directories are kept.
    """
    for job_id, job in list(state.jobs.items()):
        is_needed = job.running or job.unacknowledged or job.is_terminating or job.is_allocated
        if not (is_needed or private_dirs.has_private_dirs(Path(state.settings.spool_dir), job_id)) and _is_purge_due(
            job_id, state
        ):
            purge_job(job_id, state)


def _resolve_epilog(request: m.Terminate, state: State) -> m.Terminate:
    """Return a job termination request with the epilog that should actually run.

    A request without a restart count may be a repeat, so it triggers an epilog only for a known job that has not been
    given one.
    """
    if request.next_run is not None or request.epilog is None:
        return request
    if job_owner_uid(request.job_id, state) is None:
        return structs.replace(request, epilog=None)
    job = state.jobs.get(request.job_id)
    return (
        structs.replace(job.termination, grace_s=request.grace_s)
        if job and job.termination and job.termination.epilog
        else request
    )


def _is_job_done(steps: StepsActor, request: m.Terminate, job: NodeJob, state: State) -> bool:
    """Return whether a job has no step, report, GPU memory, prolog or epilog outstanding on this node."""
    if job.running or job.unacknowledged or job.gpu_files or state.scripts.is_prolog_running(request.job_id):
        return False
    return not _needs_epilog(steps, request, state) and job.epilog_rc is None


def _needs_epilog(steps: StepsActor, request: m.Terminate, state: State) -> bool:
    """Return whether a termination needs an epilog. A running one counts even if no longer configured."""
    is_configured = bool(current_settings(steps).programs.epilog) and request.epilog is not None
    return is_configured or state.scripts.is_epilog_running(request.job_id)


def _needs_no_cleanup(steps: StepsActor, event: StepEnded | StepFailedToStart, job: NodeJob) -> bool:
    """Return whether a termination request would have nothing left to do for this job."""
    if not job.fast_completion or job.running or job.unacknowledged or job.is_terminating or job.is_allocated:
        return False
    if job.gpu_files:
        return False
    ended_cleanly = isinstance(event, StepEnded) and not (event.lost or event.unkillable or event.slurm_rc)
    return ended_cleanly and not (current_settings(steps).programs.epilog or current_settings(steps).private_dirs)


def _is_node_prolog_failure(event: StepEnded | StepFailedToStart) -> bool:
    """Return whether a step failed to start because of a prolog failure that must drain the node.

    A SPANK plugin that crashed or hung does not count.
    """
    is_refused = isinstance(event, StepFailedToStart) and event.stage == PROLOG_STAGE
    return is_refused and event.slurm_rc == Errno.ESLURMD_PROLOG_FAILED


def _report_end(steps: StepsActor, result: m.StepResult, state: State) -> None:
    """Queue the report of a step's result to the controller.

    If the controller already considers the step lost, nothing is sent and the result counts as acknowledged.
    """
    key = result.event.key
    copy_events.announce_end(steps, result.event, state.jobs[key.job_id])
    if result.event.full_disk and key not in state.jobs[key.job_id].disowned:
        steps.cast(m.REPORTER, reports.disk_full(key, result.event.full_disk, state.settings.node_name))
    if key in state.jobs[key.job_id].disowned:
        steps.cast(m.STEPS, m.Acknowledged(key, nothing_left=True))
    elif not key.is_batch:
        if isinstance(result.event, StepEnded) and result.event.cause == "timeout":
            steps.cast(m.REPORTER, reports.run_report(RunTimedOut(key.job_id, key.restart_count)))
        plan = spool.read_plan(Path(state.settings.spool_dir) / key.name)
        steps.cast(m.REPORTER, reports.step_complete(result, plan["node_id"] if plan and "node_id" in plan else 0))
    elif result.event.slurm_rc == Errno.ESLURMD_PROLOG_FAILED:
        steps.cast(m.REPORTER, requeue_report(steps, key.job_id, key.restart_count, m.Acknowledged(key)))
    elif isinstance(result.event, StepFailedToStart) and result.event.stage == LOGIN_STAGE and result.event.slurm_rc:
        # The user's own profile has failed. A completion report with an error would drain the node.
        steps.cast(
            m.REPORTER, reports.launch_failed(key.job_id, key.restart_count, holds=True, done=m.Acknowledged(key))
        )
    else:
        steps.cast(m.REPORTER, reports.batch_complete(result, state.settings.node_name))


def _is_purge_due(job_id: int, state: State) -> bool:
    """Return whether all of the job's reported steps were reported more than `PURGE_AFTER_S` ago."""
    marks = Path(state.settings.spool_dir).glob(f"job{job_id:05d}.*/{REPORTED}")
    return all(mark.stat().st_mtime < time.time() - PURGE_AFTER_S for mark in marks)


def _mark_as_reported(key: StepKey, state: State) -> None:
    """Record in the spool that a controller has acknowledged a step's result.

    If this fails, the next flurmd harmlessly repeats the report.
    """
    try:
        (Path(state.settings.spool_dir) / key.name / REPORTED).touch()
    except OSError as error:
        log.warning(
            "cannot record in the spool directory that the step's completion was reported",
            step=key.name,
            reason=str(error),
        )
