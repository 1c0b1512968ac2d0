"""Steps of the node: owns the launcher and knows of every job here whether it runs, has ended, or is being ended.

Calls    Launch, Prepare -> Errno | 0, Terminate -> Fate, Signal, Suspend, Notify, ForPmi, EndStep -> bool,
         OwnerOf -> uid | None, ListSteps -> tuple[StepKey], HandOver -> bool, Attach -> dict[task, pid], PartOf -> id
Casts    Resend, Acknowledged, EpilogDelivered(job_id), RetellSruns, SrunKnows(key)
Infos    the launcher's StepEnded, StepFailedToStart, TasksTold, StepGivesUp; PrologRan, EpilogRan
Effects  starts, signals and ends steps, runs prologs and epilogs (see around.py); hands reports to the reporter, and
         what sruns are to know to who tells them

An ended step stays in the spool until a controller has acknowledged its end and has then ended the job, so that a
launch that arrives twice runs once. A file `reported` beside it says that the first of the two has happened. A step of
srun goes as soon as the controller and srun know all: a job may have thousands of them. So does a script that was all
of its job, where FLURM's controller has heard with its end that nothing is left: that saves a request and a commit.
"""

from __future__ import annotations

import errno
import json
import signal
import time
from collections import OrderedDict
from pathlib import Path
from typing import Any

import msgspec
import structlog

from actors.node_daemon import messages as m
from actors.node_daemon import reports
from actors.node_daemon.around import Around, EpilogRan, PrologRan
from actors.node_daemon.environment import NodeEnvironment
from actors.node_daemon.jobs import Job
from actors.node_daemon.registrar import PROLOG_FAILED
from actors.node_daemon.settings import Settings
from actors.node_daemon.untold import Untold
from flurm.node import spool
from flurm.node.launcher import Launcher, Which
from flurm.node.plan import LaunchRefusedError, StepPrograms
from flurm.node.programs import Programs
from flurm.node.spec import (
    BATCH_STEP,
    EXTERN_STEP,
    NO_VAL,
    FinishedStep,
    SignalTarget,
    StepEnded,
    StepFailedToStart,
    StepGivesUp,
    StepKey,
    StepStarted,
    TasksTold,
    WaitingStep,
)
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from protocol.constants import Signal
from protocol.errno import Errno

REPORTED = "reported"
REMEMBERED = 10_000
SRUN_WAITS_S = 2.0
"""So long an srun is not told of its end where the controller has not acknowledged it."""
SWEEP_S = 600.0
FORGET_AFTER_S = 3600.0

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """All jobs; `over` remembers steps that the spool has forgotten, with their job's start, and `revoked` when a job
    was last told to end, and which of its runs is the first that may still come."""

    launcher: Launcher
    around: Around
    settings: Settings
    untold: Untold
    jobs: dict[int, Job] = msgspec.field(default_factory=dict)
    over: OrderedDict[StepKey, int] = msgspec.field(default_factory=OrderedDict)
    revoked: OrderedDict[int, tuple[int, int | None]] = msgspec.field(default_factory=OrderedDict)


class Steps(GenServer[NodeEnvironment]):
    """The one process that starts and ends what runs here."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        settings = self.system.env.settings
        pid, system = self.pid, self.system
        launcher = Launcher(
            settings.spool_dir,
            settings.node_name,
            lambda event: None if isinstance(event, StepStarted) else system.info(pid, event),
        )
        launcher.start()
        around = Around(self._programs, lambda event: system.info(pid, event))
        untold = Untold(settings.spool_dir, self.cast, self.reply)
        state = State(launcher, around, settings, untold)
        self._recover(state)
        self._resend(state)
        self.send_after(SWEEP_S, "sweep")
        return Ok(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply | NoReply:
        match request:
            case m.Launch():
                rc = self._launch(request, state)
                if rc or not (request.waits and request.spec.key in state.jobs[request.spec.job_id].waiting):
                    return Reply(rc, state)
                state.untold.wait(request.spec.key, sender)
                return NoReply(state)
            case m.Prepare():
                return Reply(self._prepare(request, state), state)
            case m.PartOf(job_id, uid):
                his = (own for own, job in state.jobs.items() if (job.leader, job.uid) == (job_id, uid))
                return Reply(job_id if job_id in state.jobs else next(his, job_id), state)
            case m.ForPmi(job_id, step_id, data):
                return Reply(state.launcher.for_pmi(job_id, data, of=lambda key: key.step_id == step_id), state)
            case m.EndStep(job_id, step_id, grace_s, why):
                return Reply(
                    state.launcher.terminate(job_id, grace_s, why, of=lambda key: key.step_id == step_id), state
                )
            case m.Attach(key, address, opening):
                living = state.untold.living(key)
                return Reply(living if living and state.launcher.attach(key, address, opening) else {}, state)
            case m.HandOver(order, handles):
                return Reply(self._hand_over(order, handles, state), state)
            case m.Terminate():
                return Reply(self._terminate(request, state), state)
            case m.Signal():
                return Reply(self._signal(request, state), state)
            case m.Suspend(job_id, resume):
                return Reply((state.launcher.resume if resume else state.launcher.suspend)(job_id), state)
            case m.Notify():
                return Reply(state.launcher.notify(request.job_id, request.text), state)
            case m.OwnerOf(job_id):
                job = state.jobs.get(job_id)
                return Reply(job.uid if job else None, state)
            case m.ListSteps():
                return Reply(tuple(self._steps(state)), state)
        raise NotImplementedError(f"{request!r}")

    def handle_cast(self, message: Any, state: State) -> NoReply:
        match message:
            case m.Resend():
                self._resend(state)
            case m.Acknowledged(key, nothing_left):
                self._acknowledged(key, nothing_left, state)
            case m.EpilogDelivered(job_id):
                self._forget(job_id, state)
            case m.RetellSruns():
                state.untold.tell_again({key for job in state.jobs.values() for key in job.running})
            case m.SrunKnows(key):
                state.untold.forget(key)
                self._forget_step(key, state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case StepGivesUp(key):
                self.cast(m.REPORTER, reports.cancel_step(key))
            case TasksTold():
                state.untold.tell(message)
            case StepEnded() | StepFailedToStart():
                self._ended(message, state)
            case PrologRan():
                self._prolog_ran(message, state)
            case EpilogRan():
                self._epilog_ran(message, state)
            case ("release", key):
                state.untold.release(key)
            case "sweep":
                self._sweep(state)
                self.send_after(SWEEP_S, "sweep")
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        state.launcher.stop()

    def format_status(self, state: State) -> Any:
        return {"jobs": {job_id: len(job.running) for job_id, job in state.jobs.items()}}

    def _recover(self, state: State) -> None:
        """Take up what an earlier daemon, or an earlier one of this process, left behind."""
        for found in state.launcher.recover():
            directory = Path(state.settings.spool_dir) / found.key.name
            plan = spool.read_record(directory, spool.PLAN) or {}
            job = state.jobs.setdefault(found.key.job_id, Job(uid := plan.get("uid", 0), plan.get("het_job_id", 0)))
            if not isinstance(found, FinishedStep):
                job.running.add(found.key)
                if isinstance(found, WaitingStep):
                    self._await_prolog(found.key, found.prolog, job, state)
                continue
            if found.key.is_sruns:
                state.untold.end(found.event, found.told)
                self.send_after(SRUN_WAITS_S, ("release", found.key))
            if (directory / REPORTED).exists():
                job.acknowledged.add(found.key)
            else:
                job.unacknowledged[found.key] = m.Ended(found.event, uid)
        if state.jobs:
            log.info("recovered jobs", jobs=len(state.jobs))

    def _launch(self, request: m.Launch, state: State) -> int:
        spec = request.spec
        repeated = Errno.ESLURMD_CREDENTIAL_REPLAYED if spec.key.is_sruns else 0
        _forget_namesake(spec.key, spec.start_s, state)
        if spec.key in state.over:
            log.info("launch of a job that is over here", job=spec.job_id)
            return repeated
        if request.allocated_s <= _revoked_s(spec.job_id, spec.restart_count, state):
            return Errno.ESLURMD_CREDENTIAL_REVOKED
        if _overtakes_an_end(request, state.jobs.get(spec.job_id)):
            return Errno.ESLURMD_CREDENTIAL_REVOKED
        try:
            prolog = request.prolog if self._programs().prolog else None
            fresh = state.launcher.launch(
                spec, self._step_programs(), prolog=prolog, propagation=self._programs().propagation
            )
        except LaunchRefusedError as error:
            log.error("launch refused", job=spec.job_id, reason=str(error))
            return error.slurm_rc
        except OSError as error:
            log.error("launch failed", job=spec.job_id, reason=str(error))
            full = error.errno in (errno.ENOSPC, errno.EDQUOT)
            return Errno.ESLURMD_CREATE_BATCH_DIR_ERROR if full else Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR
        if fresh:
            job = state.jobs.setdefault(spec.job_id, Job(spec.uid))
            job.uid, job.end, job.epilog_rc = spec.uid, None, None
            job.ends_at_once, job.start_s = request.ends_at_once, max(job.start_s, spec.start_s)
            job.leader = spec.het_job_id or job.leader
            job.running.add(spec.key)
            if prolog is not None:
                self._await_prolog(spec.key, prolog, job, state)
            log.info("job launched", job=spec.job_id, uid=spec.uid, restarts=spec.restart_count)
        else:
            log.info("launch repeated", job=spec.job_id)
            return repeated
        return 0

    def _hand_over(self, text: str, handles: Any, state: State) -> bool:
        """A file that is sent to a job's /tmp goes to the one that the job sees."""
        order = json.loads(text)
        if "for_job" in order and (bases := self.system.env.settings.private_dirs):
            try:
                order["private"] = state.launcher.private_places(order["for_job"], order["uid"], order["gid"], bases)
            except OSError:
                return False
        return state.launcher.hand_over(json.dumps(order), handles)

    def _signal(self, request: m.Signal, state: State) -> bool:
        job = state.jobs.get(request.job_id)
        if job is None or not job.running:
            return False
        if request.target is None:
            state.launcher.signal(request.job_id, request.signum, of=lambda key: key.is_sruns)
            return True
        wanted = BATCH_STEP if request.target is SignalTarget.SCRIPT else request.step_id
        which: Which = lambda key: wanted in (NO_VAL, key.step_id)  # noqa: E731
        if request.signum == Signal.TERM_KILL:
            return state.launcher.terminate(request.job_id, self.system.env.settings.kill_wait_s, of=which)
        return state.launcher.signal(request.job_id, request.signum, request.target, of=which)

    def _programs(self) -> Programs:
        """What is configured now."""
        programs: Programs = self.system.env.settings.programs
        return programs

    def _step_programs(self) -> StepPrograms:
        now = self._programs()
        return StepPrograms(
            task_prolog=now.task_prolog,
            task_epilog=now.task_epilog,
            unkillable=now.unkillable,
            unkillable_s=now.unkillable_s,
            slurm_conf=now.slurm_conf,
            conf_dir=now.conf_dir,
            login_required=now.login_required,
            appends=now.appends,
            vsize_percent=now.vsize_percent,
            ram_percent=self.system.env.settings.ram_percent,
            least_ram_mib=self.system.env.settings.least_ram_mib,
            swap_percent=self.system.env.settings.swap_percent,
            private_dirs=self.system.env.settings.private_dirs,
            topology=self.system.env.settings.topology,
        )

    def _await_prolog(self, key: StepKey, prolog: dict[str, str], job: Job, state: State) -> None:
        job.waiting.add(key)
        state.around.prepare((key.job_id, key.restart_count), prolog)

    def _prepare(self, request: m.Prepare, state: State) -> int:
        revoked_s = _revoked_s(request.job_id, request.restart_count, state)
        if request.allocated_s < revoked_s or (request.extern and request.allocated_s == revoked_s):
            return Errno.ESLURMD_CREDENTIAL_REVOKED
        state.jobs.setdefault(request.job_id, Job(request.uid)).is_announced = True
        if self._programs().prolog:
            state.around.prepare((request.job_id, request.restart_count), request.prolog, reported=True)
        if request.extern:  # without it the job runs all the same, and nobody logs in
            self._launch(m.Launch(request.extern, request.allocated_s, request.prolog), state)
        if not self._programs().prolog:
            self.cast(m.REPORTER, reports.prolog_complete(request.job_id, state.settings.node_name))
        return 0

    def _prolog_ran(self, ran: PrologRan, state: State) -> None:
        """Let the steps begin that have waited for it, unless it failed or the job has been ended meanwhile."""
        is_reported = state.around.prepared(ran)
        job = state.jobs.get(ran.job_id)
        if job is None:
            return
        failed = ran.failure is not None and not job.ending
        waiting = [key for key in job.waiting if key.restart_count == ran.restart_count]
        if drains := ran.failure is not None and ran.is_the_nodes_fault:
            self.cast(m.REGISTRAR, PROLOG_FAILED)
        if failed and all(key.step_id == EXTERN_STEP for key in waiting):
            self.cast(m.REPORTER, self._launch_failed(ran.job_id, ran.restart_count))
        if is_reported:
            rc = Errno.ESLURMD_PROLOG_FAILED if drains else 0
            self.cast(m.REPORTER, reports.prolog_complete(ran.job_id, state.settings.node_name, rc))
        for key in waiting:
            job.waiting.discard(key)
            if ran.failure is None and not job.ending:
                state.launcher.begin(key)
                state.untold.answer(key, 0)
            else:
                error = ran.failure or "ended before its prolog was over"
                status, rc = (256, int(Errno.ESLURMD_PROLOG_FAILED)) if failed else (int(signal.SIGTERM), 0)
                state.untold.answer(key, rc or int(Errno.ESLURMD_CREDENTIAL_REVOKED))
                self._ended(state.launcher.refuse(key, error, wait_status=status, slurm_rc=rc), state)
        if not waiting:
            self._conclude(ran.job_id, state)

    def _terminate(self, request: m.Terminate, state: State) -> m.Fate:
        _remember(state.revoked, request.job_id, (request.decided_s, request.next_run))
        job = state.jobs.get(request.job_id)
        if job is None:
            state.launcher.release(request.job_id)
            if not self._needs_epilog(request) or state.around.is_concluded(request.end):
                return m.Fate.GONE
            job = state.jobs[request.job_id] = Job(request.uid)
        elif self._is_over(request, job, state):
            self._forget(request.job_id, state)
            return m.Fate.GONE
        job.end = request
        if job.running:
            log.info("ending job", job=request.job_id, grace_s=request.grace_s, reason=request.reason)
            state.launcher.terminate(request.job_id, request.grace_s, request.reason)
        else:
            self._conclude(request.job_id, state)
        return m.Fate.ENDING

    def _is_over(self, request: m.Terminate, job: Job, state: State) -> bool:
        """Whether nothing of a job is left to be done here."""
        if job.running or job.unacknowledged or state.around.is_preparing(request.job_id):
            return False
        return not self._needs_epilog(request) and job.epilog_rc is None

    def _needs_epilog(self, request: m.Terminate) -> bool:
        return bool(self._programs().epilog) and request.epilog is not None

    def _conclude(self, job_id: int, state: State) -> None:
        """Where a job that is to end has ended here: run its epilog, once, then tell the controller."""
        job = state.jobs.get(job_id)
        if job is None or job.end is None or job.running or state.around.is_preparing(job_id):
            return
        if job.epilog_rc is None and self._needs_epilog(job.end):
            state.around.conclude(job_id, job.end.epilog or {})
        else:
            self._report_epilog(job_id, job.epilog_rc or 0, state)

    def _epilog_ran(self, ran: EpilogRan, state: State) -> None:
        state.around.concluded(ran)
        job = state.jobs.get(ran.job_id)
        if job is not None and job.end is not None:
            job.epilog_rc = int(Errno.ESLURMD_EPILOG_FAILED) if ran.failure is not None else 0
            self._conclude(ran.job_id, state)

    def _steps(self, state: State) -> list[StepKey]:
        return sorted(key for job in state.jobs.values() for key in (*job.running, *job.unacknowledged))

    def _ended(self, event: StepEnded | StepFailedToStart, state: State) -> None:
        job = state.jobs.setdefault(event.key.job_id, Job(0))
        job.running.discard(event.key)
        if event.key.is_sruns:
            state.untold.end(event)
            self.send_after(SRUN_WAITS_S, ("release", event.key))
        ended = job.unacknowledged[event.key] = m.Ended(event, job.uid, self._leaves_nothing(event, job))
        log.info("job ended", job=event.key.job_id, wait_status=event.wait_status, slurm_rc=event.slurm_rc)
        self._report_end(ended, state)
        if isinstance(event, StepEnded) and event.unkillable:
            self.cast(m.REPORTER, reports.kill_failed(event.key.job_id, state.settings.node_name))
        self._conclude(event.key.job_id, state)

    def _leaves_nothing(self, event: StepEnded | StepFailedToStart, job: Job) -> bool:
        """Whether an order to end the job would find nothing to do here."""
        if not job.ends_at_once or job.running or job.unacknowledged or job.ending or job.is_announced:
            return False
        has_ended_well = isinstance(event, StepEnded) and not (event.lost or event.unkillable or event.slurm_rc)
        return has_ended_well and not (self._programs().epilog or self.system.env.settings.private_dirs)

    def _report_end(self, ended: m.Ended, state: State) -> None:
        key = ended.event.key
        if not key.is_batch:
            plan = spool.read_record(Path(state.settings.spool_dir) / key.name, spool.PLAN) or {}
            self.cast(m.REPORTER, reports.step_complete(ended, plan.get("node_id", 0)))
        elif ended.event.slurm_rc == Errno.ESLURMD_PROLOG_FAILED:
            self.cast(m.REPORTER, self._launch_failed(key.job_id, key.restart_count, m.Acknowledged(key)))
        else:
            self.cast(m.REPORTER, reports.batch_complete(ended, state.settings.node_name))

    def _launch_failed(self, job_id: int, restart_count: int, done: object = None) -> m.Report:
        return reports.launch_failed(job_id, restart_count, holds=self._programs().holds, done=done)

    def _report_epilog(self, job_id: int, return_code: int, state: State) -> None:
        self.cast(m.REPORTER, reports.epilog_complete(job_id, state.settings.node_name, return_code))

    def _resend(self, state: State) -> None:
        for job_id, job in state.jobs.items():
            for ended in job.unacknowledged.values():
                self._report_end(ended, state)
            self._conclude(job_id, state)

    def _acknowledged(self, key: StepKey, nothing_left: bool, state: State) -> None:
        job = state.jobs.get(key.job_id)
        if job is not None and job.unacknowledged.pop(key, None) is not None:
            job.acknowledged.add(key)
            state.untold.release(key)
            if nothing_left and not job.ending:
                self._forget(key.job_id, state)
            if key.job_id in state.jobs:
                _mark_as_reported(key, state)
                self._forget_step(key, state)

    def _forget_step(self, key: StepKey, state: State) -> None:
        """Forget a step of srun that everybody knows to be over. The job goes on, or waits for its end."""
        job = state.jobs.get(key.job_id)
        if job is not None and key.is_sruns and key in job.acknowledged and key not in state.untold:
            job.acknowledged.discard(key)
            state.launcher.forget(key.job_id, of=lambda other: other == key)
            _remember(state.over, key, job.start_s)

    def _forget(self, job_id: int, state: State) -> None:
        """Nothing of a job is left here, and a controller knows it. What a requeue has started meanwhile stays."""
        job = state.jobs.get(job_id)
        if job is None or job.running or job.unacknowledged or state.around.is_preparing(job_id):
            return
        if job.end is not None:
            state.around.forget(job.end.end)
        del state.jobs[job_id]
        state.launcher.forget(job_id)
        state.launcher.release(job_id)
        for key in job.acknowledged:
            _remember(state.over, key, job.start_s)

    def _sweep(self, state: State) -> None:
        """Forget what was acknowledged long ago and never ended by a controller."""
        for job_id, job in list(state.jobs.items()):
            is_needed = (
                job.running or job.unacknowledged or job.ending or job.is_announced or state.settings.private_dirs
            )
            if not is_needed and self._is_old(job_id, state):
                self._forget(job_id, state)

    def _is_old(self, job_id: int, state: State) -> bool:
        marks = Path(state.settings.spool_dir).glob(f"job{job_id:05d}.*/{REPORTED}")
        return all(mark.stat().st_mtime < time.time() - FORGET_AFTER_S for mark in marks)


def _revoked_s(job_id: int, restart_count: int, state: State) -> int:
    """Launches of this run are void that were made until then. A later run is told by its number: clocks go back."""
    decided_s, next_run = state.revoked.get(job_id, (0, None))
    return 0 if next_run is not None and restart_count >= next_run else decided_s


def _mark_as_reported(key: StepKey, state: State) -> None:
    """Without the mark the next daemon reports the step's end once more, which does no harm."""
    try:
        (Path(state.settings.spool_dir) / key.name / REPORTED).touch()
    except OSError as error:
        log.warning("report not noted in the spool", step=key.name, reason=str(error))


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


def _remember(table: OrderedDict, key: Any, value: Any) -> None:
    table[key] = value
    while len(table) > REMEMBERED:
        table.popitem(last=False)
