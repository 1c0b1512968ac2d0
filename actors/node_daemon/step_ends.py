"""How the steps process ends jobs, reports what has ended, and forgets it.

An ended step stays in the spool until a controller has acknowledged its end and has then ended the job, so that a
launch that arrives twice runs once. A file `reported` beside it says that the first of the two has happened. A step of
srun goes as soon as the controller and srun know all: a job may have thousands of them. So does a script that was all
of its job, where FLURM's controller has heard with its end that nothing is left: that saves a request and a commit.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from pathlib import Path
from typing import Any

import structlog
from msgspec import structs

from actors.node_daemon import messages as m
from actors.node_daemon import reports
from actors.node_daemon.around import EpilogRan
from actors.node_daemon.jobs import Job, Process, State, configured, owner_of
from flurm.bridge.nodes.reports import PROLOG_ERROR
from flurm.node import private_dirs, spool
from flurm.node.login import LOGIN_STAGE
from flurm.node.spec import PROLOG_STAGE, StepEnded, StepFailedToStart, StepKey
from protocol.errno import Errno

REPORTED = "reported"
REMEMBERED = 10_000
SRUN_WAITS_S = 2.0
"""So long an srun is not told of its end where the controller has not acknowledged it."""
FORGET_AFTER_S = 3600.0

log = structlog.get_logger(__name__)


def terminate(steps: Process, request: m.Terminate, state: State) -> m.Fate:
    """Take the order to end a job: what runs is ended, and no launch from before is taken any more."""
    _remember(state.revoked, request.job_id, (request.decided_s, request.next_run))
    request = _with_its_epilog(request, state)
    state.around.release(request.job_id)
    state.pauses.forget(request.job_id)
    job = state.jobs.get(request.job_id)
    if job is None:
        state.launcher.release(request.job_id)
        if not _needs_epilog(steps, request, state) or state.around.is_concluded(request.end):
            return m.Fate.GONE
        job = state.jobs[request.job_id] = Job(request.uid)
    elif _is_over(steps, request, job, state):
        forget(request.job_id, state)
        return m.Fate.GONE
    job.end = request
    if job.running:
        log.info("terminating job", job=request.job_id, grace_s=request.grace_s, reason=request.reason)
        state.launcher.terminate(request.job_id, request.grace_s, request.reason)
    else:
        conclude(steps, request.job_id, state)
    return m.Fate.ENDING


def disown(keys: tuple[StepKey, ...], state: State) -> None:
    """Kill steps that their controller has taken for lost, and cannot reach."""
    for job_id, job in state.jobs.items():
        if lost := job.running.intersection(keys):
            job.disowned |= lost
            state.launcher.terminate(job_id, 0, "AS ANOTHER MACHINE IS THIS NODE NOW", of=lost.__contains__)


def ended(steps: Process, event: StepEnded | StepFailedToStart, state: State) -> None:
    """A step is over, or never began: its srun and the controller are to know."""
    job = state.jobs.setdefault(event.key.job_id, Job(0))
    job.running.discard(event.key)
    if event.key.is_sruns:
        state.untold.end(event)
        steps.send_after(SRUN_WAITS_S, ("release", event.key))
    end = job.unacknowledged[event.key] = m.Ended(event, _leaves_nothing(steps, event, job))
    if isinstance(event, StepFailedToStart):
        log.info("job step failed to start", step=event.key.name, stage=event.stage, reason=event.error)
    log.info("job ended", job=event.key.job_id, wait_status=event.wait_status, slurm_rc=event.slurm_rc)
    _report_end(steps, end, state)
    if isinstance(event, StepEnded) and event.unkillable:
        steps.cast(m.REPORTER, reports.kill_failed(event.key.job_id, state.settings.node_name))
    conclude(steps, event.key.job_id, state)


def conclude(steps: Process, job_id: int, state: State) -> None:
    """Where a job that is to end has ended here: run its epilog, once, then tell the controller."""
    job = state.jobs.get(job_id)
    if job is None or job.end is None or job.running or state.around.is_preparing(job_id):
        return
    if job.epilog_rc is None and _needs_epilog(steps, job.end, state):
        state.around.conclude(job_id, job.end.epilog or {})
    else:
        state.launcher.release(job_id)  # now: after the report no controller tells a later daemon to
        steps.cast(m.REPORTER, reports.epilog_complete(job_id, state.settings.node_name, job.epilog_rc or 0))


def epilog_ran(steps: Process, ran: EpilogRan, state: State) -> None:
    """Tell the controller what came of it."""
    state.around.concluded(ran)
    job = state.jobs.get(ran.job_id)
    if job is not None and job.end is not None:
        job.epilog_rc = int(Errno.ESLURMD_EPILOG_FAILED) if ran.failure is not None else 0
        conclude(steps, ran.job_id, state)


def launch_failed(steps: Process, job_id: int, restart_count: int, done: object = None) -> m.Report:
    """The report that sends a job back to the queue; `done` comes back once a controller has it."""
    return reports.launch_failed(job_id, restart_count, holds=configured(steps).programs.holds, done=done)


def resend(steps: Process, state: State) -> None:
    """Report again whatever no controller has acknowledged. That a prolog has failed may have got lost with it."""
    for job_id, job in state.jobs.items():
        for end in job.unacknowledged.values():
            if _shows_an_unfit_node(end.event):
                steps.cast(m.REPORTER, reports.drain(job_id, state.settings.node_name, PROLOG_ERROR))
            _report_end(steps, end, state)
        conclude(steps, job_id, state)


def acknowledged(key: StepKey, nothing_left: bool, state: State) -> None:
    """A controller knows of the end of a step; `nothing_left`: it will send no order to end the job."""
    job = state.jobs.get(key.job_id)
    if job is not None and job.unacknowledged.pop(key, None) is not None:
        job.acknowledged.add(key)
        state.untold.release(key)
        if nothing_left and not job.ending:
            forget(key.job_id, state)
        if key.job_id in state.jobs:
            _mark_as_reported(key, state)
            forget_step(key, state)


def srun_knows(steps: Process, key: StepKey, state: State) -> None:
    """The srun of a step knows all. Where that is of a failed prolog a job that could not be requeued ends now:
    sooner, srun would hear of the job's end and not of its reason."""
    job = state.jobs.get(key.job_id)
    if job is not None and not job.ending and state.untold.tells_of(key, Errno.ESLURMD_PROLOG_FAILED):
        steps.cast(m.REPORTER, launch_failed(steps, key.job_id, key.restart_count))
    state.untold.forget(key)
    forget_step(key, state)


def forget_step(key: StepKey, state: State) -> None:
    """Forget a step of srun that everybody knows to be over. The job goes on, or waits for its end."""
    job = state.jobs.get(key.job_id)
    if job is not None and key.is_sruns and key in job.acknowledged and key not in state.untold:
        job.acknowledged.discard(key)
        state.launcher.forget(key.job_id, of=lambda other: other == key)
        _remember(state.over, key, job.start_s)


def forget(job_id: int, state: State) -> None:
    """Nothing of a job is left here, and a controller knows it. What a requeue has started meanwhile stays."""
    job = state.jobs.get(job_id)
    if job is None or job.running or job.unacknowledged or state.around.is_preparing(job_id):
        return
    if job.end is not None:
        state.around.forget(job.end.end)
    if job.ending or job.ends_at_once:  # one that is only swept may go on with further steps
        state.around.release(job_id)
    del state.jobs[job_id]
    state.pauses.forget(job_id)
    state.launcher.forget(job_id)
    state.launcher.release(job_id)
    for key in job.acknowledged:
        _remember(state.over, key, job.start_s)


def sweep(state: State) -> None:
    """Forget what was acknowledged long ago and never ended by a controller; a /tmp of its own is kept for a job."""
    for job_id, job in list(state.jobs.items()):
        is_needed = job.running or job.unacknowledged or job.ending or job.is_announced
        if not (is_needed or private_dirs.has_any(Path(state.settings.spool_dir), job_id)) and _is_old(job_id, state):
            forget(job_id, state)


def _with_its_epilog(request: m.Terminate, state: State) -> m.Terminate:
    """An order that names no run brings an epilog only for a job that is here and was given none: it may be repeated
    after any other."""
    if request.next_run is not None or request.epilog is None:
        return request
    if owner_of(request.job_id, state) is None:
        return structs.replace(request, epilog=None)
    job = state.jobs.get(request.job_id)
    return structs.replace(job.end, grace_s=request.grace_s) if job and job.end and job.end.epilog else request


def _is_over(steps: Process, request: m.Terminate, job: Job, state: State) -> bool:
    """Whether nothing of a job is left to be done here."""
    if job.running or job.unacknowledged or state.around.is_preparing(request.job_id):
        return False
    return not _needs_epilog(steps, request, state) and job.epilog_rc is None


def _needs_epilog(steps: Process, request: m.Terminate, state: State) -> bool:
    """One that runs counts, though it has been taken out of the configuration."""
    is_configured = bool(configured(steps).programs.epilog) and request.epilog is not None
    return is_configured or state.around.is_concluding(request.job_id)


def _leaves_nothing(steps: Process, event: StepEnded | StepFailedToStart, job: Job) -> bool:
    """Whether an order to end the job would find nothing to do here."""
    if not job.ends_at_once or job.running or job.unacknowledged or job.ending or job.is_announced:
        return False
    has_ended_well = isinstance(event, StepEnded) and not (event.lost or event.unkillable or event.slurm_rc)
    return has_ended_well and not (configured(steps).programs.epilog or configured(steps).private_dirs)


def _shows_an_unfit_node(event: StepEnded | StepFailedToStart) -> bool:
    is_refused = isinstance(event, StepFailedToStart) and event.stage == PROLOG_STAGE
    return is_refused and event.slurm_rc == Errno.ESLURMD_PROLOG_FAILED


def _report_end(steps: Process, end: m.Ended, state: State) -> None:
    key = end.event.key
    if key in state.jobs[key.job_id].disowned:
        steps.cast(m.STEPS, m.Acknowledged(key, nothing_left=True))
    elif not key.is_batch:
        plan = spool.read_record(Path(state.settings.spool_dir) / key.name, spool.PLAN) or {}
        steps.cast(m.REPORTER, reports.step_complete(end, plan.get("node_id", 0)))
    elif end.event.slurm_rc == Errno.ESLURMD_PROLOG_FAILED:
        steps.cast(m.REPORTER, launch_failed(steps, key.job_id, key.restart_count, m.Acknowledged(key)))
    elif isinstance(end.event, StepFailedToStart) and end.event.stage == LOGIN_STAGE and end.event.slurm_rc:
        # The user's own profile has failed. A completion report with an error would drain the node.
        steps.cast(
            m.REPORTER, reports.launch_failed(key.job_id, key.restart_count, holds=True, done=m.Acknowledged(key))
        )
    else:
        steps.cast(m.REPORTER, reports.batch_complete(end, state.settings.node_name))


def _is_old(job_id: int, state: State) -> bool:
    marks = Path(state.settings.spool_dir).glob(f"job{job_id:05d}.*/{REPORTED}")
    return all(mark.stat().st_mtime < time.time() - FORGET_AFTER_S for mark in marks)


def _mark_as_reported(key: StepKey, state: State) -> None:
    """Without the mark the next daemon reports the step's end once more, which does no harm."""
    try:
        (Path(state.settings.spool_dir) / key.name / REPORTED).touch()
    except OSError as error:
        log.warning(
            "cannot record in the spool directory that the step's completion was reported",
            step=key.name,
            reason=str(error),
        )


def _remember(table: OrderedDict, key: Any, value: Any) -> None:
    table[key] = value
    while len(table) > REMEMBERED:
        table.popitem(last=False)
