"""Steps of the node: owns the launcher and knows of every job here whether it runs, has ended, or is being ended.

Calls    Launch, Prepare -> Errno | 0, Terminate -> Fate, Signal, Suspend, Notify, ForPmi, EndStep -> bool,
         OwnerOf -> uid | None, ListSteps -> tuple[StepKey], HandOver -> bool, Attach -> dict[task, pid], PartOf -> id,
         WindDown -> bool
Casts    Resend, Acknowledged, Disowned, EpilogDelivered(job_id), RetellSruns, SrunKnows(key)
Infos    the launcher's StepEnded, StepFailedToStart, TasksTold, StepGivesUp; PrologRan, Asked, EpilogRan
Effects  starts, signals and ends steps, runs prologs and epilogs (see around.py); hands reports to the reporter, and
         what sruns are to know to who tells them

How a step starts is in step_starts.py, how it ends and is forgotten in step_ends.py, what is remembered in jobs.py.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import structlog

from actors.node_daemon import messages as m
from actors.node_daemon import reports, step_ends, step_starts
from actors.node_daemon.around import Around, EpilogRan, PrologRan
from actors.node_daemon.environment import NodeEnvironment
from actors.node_daemon.jobs import Job, State, owner_of
from actors.node_daemon.untold import Untold
from flurm.bridge.nodes.answers import TOO_SLOW
from flurm.node import shutdown, spool
from flurm.node.launcher import Launcher, Which
from flurm.node.pause_notes import PauseNotes
from flurm.node.spec import (
    BATCH_STEP,
    NO_VAL,
    FinishedStep,
    RunningStep,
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
from flurm.portable.machine import boot_id
from protocol.constants import Signal

SWEEP_S = 600.0
SHUTDOWN_NOTICE_S = 2.0
"""The result of an interrupted step is withheld this long, in case the daemon is about to be stopped as well."""
ANSWERS_WITHIN_S = 2.0
"""So long the answer to a launch waits to say what became of the prolog. Then it says yes, and srun hears of a failure
as of any other: it would give up on a late answer."""

log = structlog.get_logger(__name__)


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
        around = Around(lambda: system.env.settings.programs, lambda event: system.info(pid, event), settings.spool_dir)
        untold = Untold(settings.spool_dir, self.cast, self.reply)
        state = State(launcher, around, settings, untold, PauseNotes(settings.spool_dir))
        try:
            launcher.start()
            self._recover(state)
            step_ends.resend(self, state)
            self.send_after(SWEEP_S, "sweep")
        except BaseException:  # nobody calls `terminate`, and a zygote would stay behind at each attempt
            launcher.stop()
            raise
        return Ok(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply | NoReply:
        match request:
            case m.Launch() | m.Prepare() if request.until_s < time.monotonic():
                return Reply(TOO_SLOW, state)
            case m.Launch():
                rc = step_starts.launch(self, request, state)
                if rc or not (request.waits and request.spec.key in state.jobs[request.spec.job_id].waiting):
                    return Reply(rc, state)
                if request.stand_in and state.around.is_preparing(request.spec.job_id):
                    self._have_a_stand_in(request.stand_in, state)
                state.untold.wait(request.spec.key, sender)
                self.send_after(ANSWERS_WITHIN_S, ("answer", request.spec.key))
                return NoReply(state)
            case m.Prepare():
                return Reply(step_starts.prepare(self, request, state), state)
            case m.PartOf(job_id, uid):
                return Reply(_part_here(job_id, uid, state), state)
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
                return Reply(step_ends.terminate(self, request, state), state)
            case m.Signal():
                return Reply(self._signal(request, state), state)
            case m.Suspend():
                return Reply(self._suspend(request, state), state)
            case m.Notify():
                return Reply(state.launcher.notify(request.job_id, request.text), state)
            case m.OwnerOf(job_id):
                return Reply(owner_of(job_id, state), state)
            case m.ListSteps():
                return Reply(tuple(self._steps(state)), state)
            case m.WindDown():
                state.around.winds_down = True
                return Reply(state.around.is_at_work, state)
        raise NotImplementedError(f"{request!r}")

    def handle_cast(self, message: Any, state: State) -> NoReply:
        match message:
            case m.Resend():
                step_ends.resend(self, state)
            case m.Acknowledged(key, nothing_left):
                step_ends.acknowledged(key, nothing_left, state)
            case m.Disowned(keys):
                step_ends.disown(keys, state)
            case m.EpilogDelivered(job_id):
                step_ends.forget(job_id, state)
            case m.RetellSruns():
                state.untold.tell_again({key for job in state.jobs.values() for key in job.running})
            case m.SrunKnows(key):
                step_ends.srun_knows(self, key, state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        match message:
            case StepGivesUp(key):
                self.cast(m.REPORTER, reports.cancel_step(key))
            case TasksTold():
                state.untold.tell(message)
            case StepEnded(interrupted=True):
                self.send_after(SHUTDOWN_NOTICE_S, ("interrupted", message))
            case ("interrupted", event) if not state.around.winds_down:  # Otherwise the next daemon decides.
                step_ends.ended(self, event, state)
            case StepEnded() | StepFailedToStart():
                step_ends.ended(self, message, state)
            case PrologRan():
                step_starts.prolog_ran(self, message, state)
            case step_starts.Asked():
                step_starts.asked(self, message, state)
            case EpilogRan():
                step_ends.epilog_ran(self, message, state)
            case ("answer", key):
                state.untold.answer(key, 0)
            case ("release", key):
                state.untold.release(key)
            case "sweep":
                step_ends.sweep(state)
                self.send_after(SWEEP_S, "sweep")
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        state.launcher.stop()

    def format_status(self, state: State) -> Any:
        return {"jobs": {job_id: len(job.running) for job_id, job in state.jobs.items()}}

    def _recover(self, state: State) -> None:
        """Take up what an earlier daemon, or an earlier one of this process, left behind."""
        state.pauses.recover()
        left = state.launcher.recover()
        dead = self._died_with_the_node(left, state) | _killed_by_shutdown(left, state)
        for key in (each.key for each in left if isinstance(each, RunningStep)):  # an older release leaves no notes
            state.around.take_as_prepared((key.job_id, key.restart_count))
        for found in left:
            directory = Path(state.settings.spool_dir) / found.key.name
            plan = spool.read_record(directory, spool.PLAN) or {}
            job = state.jobs.setdefault(found.key.job_id, Job(plan.get("uid", 0), plan.get("het_job_id", 0)))
            if not isinstance(found, FinishedStep):
                job.running.add(found.key)
                if isinstance(found, WaitingStep):
                    step_starts.await_prolog(found.key, found.prolog, job, state)
                continue
            if found.key in dead:  # not reported and not registered: the controller misses it, as after slurmd's reboot
                job.acknowledged.add(found.key)
                continue
            if found.key.is_sruns:
                state.untold.end(found.event, found.told)
                self.send_after(step_ends.SRUN_WAITS_S, ("release", found.key))
            if (directory / step_ends.REPORTED).exists():
                job.acknowledged.add(found.key)
            else:
                job.unacknowledged[found.key] = m.Ended(found.event)
        if state.jobs:
            log.info("recovered jobs from the spool directory", jobs=len(state.jobs))

    def _died_with_the_node(
        self, left: Sequence[RunningStep | FinishedStep | WaitingStep], state: State
    ) -> set[StepKey]:
        """The steps that have lost their managers before this daemon began, where nothing of their job runs on."""
        living = {each.key.job_id for each in left if not isinstance(each, FinishedStep)}
        ends = (each.event for each in left if isinstance(each, FinishedStep) and each.key.job_id not in living)
        dead = set()
        for key in (each.key for each in ends if isinstance(each, StepEnded) and each.lost):
            started = spool.read_record(Path(state.settings.spool_dir) / key.name, spool.STARTED) or {}
            is_of_this_boot = started.get("boot") == boot_id()  # a machine may come up with its clock behind
            if not is_of_this_boot or started.get("started_s", 0) < self.system.env.started_s + 1:
                dead.add(key)
        return dead

    def _hand_over(self, text: str, handles: Any, state: State) -> bool:
        """A file that is sent to a job's /tmp goes to the one that the job sees."""
        order = json.loads(text)
        if "for_job" in order and (bases := self.system.env.settings.private_dirs):
            try:
                order["private"] = state.launcher.private_places(order["for_job"], order["uid"], order["gid"], bases)
            except OSError:
                return False
        return state.launcher.hand_over(json.dumps(order), handles)

    def _have_a_stand_in(self, wish: m.StandIn, state: State) -> None:
        handles = wish.connection.fileno(), wish.line.fileno()
        if min(handles) >= 0:  # else its handler has given up
            state.launcher.hand_over(wish.order, handles)

    def _suspend(self, request: m.Suspend, state: State) -> bool:
        if request.resume:
            state.pauses.forget(request.job_id)
            return state.launcher.resume(request.job_id)
        state.pauses.note(request.job_id)
        return state.launcher.suspend(request.job_id)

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

    def _steps(self, state: State) -> list[StepKey]:
        return sorted(key for job in state.jobs.values() for key in (*job.running, *job.unacknowledged))


def _killed_by_shutdown(steps: Sequence[RunningStep | FinishedStep | WaitingStep], state: State) -> set[StepKey]:
    killed = set()
    for step in steps:
        directory = Path(state.settings.spool_dir) / step.key.name
        started, status = (spool.read_record(directory, name) for name in (spool.STARTED, spool.STATUS))
        if started and status and shutdown.killed_by_shutdown(started, status):
            killed.add(step.key)
    return killed


def _part_here(job_id: int, uid: int, state: State) -> int:
    """The job, or else the part of it that this user has on this node."""
    his = (own for own, job in state.jobs.items() if (job.leader, job.uid) == (job_id, uid))
    return job_id if job_id in state.jobs else next(his, job_id)
