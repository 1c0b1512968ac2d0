"""The steps actor's logic for starting steps: at most once, after the prolog, and never after termination."""

import errno
import signal
import time
from pathlib import Path

import structlog
from msgspec import Struct, structs

from flurm.node import spool
from flurm.node.daemon import allocation_check, copy_events, gpu_events, reports, step_completion
from flurm.node.daemon import messages as m
from flurm.node.daemon.job_state import NodeJob, State, StepsActor, current_settings
from flurm.node.daemon.prolog_epilog import PrologFinished
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.launch.plan import LaunchRefusedError, StepdSettings
from flurm.node.lease_files import LeaseFile
from flurm.node.private_dirs import PrivateDirsError
from flurm.node.step_events import PROLOG_STAGE
from flurm.slurm.launch.return_codes import NODE_FAULT_REASONS
from flurm.slurm.launch.spec import BATCH_STEP, EXTERN_STEP, StepKey
from flurm.util.os_errors import is_resource_exhausted
from flurm.util.threads import background_thread
from protocol.errno import Errno

log = structlog.get_logger(__name__)


class AllocationChecked(Struct, frozen=True):
    """The controller's answer on whether a job still has this node, after its script waited long for the prolog."""

    prolog_result: PrologFinished
    script: StepKey
    is_lost: bool


def launch(steps: StepsActor, request: m.Launch, state: State) -> int:
    """Start a step, or queue it behind its job's prolog. Return 0 or an error code."""
    spec = request.spec
    duplicate_rc = Errno.ESLURMD_CREDENTIAL_REPLAYED if spec.key.is_srun_step else 0
    # The credential of an srun of Slurm 22.05 lacks the job's start time.
    _handle_reused_job_id(spec.key, spec.start_s or (request.allocated_s if spec.key.is_srun_step else 0), state)
    if spec.key in state.purged_steps:
        log.info("ignoring a launch request for a job that has already finished on this node", job=spec.job_id)
        return duplicate_rc
    if request.allocated_s <= _revoked_s(spec.job_id, spec.restart_count, state):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    if spec.key.is_batch and _is_run_terminated(spec.job_id, spec.restart_count, spec.start_s, state):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    if _has_unacknowledged_previous_run(request, state.jobs.get(spec.job_id)):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    settings = current_settings(steps)
    prolog = request.prolog if _has_prolog(steps, spec.job_id, state) else None
    try:
        if "lease" in spec.run:
            _request_lease(steps, spec.run["lease"], state)
        is_new = state.launcher.launch(
            spec, _stepd_settings(settings), prolog=prolog, propagation=settings.programs.propagation
        )
    except LaunchRefusedError as error:
        log.error("job launch refused", job=spec.job_id, reason=str(error))
        return error.slurm_rc
    except OSError as error:
        log.error("job launch failed", job=spec.job_id, reason=str(error))
        return _handle_launch_error(steps, spec.key, error, state)
    existing = None if is_new else state.jobs.get(spec.job_id)
    if existing and spec.key.is_batch and (existing.is_terminating or 0 < existing.start_s < spec.start_s):
        return Errno.ESLURMD_CREDENTIAL_REVOKED  # A new job reuses the ID; the launch will be resent.
    if not is_new:
        log.info("ignoring a duplicate job launch request", job=spec.job_id)
        return duplicate_rc
    job = state.jobs.setdefault(spec.job_id, NodeJob(spec.uid))
    job.uid, job.termination, job.epilog_rc = spec.uid, None, None
    job.fast_completion, job.start_s = request.fast_completion, max(job.start_s, spec.start_s)
    job.het_leader_id = spec.het_job_id or job.het_leader_id
    job.credential_s = max(job.credential_s, request.allocated_s)
    job.running.add(spec.key)
    gpu_events.note_gpus(steps, job, spec.gres_access.nvidia_gpus)
    if spec.key.is_srun_step and request.allocated_s < state.suspended.suspended_at_s(spec.job_id):
        state.launcher.suspend(spec.job_id, only=lambda key: key == spec.key)
    if prolog is not None:
        await_prolog(spec.key, prolog, job, state)
    else:
        state.scripts.skip_prolog((spec.job_id, spec.restart_count), request.prolog, persist=spec.key.is_srun_step)
    copy_events.announce_launch(steps, spec)
    log.info("job launched", job=spec.job_id, step=spec.key.step, uid=spec.uid, restarts=spec.restart_count)
    return 0


def _request_lease(steps: StepsActor, lease_id: str, state: State) -> None:
    """Have the lease of a fenced run requested, unless the node already renews it. Raises OSError."""
    with LeaseFile(state.settings.spool_dir, lease_id, create=True) as file:
        file.reserve()
        if not file.read().until_s:
            steps.cast(m.LEASES, m.RenewLeases())


def _handle_launch_error(steps: StepsActor, key: StepKey, error: OSError, state: State) -> int:
    """Return the error code for an OSError during a launch, and drain the node if necessary.

    A controller drains the node itself for a spool error in a batch launch, but never sees srun's launches.
    """
    if is_resource_exhausted(error):
        return Errno.ESLURMD_FORK_FAILED
    if isinstance(error, PrivateDirsError):
        reason = f"job_container.conf: {error.filename}: {error.strerror}"
        steps.cast(m.REPORTER, reports.drain(key.job_id, state.settings.node_name, reason))
        return Errno.ESLURMD_SETUP_ENVIRONMENT_ERROR
    is_disk_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
    rc = Errno.ESLURMD_CREATE_BATCH_DIR_ERROR if is_disk_full else Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR
    if key.is_srun_step and (is_disk_full or error.errno in (errno.EROFS, errno.EIO)):
        steps.cast(m.REPORTER, reports.drain(key.job_id, state.settings.node_name, NODE_FAULT_REASONS[rc]))
    return rc


def launch_prolog(steps: StepsActor, request: m.LaunchProlog, state: State) -> int:
    """Record a job's allocation here, and start its prolog and extern step. Return 0 or an error code."""
    revoked_s = _revoked_s(request.job_id, request.restart_count, state)
    if request.allocated_s < revoked_s or (request.extern and request.allocated_s == revoked_s):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    if _is_run_terminated(request.job_id, request.restart_count, request.start_s, state):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    job = state.jobs.setdefault(request.job_id, NodeJob(request.uid))
    job.is_allocated, job.het_leader_id = True, request.het_leader_id or job.het_leader_id
    if has_prolog := _has_prolog(steps, request.job_id, state):
        state.scripts.start_prolog((request.job_id, request.restart_count), request.prolog, report=True)
    if request.extern:  # If this fails, the job still runs, but without logins.
        launch(steps, m.Launch(request.extern, request.allocated_s, request.prolog), state)
    if not has_prolog:
        steps.cast(m.REPORTER, reports.prolog_complete(request.job_id, state.settings.node_name))
    return 0


def on_prolog_finished(steps: StepsActor, result: PrologFinished, state: State) -> None:
    """Handle a prolog's result, first rechecking the allocation if the batch script has waited long.

    flurmd may have hung or been down meanwhile, which makes the launch stale (see `allocation_check`).
    """
    job, system, pid = state.jobs.get(result.job_id), steps.system, steps.pid
    script = StepKey(result.job_id, result.restart_count, BATCH_STEP)
    if (
        job is not None
        and script in job.waiting
        and not (job.is_terminating or result.failure)
        and _has_waited_long(script, state)
    ):

        def check_allocation() -> None:
            """Ask the controller whether the job still has this node, and send the answer to the steps actor."""
            system.info(
                pid,
                AllocationChecked(
                    result, script, is_lost=allocation_check.is_allocated_here(result.job_id, system) is False
                ),
            )

        background_thread(
            f"asks the controller whether job {result.job_id} is still allocated this node", check_allocation
        ).start()
    else:
        _release_waiting_steps(steps, result, state)


def on_allocation_checked(steps: StepsActor, check: AllocationChecked, state: State) -> None:
    """Continue after a prolog, discarding the batch step if its job has lost this node.

    The discarded step is not reported, because the job may be running elsewhere.
    """
    job = state.jobs.get(check.prolog_result.job_id)
    if check.is_lost and job is not None and check.script in job.waiting and not job.is_terminating:
        log.warning(
            "discarding a delayed job launch request",
            job=check.prolog_result.job_id,
            reason="the job is no longer allocated this node",
        )
        job.waiting.discard(check.script)
        job.disowned.add(check.script)
        failure = state.launcher.fail_waiting_step(
            check.script,
            "the job is no longer allocated this node",
            wait_status=int(signal.SIGTERM),
            slurm_rc=0,
            stage=PROLOG_STAGE,
        )
        step_completion.on_step_ended(steps, failure, state)
    _release_waiting_steps(steps, check.prolog_result, state)


def _has_waited_long(key: StepKey, state: State) -> bool:
    """Return whether a step has waited so long for its prolog that its allocation must be rechecked.

    This is also true if the time cannot be read from the spool.
    """
    try:
        since_s = Path(state.settings.spool_dir, key.name, spool.PENDING_PROLOG).stat().st_mtime
    except OSError:
        return True
    return abs(time.time() - since_s) > allocation_check.MAX_LAUNCH_AGE_S


def _release_waiting_steps(steps: StepsActor, result: PrologFinished, state: State) -> None:
    """Start the steps that waited for a prolog, or fail them if it failed or the job is terminating."""
    should_report = state.scripts.on_prolog_finished(result)
    job = state.jobs.get(result.job_id)
    if job is None:
        return
    failed = result.failure is not None and not job.is_terminating
    waiting = [key for key in job.waiting if key.restart_count == result.restart_count]
    if drains := result.failure is not None and result.is_node_fault:
        steps.cast(m.REGISTRAR, m.PROLOG_FAILED)
    if failed and not any(key.is_batch for key in waiting):  # A batch step's own result triggers the requeue.
        _requeue_after_prolog_failure(steps, result, waiting, state)
    if should_report:
        rc = Errno.ESLURMD_PROLOG_FAILED if drains else 0
        steps.cast(m.REPORTER, reports.prolog_complete(result.job_id, state.settings.node_name, rc))
    for key in waiting:
        job.waiting.discard(key)
        if result.failure is None and not job.is_terminating:
            state.launcher.start_waiting_step(key)
            state.srun_events.reply_to_launch(key, 0)
        else:
            _fail_waiting_step(steps, key, result, state, prolog_failed=failed)
    if not waiting:
        step_completion.finish_termination(steps, result.job_id, state)


def _fail_waiting_step(
    steps: StepsActor, key: StepKey, result: PrologFinished, state: State, *, prolog_failed: bool
) -> None:
    """End a step that never started: as a prolog failure, or else as terminated with its job."""
    error = result.failure or "the step was terminated before the job's prolog finished"
    # An extern step always ends with its job.
    terminated_status = 0 if key.step_id == EXTERN_STEP else int(signal.SIGTERM)
    status, rc = (256, int(Errno.ESLURMD_PROLOG_FAILED)) if prolog_failed else (terminated_status, 0)
    if prolog_failed and key.is_batch:  # Omit the reason, which may contain the prolog's output.
        state.launcher.write_job_error(key, f"the job did not start: its prolog failed on {state.settings.node_name}")
    if key.is_srun_step:  # srun gets this in the launch reply, or as an event if that was already sent.
        # This also applies to a terminating job: another node's prolog may have failed first.
        rc = int(Errno.ESLURMD_CREDENTIAL_REVOKED if result.failure is None else Errno.ESLURMD_PROLOG_FAILED)
        state.srun_events.reply_to_launch(key, rc)
    stage = PROLOG_STAGE if result.is_node_fault else "plugins"
    failure = state.launcher.fail_waiting_step(key, error, wait_status=status, slurm_rc=rc, stage=stage)
    step_completion.on_step_ended(steps, failure, state)


def await_prolog(key: StepKey, prolog: dict[str, str], job: NodeJob, state: State) -> None:
    """Hold a step until its job's prolog has run, starting the prolog if necessary."""
    job.waiting.add(key)
    state.scripts.start_prolog((key.job_id, key.restart_count), prolog)


def _requeue_after_prolog_failure(
    steps: StepsActor, result: PrologFinished, waiting: list[StepKey], state: State
) -> None:
    """Requeue a job before any srun learns of the failed prolog, as slurmd does.

    Otherwise the script that runs srun would finish first. A job that cannot be requeued is killed, but only after any
    srun that already has its launch reply has learned the reason.
    """
    report = step_completion.requeue_report(steps, result.job_id, result.restart_count)
    if any(key.is_srun_step and not state.srun_events.is_reply_pending(key) for key in waiting):
        report = structs.replace(report, name=f"only {report.name}", fallback=None, is_optional=True)
    steps.cast(m.REPORTER, report)


def _has_prolog(steps: StepsActor, job_id: int, state: State) -> bool:
    """Return whether a prolog is configured, or one is still running for the job."""
    return bool(current_settings(steps).programs.prolog) or state.scripts.is_prolog_running(job_id)


def _stepd_settings(settings: FlurmdSettings) -> StepdSettings:
    """Extract the settings that a stepd needs, such as TaskProlog and memory limits, from flurmd's."""
    programs = settings.programs
    return StepdSettings(
        task_prolog=programs.task_prolog,
        task_epilog=programs.task_epilog,
        unkillable=programs.unkillable,
        unkillable_s=programs.unkillable_s,
        kill_wait_s=settings.kill_wait_s,
        slurm_conf=programs.conf_for_jobs(),
        conf_dir=programs.conf_dir,
        command_dir=programs.command_dir,
        login_required=programs.login_required,
        appends=programs.appends,
        requires_work_dir=programs.requires_work_dir,
        vsize_percent=programs.vsize_percent,
        use_pam=programs.use_pam,
        ram_percent=settings.ram_percent,
        min_ram_mib=settings.min_ram_mib,
        swap_percent=settings.swap_percent,
        private_dirs=settings.private_dirs,
        topology=settings.topology,
        images=settings.images,
    )


def _revoked_s(job_id: int, restart_count: int, state: State) -> int:
    """Return the time up to which a job termination has revoked launches of this run, or 0.

    A later run is recognised by its restart count, because clocks can go backwards.
    """
    decided_s, next_run = state.revoked.get(job_id, (0, None))
    return 0 if next_run is not None and restart_count >= next_run else decided_s


def _is_run_terminated(job_id: int, restart_count: int, start_s: int, state: State) -> bool:
    """Return whether a termination request has covered this run of the job.

    A deposed leader may still launch the run with a new credential. A different job with the same ID is recognised by
    its later start time.
    """
    decided_s, next_run = state.revoked.get(job_id, (0, None))
    return next_run is not None and restart_count < next_run and 0 < start_s < decided_s


def _handle_reused_job_id(key: StepKey, start_s: int, state: State) -> None:
    """Discard the record of a finished step if a newer job now has the same ID.

    IDs are reused when a cluster is reinitialised or restored from a backup. `start_s` is compared with
    `NodeJob.started_by_s`.
    """
    job = state.jobs.get(key.job_id)
    if job and key in job.acknowledged and not job.is_terminating and 0 < job.started_by_s(key) < start_s:
        # A restored controller never terminates a run that it does not know, so its steps are still in the spool.
        finished = {step for step in job.acknowledged if step not in state.srun_events}
        step_completion.purge_acknowledged(key.job_id, finished, state)
    if 0 < state.purged_steps.get(key, 0) < start_s:
        del state.purged_steps[key]
        if not key.is_srun_step:
            state.scripts.reset_prolog((key.job_id, key.restart_count))


def _has_unacknowledged_previous_run(request: m.Launch, job: NodeJob | None) -> bool:
    """Return whether an earlier run's completion may still be resent, which would end the new run."""
    if job is None or not (request.fast_completion or job.fast_completion):
        return False
    return any(key.is_batch and key.restart_count < request.spec.restart_count for key in job.unacknowledged)
