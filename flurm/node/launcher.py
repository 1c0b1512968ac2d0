"""Launching, monitoring, signalling and recovery of the steps on one node.

`launch` writes a step to the spool and hands it to an idle stepd, or to a new one from the zygote. The launcher keeps
one connection to each stepd, which reports when the step starts and ends. End of file without a result means that the
stepd died. One thread reads all connections and calls `on_event`.

If a step must wait for the job's prolog, `launch` only spools it, and `start_waiting_step` or `fail_waiting_step`
follows. Commands that arrive meanwhile are deferred (see `deferred_commands`).

The spool ensures that each `StepKey` starts at most once, whichever process crashes. A step stays in the spool until
`purge`, so a restarted flurmd can resend a result that the controller has not received.
"""

import base64
import contextlib
import json
import os
import selectors
import socket
import threading
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, cast

import structlog

from flurm.node import job_directory, output_records, private_dirs, spool, step_results, systemd_scope
from flurm.node.deferred_commands import DeferredCommands
from flurm.node.idle_stepds import IdleStepdPool, wake_stepd
from flurm.node.job_cgroups import JobCgroups
from flurm.node.launch.extern_plan import ExternSpec, make_extern_plan
from flurm.node.launch.plan import DEFAULT_STEPD_SETTINGS, StepdSettings, make_plan
from flurm.node.launch.plan_types import BatchPlan, StepPlan
from flurm.node.launch.propagation import DEFAULT_PROPAGATION, Propagation
from flurm.node.launch.srun_plan import make_srun_plan
from flurm.node.launch.srun_spec import SrunSpec
from flurm.node.preparer import Preparers
from flurm.node.step_events import (
    PROLOG_STAGE,
    FinishedStep,
    RunningStep,
    StepEnded,
    StepEvent,
    StepFailedToStart,
    StepStarted,
    WaitingStep,
)
from flurm.node.stepd.step_socket import remove_stale_socket
from flurm.node.stepd_connection import StepdConnection, connect_to_stepd
from flurm.node.tunnels.launch import prepare_added_step, prepare_dev_step
from flurm.node.zygote_process import ZygoteProcess
from flurm.portable import IS_LINUX
from flurm.slurm.launch.spec import BATCH_STEP, LaunchSpec, SignalTarget, StepKey
from flurm.slurm.site_programs import retry_on_shortage
from flurm.util.supervised_threads import LinkedThread, call_if_killed
from flurm.util.threads import background_thread
from protocol import tunnels
from protocol.step_socket import format_socket_name

log = structlog.get_logger(__name__)

KILL_WAIT_S = 30
_MAX_ATTEMPTS = 3


StepFilter = Callable[[StepKey], bool]


def _any_step(key: StepKey) -> bool:
    """Return True for every step. This is the default step filter."""
    return True


class Launcher:
    """flurmd's interface for starting and controlling the steps on its node.

    Thread-safe. `on_event` is called from the launcher's own thread.
    """

    def __init__(
        self,
        spool_dir: str | Path,
        node_name: str,
        on_event: Callable[[StepEvent], object],
        *,
        working_cluster: str = "",
        use_cgroups: bool = True,
    ) -> None:
        """Set up the launching of steps on this node and obtain the parent cgroup for jobs.

        No step can run until `start` is called. `on_event` receives step events in a background thread.
        `working_cluster` is the value of SLURM_WORKING_CLUSTER for batch jobs.
        """
        self.spool_dir = Path(spool_dir)
        self.node_name = node_name
        self.working_cluster = working_cluster
        self.zygote = ZygoteProcess(self.spool_dir, use_cgroups=use_cgroups)
        self._on_event = on_event
        self._host = socket.gethostname().partition(".")[0]
        root = systemd_scope.job_cgroup_root() if use_cgroups else None
        self._cgroup_root = str(root) if root else ""
        self._job_cgroups = JobCgroups(self.spool_dir, node_name)
        self._steps: dict[StepKey, StepdConnection] = {}
        self._idle_stepds = IdleStepdPool()
        self._preparers = Preparers(self.spool_dir, self.send_to_zygote)
        self._deferred = DeferredCommands(self.spool_dir)
        self._lock = threading.RLock()
        self._selector = selectors.DefaultSelector()
        self._wakeup, self._waker = socket.socketpair()
        self._thread: threading.Thread | None = None
        self._stopping = False

    def start(self) -> None:
        """Prepare the spool, and start the stepd fork server (zygote) and the thread for step events."""
        spool.prepare(self.spool_dir)
        self._selector.register(self._wakeup, selectors.EVENT_READ, None)
        with self._lock:
            self.zygote.start()
        thread = LinkedThread("receives events from step daemons", self._run_event_loop)
        thread.start()
        self._thread = thread
        call_if_killed(self.stop)
        if records := private_dirs.pending_removals(self.spool_dir):
            _remove_private_dirs(records)

    def stop(self) -> None:
        """Stop the stepd fork server (zygote) and disconnect from all stepds.

        Steps keep running, and a later `recover` reconnects to them.
        """
        self._stopping = True
        with contextlib.suppress(OSError):
            self._waker.send(b"\0")
        if self._thread and self._thread is not threading.current_thread():
            self._thread.join()
        with self._lock:
            self.zygote.stop()
            self._idle_stepds.close_all()
            self._preparers.close()
            for step in self._steps.values():
                self._release_connection(step)
            self._steps.clear()
            for resource in (self._selector, self._wakeup, self._waker):
                resource.close()

    def launch(
        self,
        spec: LaunchSpec | SrunSpec,
        programs: StepdSettings = DEFAULT_STEPD_SETTINGS,
        *,
        prolog: dict[str, str] | None = None,
        propagation: Propagation = DEFAULT_PROPAGATION,
    ) -> bool:
        """Spool a step and start it. Return False if the same step was already accepted.

        The step survives a crash of this process. If `prolog`, the environment of the job's prolog, is given, the step
        waits for `start_waiting_step`. Raises `LaunchRefusedError` if flurmd cannot run this user's jobs, and OSError
        if the spool is full.
        """
        key = spec.key
        plan: StepPlan
        if isinstance(spec, SrunSpec):
            plan = make_srun_plan(spec, self.node_name, self._host, self._cgroup_root, programs)
        elif isinstance(spec, ExternSpec):
            plan = make_extern_plan(spec, self.node_name, self._cgroup_root, programs)
        else:
            plan = make_plan(spec, self.node_name, self._host, self.working_cluster, self._cgroup_root, programs)
        if not isinstance(spec, ExternSpec):
            propagation.apply_to(plan, spec.environment, os.getpriority(os.PRIO_PROCESS, 0))
        self._add_tunnel_server(plan, spec)
        plan["environment"] |= programs.topology
        plan["socket"] = format_socket_name(self.node_name, key.job_id, key.step_id)
        with self._lock:
            if not os.access(self.spool_dir, os.F_OK):
                log.warning("spool directory was deleted; recreating it", spool=str(self.spool_dir))
                spool.prepare(self.spool_dir)
            plan["private"] = self.ensure_private_dirs(spec.job_id, spec.uid, spec.gid, programs.private_dirs)
            job_directory.record(self.spool_dir, plan)
            self._preparers.provide(plan)
            if self._cgroup_root:
                self._place_in_cgroup(plan, key)
            if not spool.create_step(self.spool_dir, key.name, plan, spec.script, spec.uid, spec.gid, prolog):
                return False
            if prolog is None:
                try:
                    self._assign_stepd(key, spec.uid)
                except OSError:
                    # Otherwise a later flurmd would start the rejected step, which may be running elsewhere by then.
                    spool.remove_step(self.spool_dir, key.name)
                    raise
            else:
                self._deferred.register(key)
            if key.is_batch:
                output_records.record_paths(self.spool_dir, cast("BatchPlan", plan))
        return True

    def _add_tunnel_server(self, plan: StepPlan, spec: LaunchSpec | SrunSpec) -> None:
        """Make the tunnel server the step's task, if the step's script or command stands for it."""
        if "srun" in plan and plan["argv"] == [tunnels.STEP_COMMAND] and len(plan["tasks"]) == 1:
            prepare_added_step(plan, self.spool_dir / StepKey(spec.job_id, spec.restart_count).name)
        elif "tasks" not in plan and (idle_s := tunnels.parse_dev_script(spec.script or b"")) is not None:
            prepare_dev_step(plan, idle_s)

    def _place_in_cgroup(self, plan: StepPlan, key: StepKey) -> None:
        """Add the step's cgroup to its plan, or turn cgroups off for the step if its job cannot have one."""
        try:
            plan["cgroup"] = self._job_cgroups.place_step(Path(self._cgroup_root), key)
        except OSError as error:
            log.error("cannot create the job's cgroup", step=key.name, error=str(error))
            plan["cgroup_root"] = ""

    def ensure_private_dirs(self, job_id: int, uid: int, gid: int, bases: dict[str, str]) -> dict[str, str]:
        """Create a job's job_container/tmpfs directories if needed and return them by mount point.

        `bases` maps each mount point to the host directory to create its replacement in. Raises OSError.
        """
        with self._lock:
            return private_dirs.ensure_for_job(self.spool_dir, job_id, uid, gid, bases)

    def clean_up_job(self, job_id: int) -> None:
        """Remove the cgroup and the private directories of a finished job."""
        if self._cgroup_root:
            self._job_cgroups.remove_job(Path(self._cgroup_root), job_id)
        if (record := private_dirs.mark_for_removal(self.spool_dir, job_id)) is not None:
            _remove_private_dirs([record])

    def start_waiting_step(self, key: StepKey) -> None:
        """Start a step that was waiting for its prolog, and send it any deferred commands."""
        with self._lock:
            if key in self._steps:
                return
            directory = self.spool_dir / key.name
            (directory / spool.PENDING_PROLOG).unlink(missing_ok=True)
            plan = spool.read_plan(directory)
            self._assign_stepd(key, plan["uid"] if plan else None)
            for command in self._deferred.pop(key):
                self._send_command(key.job_id, command, lambda other: other == key)

    def fail_waiting_step(
        self, key: StepKey, error: str, *, wait_status: int, slurm_rc: int = 0, stage: str = PROLOG_STAGE
    ) -> StepFailedToStart:
        """Durably record that a step that was waiting for its prolog failed to start.

        The event is returned instead of being passed to the launcher's event callback.
        """
        status = {"stage": stage, "error": error, "wait_status": wait_status, "slurm_rc": slurm_rc}
        with self._lock:
            self._deferred.pop(key)
        step_results.record_unstarted_step(self.spool_dir / key.name, status)
        return StepFailedToStart(key, stage, error, wait_status, slurm_rc)

    def write_job_error(self, key: StepKey, text: str) -> None:
        """Append a message, as the user, to the stderr file of an unstarted batch step. Does not wait."""
        with contextlib.suppress(OSError):
            plan = spool.read_plan(self.spool_dir / key.name)
            if not plan or "tasks" in plan:
                return
            request = output_records.build_append_error_request(plan, text)
            block, reply_socket = socket.socketpair()
            with block, reply_socket:
                self.send_to_zygote(json.dumps(request), (block.fileno(), reply_socket.fileno()))

    def signal(
        self,
        job_id: int,
        signum: int,
        target: SignalTarget = SignalTarget.ALL,
        *,
        only: StepFilter = _any_step,
        is_pause: bool = False,
    ) -> bool:
        """Signal the job's steps that match `only`. Return False if none is running here."""
        command = {"do": "signal", "signum": int(signum), "target": target.value}
        return self._send_command(job_id, command | {"is_pause": True} if is_pause else command, only)

    def terminate(
        self, job_id: int, grace_s: float = KILL_WAIT_S, reason: str = "", *, only: StepFilter = _any_step
    ) -> bool:
        """Send SIGCONT and SIGTERM to the job's matching steps, then SIGKILL after `grace_s`.

        `reason` appears in the notice in the job's output. Return whether any step matched.
        """
        return self._send_command(job_id, {"do": "terminate", "grace_s": grace_s, "reason": reason}, only)

    def begin_stop(self, key: StepKey, *, is_pause: bool, is_warned: bool) -> bool:
        """Have a step save and stop, and return whether its stepd can. If it `is_warned`, its own signal follows."""
        if not (spool.read_record(self.spool_dir / key.name, spool.STARTED) or {}).get("can_stop"):
            return False
        reason = "" if is_pause else "DUE TO PREEMPTION"
        command = {"do": "stop", "reason": reason, "is_pause": is_pause, "is_warned": is_warned}
        return self._send_command(key.job_id, command, key.__eq__)

    def suspend(self, job_id: int, *, only: StepFilter = _any_step) -> bool:
        """Send SIGTSTP, then SIGSTOP after two seconds, to the job's matching steps; return whether any matched."""
        return self._send_command(job_id, {"do": "suspend"}, only)

    def resume(self, job_id: int) -> bool:
        """Resume a suspended job and return whether it has any step here."""
        return self._send_command(job_id, {"do": "resume"})

    def update_time_limit(self, job_id: int, fields: dict[str, int | None], *, only: StepFilter) -> bool:
        """Send a "time limit" command (see `stepd.run_monitor`) to the matching steps; return whether any matched."""
        return self._send_command(job_id, {"do": "time limit", **fields}, only)

    def kill_readers(self, version_id: str, path: str) -> bool:
        """Kill the steps whose programs have a data set in which a file is damaged. Return whether any has it."""
        with self._lock:
            keys, is_used = [*self._steps], False
        for key in keys:
            for item in (
                (spool.read_record(self.spool_dir / key.name, spool.PLAN) or {}).get("run", {}).get("inputs", ())
            ):
                if item["data_id"] == version_id:
                    text = f"--data {item['source']}: {path} has changed or is damaged, so the run is killed"
                    is_used |= self._send_command(key.job_id, {"do": "abort", "text": text}, key.__eq__)
        return is_used

    def notify(self, job_id: int, text: str) -> bool:
        """Write a `scontrol notify` message to the stderr of the job's batch step, or else of its other steps."""
        command = {"do": "notify", "text": text}
        return self._send_command(job_id, command, lambda key: key.step_id == BATCH_STEP) or self._send_command(
            job_id, command
        )

    def running_steps(self) -> list[StepKey]:
        """Return the keys of the steps that were handed to a stepd and have not ended."""
        with self._lock:
            return sorted(self._steps)

    def purge(self, job_id: int, *, only: StepFilter = _any_step) -> None:
        """Remove a job's matching finished steps from the spool once the controller has their results."""
        for key in self._spooled_keys(StepKey(job_id).name.partition(".")[0] + "."):
            if only(key):
                with self._lock:
                    if key not in self._steps:
                        spool.remove_step(self.spool_dir, key.name)
                        self._idle_stepds.on_step_purged(key.name)

    def recover(self) -> list[RunningStep | FinishedStep | WaitingStep]:
        """Scan the spool after a restart, reconnect to running steps and start accepted ones that never began.

        Steps that were waiting for a prolog keep waiting; the caller reruns the prolog and then starts them. Finished
        steps are returned without calling `on_event`; the caller reports and then purges them.
        """
        recovered: list[RunningStep | FinishedStep | WaitingStep] = []
        for key in self._spooled_keys():
            with self._lock:
                if key in self._steps:
                    continue
                directory = self.spool_dir / key.name
                prolog = spool.read_record(directory, spool.PENDING_PROLOG)
                has_died = spool.is_corrupt(directory) and not spool.has_live_stepd(directory)  # The node crashed.
                if has_died:
                    remove_stale_socket(self.spool_dir / format_socket_name(self.node_name, key.job_id, key.step_id))
                if prolog is not None and not has_died and not (directory / spool.STATUS).exists():
                    self._deferred.register(key)
                    recovered.append(WaitingStep(key, prolog))
                elif (
                    not has_died
                    and spool.read_record(directory, spool.STATUS) is None
                    and self._reconnect_or_start(key, directory)
                ):
                    record = spool.read_record(directory, spool.STARTED) or {}
                    recovered.append(RunningStep(key, record.get("manager_pid", 0), record.get("script_pid", 0)))
                else:
                    status = spool.read_record(directory, spool.STATUS)
                    recovered.append(
                        FinishedStep(
                            key,
                            step_results.resolve_step_result(directory, key, status),
                            step_results.task_events_from_status(key, status),
                        )
                    )
        return recovered

    def _spooled_keys(self, prefix: str = "") -> list[StepKey]:
        """Return the sorted keys of the spooled steps whose directory name starts with `prefix`."""
        try:
            names = os.listdir(self.spool_dir)  # noqa: PTH208
        except FileNotFoundError:
            return []
        keys = (StepKey.parse(name) for name in names if name.startswith(prefix))
        return sorted(key for key in keys if key is not None)

    def _reconnect_or_start(self, key: StepKey, directory: Path) -> bool:
        """Reconnect to a spooled step, or start it if it never began. Return False if its stepd is gone."""
        if not (directory / spool.STARTED).exists():
            self._assign_stepd(key)
            return True
        if (channel := connect_to_stepd(directory)) is not None:
            self._track_step(key, channel)
        return channel is not None

    def send_pmi_data(self, job_id: int, data: bytes, *, only: StepFilter) -> bool:
        """Pass data from srun to a step's PMI server. Return False if no such step is running."""
        return self._send_command(job_id, {"do": "pmi", "data": base64.b64encode(data).decode()}, only)

    def attach(self, key: StepKey, address: tuple[str, int], init_message: bytes, pin: str = "") -> bool:
        """Connect a step's I/O to the sattach at `address`. Return False if the step is not running."""
        command = {
            "do": "attach",
            "host": address[0],
            "port": address[1],
            "pin": pin,
            "opening": base64.b64encode(init_message).decode(),
        }
        return self._send_command(key.job_id, command, lambda other: other == key)

    def send_to_zygote(self, request: str, fds: Sequence[int]) -> bool:
        """Ask the stepd fork server (zygote) to run a request in a child with these descriptors.

        Return False if sending fails.
        """
        with self._lock:
            try:
                self.zygote.send_request(request, fds)
            except OSError as error:
                log.error("cannot send a request to the step daemon launcher (zygote)", error=str(error))
                return False
            return True

    def _assign_stepd(self, key: StepKey, uid: int | None = None, attempts: int = 1) -> None:
        """Hand a spooled step to an idle stepd of the user `uid`, or to a newly forked one.

        `attempts` counts the tries including this one. A retry, or `uid=None`, always gets a new stepd.
        """
        channel = self._idle_stepds.assign(uid, key.name) if uid is not None and attempts == 1 else None
        if channel is None:
            channel, stepd_end = socket.socketpair()
            with stepd_end:
                self.zygote.send_request(key.name, [stepd_end.fileno()])
        self._track_step(key, channel, attempts, uid)

    def _track_step(self, key: StepKey, channel: socket.socket, attempts: int = 1, uid: int | None = None) -> None:
        """Start reading a step's events from its stepd connection."""
        step = StepdConnection(key, channel, attempts, uid)
        self._steps[key] = step
        self._selector.register(channel, selectors.EVENT_READ, step)
        self._refresh_selector()

    def _refresh_selector(self) -> None:
        """Wake the thread that polls the stepd connections so that it sees changed registrations.

        This is unnecessary with epoll.
        """
        if not IS_LINUX:
            with contextlib.suppress(OSError):
                self._waker.send(b"\0", socket.MSG_DONTWAIT)

    def _send_command(self, job_id: int, command: dict[str, Any], only: StepFilter = _any_step) -> bool:
        """Queue a command for the job's matching steps without blocking on a busy stepd.

        Return whether it was queued or deferred for any step.
        """
        line = json.dumps(command).encode() + b"\n"
        with self._lock:
            steps = [step for step in self._steps.values() if step.key.job_id == job_id and only(step.key)]
            if command["do"] in ("notify", "pmi", "attach"):
                steps = [step for step in steps if not step.is_backlogged]
            for step in steps:
                step.unsent += line
            reached = [self._flush(step) for step in steps]
            is_deferred = self._deferred.defer(command, lambda key: key.job_id == job_id and only(key))
            return is_deferred or any(reached)

    def _flush(self, step: StepdConnection) -> bool:
        """Send as many queued commands as the stepd accepts now. Return False if it is gone.

        The launcher's background thread sends the rest.
        """
        with self._lock:
            if step.is_released:
                return False
            is_connected = step.flush()
            events = selectors.EVENT_READ | (selectors.EVENT_WRITE if step.unsent else 0)
            self._selector.modify(step.channel, events, step)
            self._refresh_selector()
            if is_connected:
                wake_stepd(step.stepd_pid)
            return is_connected

    def _run_event_loop(self) -> None:
        """Read events from all stepds and send them their queued commands until the launcher stops."""
        while not self._stopping:
            for ready, events in self._selector.select():
                if ready.data is None:
                    self._wakeup.recv(4096)
                    continue
                try:
                    if events & selectors.EVENT_WRITE:
                        self._flush(ready.data)
                    if events & selectors.EVENT_READ:
                        self._read_events(ready.data)
                except Exception:
                    log.exception(
                        "unexpected error while monitoring a step; it is untracked until the spool is next scanned",
                        step=ready.data.key.name,
                    )
                    self._untrack_step(ready.data)

    def _untrack_step(self, step: StepdConnection) -> None:
        """Release a step's stepd connection and stop monitoring the step, without reporting a result."""
        with self._lock:
            self._release_connection(step)
            if self._steps.get(step.key) is step:
                del self._steps[step.key]

    def _release_connection(self, step: StepdConnection) -> None:
        """Detach a step from its connection, then close it or add the stepd to the idle pool.

        No command for this step may reach the stepd's next step.
        """
        if step.is_released:
            return
        step.is_released = True
        self._selector.unregister(step.channel)
        if step.status and step.uid is not None and not (step.received or step.unsent or self._stopping):
            self._idle_stepds.add(step.uid, step.channel, step.key.name, is_idle=step.is_idle, pid=step.stepd_pid)
        else:
            step.channel.close()

    def _read_events(self, step: StepdConnection) -> None:
        """Emit the events received from a stepd, and handle the end of the step or connection."""
        for event in step.parse_events(data := step.read()):
            self._emit(event)
        if not data or step.status:
            self._on_stepd_done(step)

    def _on_stepd_done(self, step: StepdConnection) -> None:
        """Report the result of a step that ended or lost its stepd, or retry one that never started."""
        directory = self.spool_dir / step.key.name
        with self._lock:
            self._release_connection(step)
            if self._stopping or self._steps.get(step.key) is not step:
                return
            status = step.status or spool.read_record(directory, spool.STATUS)
            if status is None and not (directory / spool.STARTED).exists():
                if step.attempts < _MAX_ATTEMPTS:
                    log.warning(
                        "step daemon exited before starting the step; retrying",
                        step=step.key.name,
                        attempts=step.attempts,
                    )
                    self._assign_stepd(step.key, step.uid, step.attempts + 1)
                    return
                status = step_results.record_stepd_failure(directory)
        result = step_results.resolve_step_result(directory, step.key, status)
        if isinstance(result, StepEnded) and not step.start_reported and not result.lost:
            record = spool.read_record(directory, spool.STARTED) or {}
            self._emit(StepStarted(step.key, record.get("script_pid", 0)))
        with self._lock:
            del self._steps[step.key]
        self._emit(result)

    def _emit(self, event: StepEvent) -> None:
        """Pass a step event to the launcher's `on_event` callback, logging any exception."""
        try:
            self._on_event(event)
        except Exception:
            log.exception("unexpected error while handling a step event", event_record=event)


def _remove_private_dirs(records: list[Path]) -> None:
    """Remove the private directories listed in these spool records in a background thread."""

    def remove_all() -> None:
        """Remove each record's directories, retrying on a resource shortage; stop at any other OSError."""
        with contextlib.suppress(OSError):  # The next flurmd finds the remaining records.
            for record in records:
                retry_on_shortage(partial(private_dirs.remove, record))

    background_thread("removes a job's private directories", remove_all).start()
