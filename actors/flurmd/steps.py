"""The actor that owns the launcher and tracks the state of every job on this node.

Calls    Launch, LaunchProlog -> Errno | 0; Terminate -> TerminateResult; GetJobOwner -> uid | None;
         Signal, Suspend, TimeLeft, Notify, SendPmiData, TerminateStep, SendToZygote, PrepareToStop,
         InputDamaged -> bool;
         ListSteps -> tuple[StepKey]; ListHeldGpus -> set[str]; Attach -> dict[task, pid]; ResolveComponent -> job ID
Casts    ResendReports, Acknowledged, DisownSteps, EpilogDelivered, ResendSrunEvents, SrunEventsDelivered,
         GpusMeasured, GpusReleased
Infos    the launcher's StepEnded, StepFailedToStart, TaskEvent, StepOverdue, StepOpenedOutput, StepSyncing and
         StepAbortRequested; PrologFinished, AllocationChecked, EpilogFinished; GpusMeasured, as a timeout
Effects  starts, signals and terminates steps; runs prologs and epilogs; sends reports to the reporter and task
         events to the srun notifier; removes expired job directories

The logic is in `flurm.node.daemon`: step_launch, step_completion and prolog_epilog, with the state in job_state.
"""

import json
import time
from collections.abc import Sequence
from pathlib import Path
from signal import SIGTERM
from typing import Any

import structlog

from flurm.node import shutdown, spool
from flurm.node.daemon import gpu_events, job_directories, reports, step_completion, step_launch, time_limits
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon.job_state import NodeJob, State, job_owner_uid
from flurm.node.daemon.pending_srun_events import PendingSrunEvents
from flurm.node.daemon.prolog_epilog import EpilogFinished, PrologEpilogRunner, PrologFinished
from flurm.node.launcher import Launcher, StepFilter
from flurm.node.step_events import (
    FinishedStep,
    RunningStep,
    StepAbortRequested,
    StepEnded,
    StepFailedToStart,
    StepOpenedOutput,
    StepOverdue,
    StepStarted,
    StepSyncing,
    TaskEvent,
    WaitingStep,
)
from flurm.node.suspend_state import SuspendedJobs
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from flurm.portable.machine import boot_id
from flurm.slurm.launch.return_codes import LAUNCH_TIMED_OUT
from flurm.slurm.launch.spec import BATCH_STEP, NO_VAL, SignalTarget, StepKey
from protocol.constants import Signal
from protocol.run_messages import OutputOpened, ScriptExited, TimeLeft

SWEEP_INTERVAL_S = 600.0
SHUTDOWN_NOTICE_S = 2.0
"""The result of an interrupted step is withheld this long, in case the daemon is about to be stopped as well."""

log = structlog.get_logger(__name__)


class StepTracker(GenServer[NodeEnvironment]):
    """The only actor that starts and terminates steps on this node."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start the step launcher, recover this node's jobs from the spool and resend their reports."""
        settings = self.system.env.settings
        pid, system = self.pid, self.system
        launcher = Launcher(
            settings.spool_dir,
            settings.node_name,
            lambda event: None if isinstance(event, StepStarted) else system.info(pid, event),
        )
        scripts = PrologEpilogRunner(
            lambda: system.env.settings.programs, lambda event: system.info(pid, event), settings.spool_dir
        )
        srun_events = PendingSrunEvents(settings.spool_dir, self.cast, self.reply)
        state = State(launcher, scripts, settings, srun_events, SuspendedJobs(settings.spool_dir))
        try:
            launcher.start()
            self._recover(state)
            step_completion.resend(self, state)
            self.send_after(SWEEP_INTERVAL_S, "sweep")
        except BaseException:  # `terminate` is not called, so each attempt would leak a zygote.
            launcher.stop()
            raise
        return Ok(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply | NoReply:
        """Handle a request to launch, signal, suspend, terminate, attach to or list this node's job steps.

        Also serves PMI data, file operations, job lookups and the preparation for a daemon stop.
        """
        match request:
            case m.Launch() | m.LaunchProlog() if request.deadline_s < time.monotonic():
                return Reply(LAUNCH_TIMED_OUT, state)
            case m.Launch():
                return self._launch(request, sender, state)
            case m.LaunchProlog():
                return Reply(step_launch.launch_prolog(self, request, state), state)
            case m.ResolveComponent(job_id, uid):
                return Reply(_local_component(job_id, uid, state), state)
            case m.SendPmiData(job_id, step_id, data):
                return Reply(state.launcher.send_pmi_data(job_id, data, only=lambda key: key.step_id == step_id), state)
            case m.TerminateStep(job_id, step_id, grace_s, reason):
                return Reply(
                    state.launcher.terminate(job_id, grace_s, reason, only=lambda key: key.step_id == step_id), state
                )
            case m.Attach(key, address, init_message, pin):
                pids = state.srun_events.running_tasks(key)
                return Reply(pids if pids and state.launcher.attach(key, address, init_message, pin) else {}, state)
            case m.SendToZygote(zygote_request, fds):
                return Reply(self._send_to_zygote(zygote_request, fds, state), state)
            case m.Terminate():
                return Reply(step_completion.terminate(self, request, state), state)
            case m.Signal():
                return Reply(self._signal(request, state), state)
            case m.Suspend():
                return Reply(self._suspend(request, state), state)
            case TimeLeft():
                return Reply(time_limits.apply_update(request, state.launcher), state)
            case m.Notify():
                return Reply(state.launcher.notify(request.job_id, request.text), state)
            case m.InputDamaged(version_id, path):
                return Reply(state.launcher.kill_readers(version_id, path), state)
            case m.GetJobOwner(job_id):
                return Reply(job_owner_uid(job_id, state), state)
            case m.ListSteps():
                return Reply(tuple(self._active_steps(state)), state)
            case m.ListHeldGpus():
                return Reply({file for job in state.jobs.values() for file in job.gpu_files}, state)
            case m.PrepareToStop():
                state.scripts.is_stopping = True
                return Reply(state.scripts.is_busy, state)
        raise NotImplementedError(f"{request!r}")

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Handle delivery confirmations, and requests to resend reports or task events or to drop steps."""
        match message:
            case m.ResendReports():
                step_completion.resend(self, state)
            case m.Acknowledged(key, nothing_left):
                step_completion.on_acknowledged(key, nothing_left, state)
            case m.DisownSteps(keys):
                step_completion.disown(keys, state)
            case m.EpilogDelivered(job_id):
                step_completion.purge_job(job_id, state)
            case m.GpusMeasured(event):
                step_completion.on_gpus_measured(self, event, state)
            case m.GpusReleased(job_id):
                step_completion.on_gpus_released(self, job_id, state)
            case m.ResendSrunEvents():
                state.srun_events.resend_all({key for job in state.jobs.values() for key in job.running})
            case m.SrunEventsDelivered(key):
                step_completion.on_srun_notified(self, key, state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Handle a step or task event, the end of a prolog, epilog or allocation check, or a timer."""
        match message:
            case StepAbortRequested(key):
                self.cast(m.REPORTER, reports.cancel_step(key))
            case StepOverdue():
                time_limits.start_query(message, self.system.env.controllers, state.launcher)
            case StepOpenedOutput(key, run, stdout_bytes, stderr_bytes):
                self.cast(m.REPORTER, reports.run_report(OutputOpened(key.job_id, run, stdout_bytes, stderr_bytes)))
            case StepSyncing(key, run):
                self.cast(m.REPORTER, reports.run_report(ScriptExited(key.job_id, run)))
            case TaskEvent():
                state.srun_events.add(message)
            case StepEnded(interrupted=True):
                self.send_after(SHUTDOWN_NOTICE_S, ("interrupted", message))
            case ("interrupted", event) if not state.scripts.is_stopping:  # Otherwise the next daemon decides.
                step_completion.on_step_ended(self, event, state)
            case StepEnded() if gpu_events.should_measure_first(message, state.jobs.get(message.key.job_id)):
                gpu_events.measure_first(self, message)
            case m.GpusMeasured(event):
                step_completion.on_gpus_measured(self, event, state)
            case StepEnded() | StepFailedToStart():
                step_completion.on_step_ended(self, message, state)
            case PrologFinished():
                step_launch.on_prolog_finished(self, message, state)
            case step_launch.AllocationChecked():
                step_launch.on_allocation_checked(self, message, state)
            case EpilogFinished():
                step_completion.on_epilog_finished(self, message, state)
            case ("launch_reply_timeout", key):
                state.srun_events.reply_to_launch(key, 0)
            case ("release", key):
                state.srun_events.release(key)
            case "sweep":
                step_completion.sweep(state)
                job_directories.start_sweep(self.system, {*state.jobs})
                self.send_after(SWEEP_INTERVAL_S, "sweep")
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """Stop the step launcher when this actor exits."""
        state.launcher.stop()

    def format_status(self, state: State) -> Any:
        """Return the number of running steps on this node, by job ID."""
        return {"jobs": {job_id: len(job.running) for job_id, job in state.jobs.items()}}

    def _launch(self, request: m.Launch, sender: Sender, state: State) -> Reply | NoReply:
        """Launch a step, deferring the reply if the caller wants the result of a prolog that is still to finish."""
        rc = step_launch.launch(self, request, state)
        if rc or not (request.wait_for_prolog and request.spec.key in state.jobs[request.spec.job_id].waiting):
            return Reply(rc, state)
        if request.reply_fallback and state.scripts.is_prolog_running(request.spec.job_id):
            self._start_reply_fallback(request.reply_fallback, state)
        state.srun_events.defer_launch_reply(request.spec.key, sender)
        self.send_after(m.LAUNCH_REPLY_TIMEOUT_S, ("launch_reply_timeout", request.spec.key))
        return NoReply(state)

    def _recover(self, state: State) -> None:
        """Rebuild the job table from the spool after a restart of flurmd or of this actor."""
        state.suspended.recover()
        recovered = state.launcher.recover()
        dead = self._steps_lost_with_node(recovered, state) | _killed_by_shutdown(recovered, state)
        # Older releases write no prolog records.
        for key in (entry.key for entry in recovered if isinstance(entry, RunningStep)):
            state.scripts.mark_prolog_done((key.job_id, key.restart_count))
        for step in recovered:
            directory = Path(state.settings.spool_dir) / step.key.name
            plan = spool.read_plan(directory)
            het_job_id = plan.get("het_job_id", 0) if plan and "srun" in plan else 0
            job = state.jobs.setdefault(step.key.job_id, NodeJob(plan["uid"] if plan else 0, het_job_id))
            gpu_events.note_gpus(self, job, plan.get("gpus") if plan else None)
            if not isinstance(step, FinishedStep):
                job.running.add(step.key)
                if isinstance(step, WaitingStep):
                    step_launch.await_prolog(step.key, step.prolog, job, state)
                continue
            # Neither reported nor registered, so the controller finds it missing, as after a slurmd reboot.
            if step.key in dead:
                job.acknowledged.add(step.key)
                continue
            if step.key.is_srun_step:
                state.srun_events.on_step_ended(step.event, step.task_events)
                self.send_after(step_completion.SRUN_RELEASE_TIMEOUT_S, ("release", step.key))
            if (directory / step_completion.REPORTED).exists():
                job.acknowledged.add(step.key)
            else:
                job.unacknowledged[step.key] = m.StepResult(step.event)
        if state.jobs:
            log.info("recovered jobs from the spool directory", jobs=len(state.jobs))

    def _steps_lost_with_node(
        self, recovered: Sequence[RunningStep | FinishedStep | WaitingStep], state: State
    ) -> set[StepKey]:
        """Return the steps whose stepd died before this flurmd started and whose job has no live step."""
        live_jobs = {entry.key.job_id for entry in recovered if not isinstance(entry, FinishedStep)}
        results = (
            entry.event for entry in recovered if isinstance(entry, FinishedStep) and entry.key.job_id not in live_jobs
        )
        dead = set()
        for key in (entry.key for entry in results if isinstance(entry, StepEnded) and entry.lost):
            started = spool.read_record(Path(state.settings.spool_dir) / key.name, spool.STARTED) or {}
            is_same_boot = started.get("boot") == boot_id()  # The clock may be behind after a reboot.
            if not is_same_boot or started.get("started_s", 0) < self.system.env.started_s + 1:
                dead.add(key)
        return dead

    def _send_to_zygote(self, text: str, fds: Any, state: State) -> bool:
        """Pass the JSON file operation `text`, with `fds`, to the helper process that forks steps.

        The job's private directories are added, so that the operation sees the job's /tmp. Return whether it was sent.
        """
        request = json.loads(text)
        if "for_job" in request and (bases := self.system.env.settings.private_dirs):
            try:
                request["private"] = state.launcher.ensure_private_dirs(
                    request["for_job"], request["uid"], request["gid"], bases
                )
            except OSError:
                return False
        return state.launcher.send_to_zygote(json.dumps(request), fds)

    def _start_reply_fallback(self, fallback: m.ReplyFallback, state: State) -> None:
        """Hand a launch request's connection to a helper process, which replies if flurmd exits first."""
        fds = fallback.connection.fileno(), fallback.channel.fileno()
        if min(fds) >= 0:  # Otherwise the handler has already closed them.
            state.launcher.send_to_zygote(fallback.request, fds)

    def _suspend(self, request: m.Suspend, state: State) -> bool:
        """Suspend or resume a job's steps on this node, and record the suspension in the spool.

        Return whether the launcher found steps to act on.
        """
        if request.resume:
            state.suspended.discard(request.job_id)
            return state.launcher.resume(request.job_id)
        state.suspended.add(request.job_id)
        return state.launcher.suspend(request.job_id)

    def _signal(self, request: m.Signal, state: State) -> bool:
        """Signal the job steps that `request` selects, and return False if there is nothing to signal.

        Without a target, all of the job's srun steps are signalled. With one, TERM_KILL terminates the steps, allowing
        KillWait.
        """
        job = state.jobs.get(request.job_id)
        if job is None or not job.running:
            return False
        step_id = BATCH_STEP if request.target is SignalTarget.SCRIPT else request.step_id

        def is_addressed(key: StepKey) -> bool:
            return key.is_srun_step if request.target is None else step_id in (NO_VAL, key.step_id)

        if request.target is not None and request.signum == Signal.TERM_KILL:
            return state.launcher.terminate(request.job_id, self.system.env.settings.kill_wait_s, only=is_addressed)
        stopped = _begin_stop(request, job, is_addressed, state.launcher) if request.is_stop else set()
        is_reached = state.launcher.signal(
            request.job_id,
            request.signum,
            request.target or SignalTarget.ALL,
            only=lambda key: is_addressed(key) and key not in stopped,
            is_pause=request.is_pause,
        )
        return is_reached or bool(stopped) or request.target is None

    def _active_steps(self, state: State) -> list[StepKey]:
        """Return the keys of the steps that are running or have unacknowledged results."""
        return sorted(key for job in state.jobs.values() for key in (*job.running, *job.unacknowledged))


def _begin_stop(request: m.Signal, job: NodeJob, is_addressed: StepFilter, launcher: Launcher) -> set[StepKey]:
    """Have a job's steps save and stop, and return those that need no signal now.

    A job's --signal still reaches the steps that it is meant for. If that is the script, the script stops its steps.
    """
    is_for_script = request.target is SignalTarget.SCRIPT
    stopped = set()
    # The script comes first, because it must be held before its srun returns.
    for key in sorted(job.running, key=lambda key: not key.is_batch):
        is_warned = is_for_script or (request.signum != SIGTERM and is_addressed(key))
        if launcher.begin_stop(key, is_pause=request.is_pause, is_warned=is_warned) and not is_warned:
            stopped.add(key)
    return stopped


def _killed_by_shutdown(steps: Sequence[RunningStep | FinishedStep | WaitingStep], state: State) -> set[StepKey]:
    """Return the keys of the recovered steps that a node shutdown killed."""
    killed = set()
    for step in steps:
        directory = Path(state.settings.spool_dir) / step.key.name
        started, status = (spool.read_record(directory, name) for name in (spool.STARTED, spool.STATUS))
        if started and status and shutdown.killed_by_shutdown(started, status):
            killed.add(step.key)
    return killed


def _local_component(job_id: int, uid: int, state: State) -> int:
    """Return the ID of the user's component of a heterogeneous job on this node, or else `job_id`."""
    components = (
        component_id for component_id, job in state.jobs.items() if (job.het_leader_id, job.uid) == (job_id, uid)
    )
    return job_id if job_id in state.jobs else next(components, job_id)
