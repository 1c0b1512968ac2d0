"""How the steps process starts what it is asked to: once, not after its job was told to end, and after the prolog."""

from __future__ import annotations

import errno
import signal
import time
from pathlib import Path

import structlog
from msgspec import Struct, structs

from actors.node_daemon import messages as m
from actors.node_daemon import reports, step_ends, wanted
from actors.node_daemon.around import PrologRan
from actors.node_daemon.jobs import Job, Process, State, configured
from actors.node_daemon.registrar import PROLOG_FAILED
from actors.node_daemon.settings import Settings
from flurm.bridge.nodes.answers import NODE_FAILS
from flurm.node import spool
from flurm.node.plan import LaunchRefusedError, StepPrograms
from flurm.node.private_dirs import NoPrivateDirs
from flurm.node.spec import BATCH_STEP, EXTERN_STEP, PROLOG_STAGE, StepKey
from flurm.os_errors import is_shortage
from flurm.threads import helper
from protocol.errno import Errno

log = structlog.get_logger(__name__)


class Asked(Struct, frozen=True):
    """The controllers have been asked about the job of a script that has waited long for this prolog."""

    ran: PrologRan
    script: StepKey
    is_lost: bool


def launch(steps: Process, request: m.Launch, state: State) -> int:
    """Start a step, or have it wait for the prolog of its job; 0, or why not."""
    spec = request.spec
    repeated = Errno.ESLURMD_CREDENTIAL_REPLAYED if spec.key.is_sruns else 0
    _forget_namesake(spec.key, spec.start_s, state)
    if spec.key in state.over:
        log.info("ignoring a launch request for a job that has already finished on this node", job=spec.job_id)
        return repeated
    if request.allocated_s <= _revoked_s(spec.job_id, spec.restart_count, state):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    if spec.key.is_batch and _has_ended(spec.job_id, spec.restart_count, spec.start_s, state):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    if _overtakes_an_end(request, state.jobs.get(spec.job_id)):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    settings = configured(steps)
    prolog = request.prolog if _has_prolog(steps, spec.job_id, state) else None
    try:
        fresh = state.launcher.launch(
            spec, _step_programs(settings), prolog=prolog, propagation=settings.programs.propagation
        )
    except LaunchRefusedError as error:
        log.error("job launch refused", job=spec.job_id, reason=str(error))
        return error.slurm_rc
    except OSError as error:
        log.error("job launch failed", job=spec.job_id, reason=str(error))
        return _failed(steps, spec.key, error, state)
    if not fresh and (ending := state.jobs.get(spec.job_id)) and ending.ending and spec.key.is_batch:
        return Errno.ESLURMD_CREDENTIAL_REVOKED  # made after that end, so of a namesake: it is sent again
    if not fresh:
        log.info("ignoring a duplicate job launch request", job=spec.job_id)
        return repeated
    job = state.jobs.setdefault(spec.job_id, Job(spec.uid))
    job.uid, job.end, job.epilog_rc = spec.uid, None, None
    job.ends_at_once, job.start_s = request.ends_at_once, max(job.start_s, spec.start_s)
    job.leader = spec.het_job_id or job.leader
    job.running.add(spec.key)
    if spec.key.is_sruns and request.allocated_s < state.pauses.since_s(spec.job_id):
        state.launcher.suspend(spec.job_id, of=lambda key: key == spec.key)
    if prolog is not None:
        await_prolog(spec.key, prolog, job, state)
    else:
        state.around.go_without((spec.job_id, spec.restart_count), request.prolog, is_noted=spec.key.is_sruns)
    log.info("job launched", job=spec.job_id, uid=spec.uid, restarts=spec.restart_count)
    return 0


def _failed(steps: Process, key: StepKey, error: OSError, state: State) -> int:
    """The answer to a launch that the system has refused. A controller drains the node when it hears of a bad spool;
    of srun's launches it hears nothing."""
    if is_shortage(error):
        return Errno.ESLURMD_FORK_FAILED
    if isinstance(error, NoPrivateDirs):
        reason = f"job_container.conf: {error.filename}: {error.strerror}"
        steps.cast(m.REPORTER, reports.drain(key.job_id, state.settings.node_name, reason))
        return Errno.ESLURMD_SETUP_ENVIRONMENT_ERROR
    full = error.errno in (errno.ENOSPC, errno.EDQUOT)
    number = Errno.ESLURMD_CREATE_BATCH_DIR_ERROR if full else Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR
    if key.is_sruns and (full or error.errno in (errno.EROFS, errno.EIO)):
        steps.cast(m.REPORTER, reports.drain(key.job_id, state.settings.node_name, NODE_FAILS[number]))
    return number


def prepare(steps: Process, request: m.Prepare, state: State) -> int:
    """A job has this node, whatever will run on it: its prolog, and the step that takes logins; 0, or why not."""
    revoked_s = _revoked_s(request.job_id, request.restart_count, state)
    if request.allocated_s < revoked_s or (request.extern and request.allocated_s == revoked_s):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    if _has_ended(request.job_id, request.restart_count, request.start_s, state):
        return Errno.ESLURMD_CREDENTIAL_REVOKED
    job = state.jobs.setdefault(request.job_id, Job(request.uid))
    job.is_announced, job.leader = True, request.leader or job.leader
    if has_prolog := _has_prolog(steps, request.job_id, state):
        state.around.prepare((request.job_id, request.restart_count), request.prolog, reported=True)
    if request.extern:  # without it the job runs all the same, and nobody logs in
        launch(steps, m.Launch(request.extern, request.allocated_s, request.prolog), state)
    if not has_prolog:
        steps.cast(m.REPORTER, reports.prolog_complete(request.job_id, state.settings.node_name))
    return 0


def prolog_ran(steps: Process, ran: PrologRan, state: State) -> None:
    """A prolog is over. A script that has waited long for it is as late as any launch that has lain (see `wanted`): the
    daemon may have hung meanwhile, or been away."""
    job, system, pid = state.jobs.get(ran.job_id), steps.system, steps.pid
    script = StepKey(ran.job_id, ran.restart_count, BATCH_STEP)
    if (
        job is not None
        and script in job.waiting
        and not (job.ending or ran.failure)
        and _has_waited_long(script, state)
    ):

        def ask() -> None:
            system.info(pid, Asked(ran, script, is_lost=wanted.has_this_node(ran.job_id, system) is False))

        helper(f"asks the controller whether job {ran.job_id} is still allocated this node", ask).start()
    else:
        _go_on(steps, ran, state)


def asked(steps: Process, word: Asked, state: State) -> None:
    """A script whose job has lost this node does not begin, and no controller hears of it: it may run elsewhere."""
    job = state.jobs.get(word.ran.job_id)
    if word.is_lost and job is not None and word.script in job.waiting and not job.ending:
        log.warning(
            "discarding a delayed job launch request",
            job=word.ran.job_id,
            reason="the job is no longer allocated this node",
        )
        job.waiting.discard(word.script)
        job.disowned.add(word.script)
        refused = state.launcher.refuse(
            word.script,
            "the job is no longer allocated this node",
            wait_status=int(signal.SIGTERM),
            slurm_rc=0,
            stage=PROLOG_STAGE,
        )
        step_ends.ended(steps, refused, state)
    _go_on(steps, word.ran, state)


def _has_waited_long(key: StepKey, state: State) -> bool:
    try:
        since_s = Path(state.settings.spool_dir, key.name, spool.WAITS).stat().st_mtime
    except OSError:
        return True
    return abs(time.time() - since_s) > wanted.FRESH_S


def _go_on(steps: Process, ran: PrologRan, state: State) -> None:
    """Let the steps begin that have waited for a prolog, unless it failed or the job has been ended meanwhile."""
    is_reported = state.around.prepared(ran)
    job = state.jobs.get(ran.job_id)
    if job is None:
        return
    failed = ran.failure is not None and not job.ending
    waiting = [key for key in job.waiting if key.restart_count == ran.restart_count]
    if drains := ran.failure is not None and ran.is_the_nodes_fault:
        steps.cast(m.REGISTRAR, PROLOG_FAILED)
    if failed and not any(key.is_batch for key in waiting):  # the end of a script brings it
        _send_back(steps, ran, waiting, state)
    if is_reported:
        rc = Errno.ESLURMD_PROLOG_FAILED if drains else 0
        steps.cast(m.REPORTER, reports.prolog_complete(ran.job_id, state.settings.node_name, rc))
    for key in waiting:
        job.waiting.discard(key)
        if ran.failure is None and not job.ending:
            state.launcher.begin(key)
            state.untold.answer(key, 0)
        else:
            error = ran.failure or "the step was terminated before the job's prolog finished"
            ended = 0 if key.step_id == EXTERN_STEP else int(signal.SIGTERM)  # that one only ever ends with its job
            status, rc = (256, int(Errno.ESLURMD_PROLOG_FAILED)) if failed else (ended, 0)
            if failed and key.is_batch:  # without the reason, which may hold what the site's program printed
                state.launcher.complain(key, f"the job did not start: its prolog failed on {state.settings.node_name}")
            if key.is_sruns:  # its srun hears that now, or later where it has had its answer
                # Of a job that is ending too: another node's prolog may have failed sooner.
                rc = int(Errno.ESLURMD_CREDENTIAL_REVOKED if ran.failure is None else Errno.ESLURMD_PROLOG_FAILED)
                state.untold.answer(key, rc)
            stage = PROLOG_STAGE if ran.is_the_nodes_fault else "plugins"
            refused = state.launcher.refuse(key, error, wait_status=status, slurm_rc=rc, stage=stage)
            step_ends.ended(steps, refused, state)
    if not waiting:
        step_ends.conclude(steps, ran.job_id, state)


def await_prolog(key: StepKey, prolog: dict[str, str], job: Job, state: State) -> None:
    """Hold a step back until its job's prolog has run, which begins now unless it has."""
    job.waiting.add(key)
    state.around.prepare((key.job_id, key.restart_count), prolog)


def _send_back(steps: Process, ran: PrologRan, waiting: list[StepKey], state: State) -> None:
    """Requeue a job before any srun hears that its prolog has failed, as slurmd does: the script around that srun would
    end first. One that cannot be requeued is ended, but not before an srun that has had its answer is told why."""
    report = step_ends.launch_failed(steps, ran.job_id, ran.restart_count)
    if any(key.is_sruns and not state.untold.is_waiting(key) for key in waiting):
        report = structs.replace(report, name=f"only {report.name}", otherwise=None, is_optional=True)
    steps.cast(m.REPORTER, report)


def _has_prolog(steps: Process, job_id: int, state: State) -> bool:
    """One that runs counts, though it has been taken out of the configuration."""
    return bool(configured(steps).programs.prolog) or state.around.is_preparing(job_id)


def _step_programs(settings: Settings) -> StepPrograms:
    now = settings.programs
    return StepPrograms(
        task_prolog=now.task_prolog,
        task_epilog=now.task_epilog,
        unkillable=now.unkillable,
        unkillable_s=now.unkillable_s,
        slurm_conf=now.conf_for_jobs(),
        conf_dir=now.conf_dir,
        login_required=now.login_required,
        appends=now.appends,
        vsize_percent=now.vsize_percent,
        ram_percent=settings.ram_percent,
        least_ram_mib=settings.least_ram_mib,
        swap_percent=settings.swap_percent,
        private_dirs=settings.private_dirs,
        topology=settings.topology,
    )


def _revoked_s(job_id: int, restart_count: int, state: State) -> int:
    """Launches of this run are void that were made until then. A later run is told by its number: clocks go back."""
    decided_s, next_run = state.revoked.get(job_id, (0, None))
    return 0 if next_run is not None and restart_count >= next_run else decided_s


def _has_ended(job_id: int, restart_count: int, start_s: int, state: State) -> bool:
    """Whether an order to end a job has named this very run. A controller that does not know yet that another leads may
    launch it afterwards, with a new credential. A namesake has begun after that order."""
    decided_s, next_run = state.revoked.get(job_id, (0, None))
    return next_run is not None and restart_count < next_run and 0 < start_s < decided_s


def _forget_namesake(key: StepKey, start_s: int, state: State) -> None:
    """A job that began after the one of its id that is over here is another: its cluster has begun anew, or from a
    backup."""
    if 0 < state.over.get(key, 0) < start_s:
        del state.over[key]
        if not key.is_sruns:
            state.around.unprepare((key.job_id, key.restart_count))


def _overtakes_an_end(request: m.Launch, job: Job | None) -> bool:
    """Whether a job comes back while the end of its last run may be reported again, which would end the new one."""
    if job is None or not (request.ends_at_once or job.ends_at_once):
        return False
    return any(key.is_batch and key.restart_count < request.spec.restart_count for key in job.unacknowledged)
