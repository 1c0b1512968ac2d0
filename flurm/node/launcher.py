"""Starts, follows, signals and recovers the steps of one node.

`launch` writes the step into the spool and gives it to a manager that rests, or asks the zygote for one; from then on
the step belongs to its manager (see `stepd`), to which this process holds one connection. Each connection tells when
the script runs and that it has ended; an end of file without that means that the manager died. One thread listens to
all of them and calls `on_event`.

A step may have to wait for its job's prolog: `launch` then only enters it, and `begin` or `refuse` decides. What is
ordered meanwhile waits with it (see `held_orders`).

Whatever is started is started at most once per `StepKey`, whoever crashes when: the spool remembers. A step stays in
the spool until `forget`, so that a daemon which restarts before its controller knew can report it again.
"""

from __future__ import annotations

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
from typing import Any

import structlog

from flurm.node import cgroups, ends, outputs, private_dirs, spool, systemd_scope
from flurm.node.environment import USUAL_PROPAGATION, Propagation
from flurm.node.extern_plan import ExternSpec, make_extern_plan
from flurm.node.held_orders import HeldOrders
from flurm.node.manager_line import ManagerLine, reach
from flurm.node.plan import NO_PROGRAMS, StepPrograms, make_plan
from flurm.node.resting import Resting, wake
from flurm.node.run_program import patiently
from flurm.node.spec import (
    BATCH_STEP,
    PROLOG_STAGE,
    Event,
    FinishedStep,
    LaunchSpec,
    RunningStep,
    SignalTarget,
    StepEnded,
    StepFailedToStart,
    StepKey,
    StepStarted,
    WaitingStep,
)
from flurm.node.srun_plan import make_srun_plan
from flurm.node.srun_spec import SrunSpec
from flurm.node.step_socket import remove_if_dead
from flurm.node.zygote_process import ZygoteProcess
from flurm.portable import IS_LINUX
from flurm.threads import helper
from protocol.step_socket import name_of

log = structlog.get_logger(__name__)

KILL_WAIT_S = 30
_MAX_ATTEMPTS = 3


Which = Callable[[StepKey], bool]


def _any_step(key: StepKey) -> bool:
    return True


class Launcher:
    """The node's steps. All methods may be called from any thread; `on_event` is called from one thread of its own."""

    def __init__(
        self,
        spool_dir: str | Path,
        node_name: str,
        on_event: Callable[[Event], object],
        *,
        working_cluster: str = "",
        use_cgroups: bool = True,
    ) -> None:
        self.spool_dir = Path(spool_dir)
        self.node_name = node_name
        self.working_cluster = working_cluster
        self.zygote = ZygoteProcess(self.spool_dir, use_cgroups=use_cgroups)
        self._on_event = on_event
        self._host = socket.gethostname().partition(".")[0]
        root = systemd_scope.job_cgroup_root() if use_cgroups else None
        self._cgroup_root = str(root) if root else ""
        # Jobs that were adopted from an earlier release have their cgroups below the daemon's own unit.
        self._unit_cgroup = cgroups.delegated_root(prepares=False) if root else None
        self._steps: dict[StepKey, ManagerLine] = {}
        self._resting = Resting()
        self._held = HeldOrders(self.spool_dir)
        self._lock = threading.RLock()
        self._selector = selectors.DefaultSelector()
        self._wakeup, self._waker = socket.socketpair()
        self._thread: threading.Thread | None = None
        self._stopping = False

    def start(self) -> None:
        """Makes the spool, starts the zygote and the listening thread."""
        spool.prepare(self.spool_dir)
        self._selector.register(self._wakeup, selectors.EVENT_READ, None)
        with self._lock:
            self.zygote.start()
        thread = helper("receives events from step daemons", self._listen)
        thread.start()
        self._thread = thread
        if notes := private_dirs.given_up(self.spool_dir):
            _remove_folders(notes)

    def stop(self) -> None:
        """Lets go of everything; steps run on under their managers, for the next `recover`."""
        self._stopping = True
        with contextlib.suppress(OSError):
            self._waker.send(b"\0")
        if self._thread and self._thread is not threading.current_thread():
            self._thread.join()
        with self._lock:
            self.zygote.stop()
            self._resting.dismiss()
            for step in self._steps.values():
                self._leave(step)
            self._steps.clear()

    def launch(
        self,
        spec: LaunchSpec | SrunSpec,
        programs: StepPrograms = NO_PROGRAMS,
        *,
        prolog: dict[str, str] | None = None,
        propagation: Propagation = USUAL_PROPAGATION,
    ) -> bool:
        """Takes a step on; False where this very step was taken before. Durable against a crash of this process.

        With `prolog`, the environment of the job's prolog, it does not begin before `begin`.

        Raises `LaunchRefusedError` for a user whose jobs this daemon cannot run, OSError where the spool is full.
        """
        key = spec.key
        if isinstance(spec, SrunSpec):
            plan = make_srun_plan(spec, self.node_name, self._host, self._cgroup_root, programs)
        elif isinstance(spec, ExternSpec):
            plan = make_extern_plan(spec, self.node_name, self._cgroup_root, programs)
        else:
            plan = make_plan(spec, self.node_name, self._host, self.working_cluster, self._cgroup_root, programs)
        if not isinstance(spec, ExternSpec):
            plan |= propagation.planned(spec.environment, spec.uid, os.getpriority(os.PRIO_PROCESS, 0))
        plan["environment"] |= programs.topology
        plan["socket"] = name_of(self.node_name, key.job_id, key.step_id)
        with self._lock:
            if not os.access(self.spool_dir, os.F_OK):
                log.warning("spool directory was deleted; recreating it", spool=str(self.spool_dir))
                spool.prepare(self.spool_dir)
            plan["private"] = self.private_places(spec.job_id, spec.uid, spec.gid, programs.private_dirs)
            if not spool.create(self.spool_dir, key.name, plan, spec.script, spec.uid, spec.gid, prolog):
                return False
            if prolog is None:
                try:
                    self._request_manager(key, spec.uid)
                except OSError:  # or a later daemon would begin what was refused, and may run elsewhere by then
                    spool.remove(self.spool_dir, key.name)
                    raise
            else:
                self._held.expect(key)
            if key.is_batch:
                outputs.note(self.spool_dir, plan)
        return True

    def private_places(self, job_id: int, uid: int, gid: int, bases: dict[str, str]) -> dict[str, str]:
        """The folders that a job has for itself. Raises OSError."""
        with self._lock:
            return private_dirs.of_job(self.spool_dir, job_id, uid, gid, bases)

    def release(self, job_id: int) -> None:
        """Removes what the steps of a job that is over have had in common."""
        for root in filter(None, (self._cgroup_root, self._unit_cgroup)):
            cgroups.job_group(str(root), job_id).remove()
        if (note := private_dirs.give_up(self.spool_dir, job_id)) is not None:
            _remove_folders([note])

    def begin(self, key: StepKey) -> None:
        """Starts a step that has waited for its prolog."""
        with self._lock:
            if key in self._steps:
                return
            directory = self.spool_dir / key.name
            (directory / spool.WAITS).unlink(missing_ok=True)
            self._request_manager(key, (spool.read_record(directory, spool.PLAN) or {}).get("uid"))
            for order in self._held.take(key):
                self._command(key.job_id, order, lambda each: each == key)

    def refuse(
        self, key: StepKey, error: str, *, wait_status: int, slurm_rc: int = 0, stage: str = PROLOG_STAGE
    ) -> StepFailedToStart:
        """Ends a step that has waited, without starting it; durable. Returns its story, which nobody announces."""
        status = {"stage": stage, "error": error, "wait_status": wait_status, "slurm_rc": slurm_rc}
        with self._lock:
            self._held.take(key)
        ends.write_down(self.spool_dir / key.name, status)
        return StepFailedToStart(key, stage, error, wait_status, slurm_rc)

    def complain(self, key: StepKey, text: str) -> None:
        """Has a line written to the error output of a batch step that has waited, as its user; waits for nothing."""
        with contextlib.suppress(OSError, KeyError):
            order = outputs.complaint(spool.read_record(self.spool_dir / key.name, spool.PLAN) or {}, text)
            block, answer = socket.socketpair()
            with block, answer:
                self.hand_over(json.dumps(order), (block.fileno(), answer.fileno()))

    def signal(
        self, job_id: int, signum: int, target: SignalTarget = SignalTarget.ALL, *, of: Which = _any_step
    ) -> bool:
        """Sends a signal to a job's processes here, those of some steps only; False where nothing of that runs."""
        return self._command(job_id, {"do": "signal", "signum": int(signum), "target": target.value}, of)

    def terminate(self, job_id: int, grace_s: float = KILL_WAIT_S, reason: str = "", *, of: Which = _any_step) -> bool:
        """Ends a job, or some of its steps: SIGCONT and SIGTERM now, SIGKILL after the grace. `reason` goes into the
        notice in its output."""
        return self._command(job_id, {"do": "terminate", "grace_s": grace_s, "reason": reason}, of)

    def suspend(self, job_id: int, *, of: Which = _any_step) -> bool:
        """Stops a job's processes, or those of some steps: SIGTSTP, SIGSTOP two seconds later."""
        return self._command(job_id, {"do": "suspend"}, of)

    def resume(self, job_id: int) -> bool:
        """Lets a suspended job go on."""
        return self._command(job_id, {"do": "resume"})

    def notify(self, job_id: int, text: str) -> bool:
        """Says something in the error output of a job's script, as Slurm does with `scontrol notify`; without one
        here, in that of its steps."""
        order = {"do": "notify", "text": text}
        return self._command(job_id, order, lambda key: key.step_id == BATCH_STEP) or self._command(job_id, order)

    def running(self) -> list[StepKey]:
        """The steps that have not ended."""
        with self._lock:
            return sorted(self._steps)

    def forget(self, job_id: int, *, of: Which = _any_step) -> None:
        """Removes a job's ended steps from the spool, or some of them, once the controller knows how they ended."""
        for key in self._entries(StepKey(job_id).name.partition(".")[0] + "."):
            if of(key):
                with self._lock:
                    if key not in self._steps:
                        spool.remove(self.spool_dir, key.name)
                        self._resting.forget(key.name)

    def recover(self) -> list[RunningStep | FinishedStep | WaitingStep]:
        """Finds what an earlier daemon left: follows what runs, starts what was accepted but never begun.

        What waits for a prolog goes on waiting: the caller runs that again, then begins. Finished steps are returned,
        not announced: the caller reports them and then forgets them.
        """
        found: list[RunningStep | FinishedStep | WaitingStep] = []
        for key in self._entries():
            with self._lock:
                if key in self._steps:
                    continue
                directory = self.spool_dir / key.name
                prolog = spool.read_record(directory, spool.WAITS)
                has_died = spool.is_cut_short(directory) and not spool.has_manager(directory)  # with the machine
                if has_died:
                    remove_if_dead(self.spool_dir / name_of(self.node_name, key.job_id, key.step_id))
                if prolog is not None and not has_died and not (directory / spool.STATUS).exists():
                    self._held.expect(key)
                    found.append(WaitingStep(key, prolog))
                elif (
                    not has_died
                    and spool.read_record(directory, spool.STATUS) is None
                    and self._take_up(key, directory)
                ):
                    record = spool.read_record(directory, spool.STARTED) or {}
                    found.append(RunningStep(key, record.get("manager_pid", 0), record.get("script_pid", 0)))
                else:
                    status = spool.read_record(directory, spool.STATUS)
                    found.append(FinishedStep(key, ends.story(directory, key, status), ends.told(key, status)))
        return found

    def _entries(self, prefix: str = "") -> list[StepKey]:
        try:
            names = os.listdir(self.spool_dir)  # noqa: PTH208
        except FileNotFoundError:
            return []
        keys = (StepKey.parse(name) for name in names if name.startswith(prefix))
        return sorted(key for key in keys if key is not None)

    def _take_up(self, key: StepKey, directory: Path) -> bool:
        """Joins a step that is not over; False where it is."""
        if not (directory / spool.STARTED).exists():
            self._request_manager(key)
            return True
        if (channel := reach(directory)) is not None:
            self._follow(key, channel)
        return channel is not None

    def for_pmi(self, job_id: int, data: bytes, *, of: Which) -> bool:
        """Gives the PMI server of a step what srun has for it; False where no such step runs."""
        return self._command(job_id, {"do": "pmi", "data": base64.b64encode(data).decode()}, of)

    def attach(self, key: StepKey, address: tuple[str, int], opening: bytes) -> bool:
        """Has a step's streams joined by the sattach there; False where no such step runs."""
        order = {"do": "attach", "host": address[0], "port": address[1], "opening": base64.b64encode(opening).decode()}
        return self._command(key.job_id, order, lambda other: other == key)

    def hand_over(self, order: str, handles: Sequence[int]) -> bool:
        """Has the zygote carry an order out in a child of its own, with these open files; False where it takes none."""
        with self._lock:
            try:
                self.zygote.ask(order, handles)
            except OSError as error:
                log.error("cannot send a request to the step daemon launcher (zygote)", error=str(error))
                return False
            return True

    def _request_manager(self, key: StepKey, uid: int | None = None, attempts: int = 1) -> None:
        ours = self._resting.engage(uid, key.name) if uid is not None and attempts == 1 else None
        if ours is None:
            ours, theirs = socket.socketpair()
            with theirs:
                self.zygote.ask(key.name, [theirs.fileno()])
        self._follow(key, ours, attempts, uid)

    def _follow(self, key: StepKey, channel: socket.socket, attempts: int = 1, uid: int | None = None) -> None:
        step = ManagerLine(key, channel, attempts, uid)
        self._steps[key] = step
        self._selector.register(channel, selectors.EVENT_READ, step)
        self._look_anew()

    def _look_anew(self) -> None:
        """Has the listening thread take in what it is to watch; epoll does while it waits."""
        if not IS_LINUX:
            with contextlib.suppress(OSError):
                self._waker.send(b"\0", socket.MSG_DONTWAIT)

    def _command(self, job_id: int, command: dict[str, Any], of: Which = _any_step) -> bool:
        """Gives each manager of a job an order. One that is busy gets it later, and holds up nobody meanwhile."""
        line = json.dumps(command).encode() + b"\n"
        with self._lock:
            steps = [step for step in self._steps.values() if step.key.job_id == job_id and of(step.key)]
            if command["do"] in ("notify", "pmi", "attach"):
                steps = [step for step in steps if not step.is_clogged]
            for step in steps:
                step.unsent += line
            reached = [self._send(step) for step in steps]
            is_held = self._held.hold(command, lambda key: key.job_id == job_id and of(key))
            return is_held or any(reached)

    def _send(self, step: ManagerLine) -> bool:
        """Sends what a manager takes now; the listening thread sends the rest. False where there is no manager."""
        with self._lock:
            if step.has_left:
                return False
            is_there = step.flush()
            events = selectors.EVENT_READ | (selectors.EVENT_WRITE if step.unsent else 0)
            self._selector.modify(step.channel, events, step)
            self._look_anew()
            if is_there:
                wake(step.manager_pid)
            return is_there

    def _listen(self) -> None:
        while not self._stopping:
            for ready, events in self._selector.select():
                if ready.data is None:
                    self._wakeup.recv(4096)
                    continue
                try:
                    if events & selectors.EVENT_WRITE:
                        self._send(ready.data)
                    if events & selectors.EVENT_READ:
                        self._hear(ready.data)
                except Exception:
                    log.exception(
                        "unexpected error while monitoring a step; it is untracked until the spool is next scanned",
                        step=ready.data.key.name,
                    )
                    self._drop(ready.data)

    def _drop(self, step: ManagerLine) -> None:
        with self._lock:
            self._leave(step)
            if self._steps.get(step.key) is step:
                del self._steps[step.key]

    def _leave(self, step: ManagerLine) -> None:
        """Takes its connection from a step: no order that is meant for it may reach the manager's next one."""
        if step.has_left:
            return
        step.has_left = True
        self._selector.unregister(step.channel)
        if step.status and step.uid is not None and not (step.received or step.unsent or self._stopping):
            self._resting.add(step.uid, step.channel, step.key.name, rests=step.rests, pid=step.manager_pid)
        else:
            step.channel.close()

    def _hear(self, step: ManagerLine) -> None:
        for event in step.heard(data := step.read()):
            self._announce(event)
        if not data or step.status:
            self._lose(step)

    def _lose(self, step: ManagerLine) -> None:
        """The step has ended, was never begun, or has lost its manager."""
        directory = self.spool_dir / step.key.name
        with self._lock:
            self._leave(step)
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
                    self._request_manager(step.key, step.uid, step.attempts + 1)
                    return
                status = ends.give_up(directory)
        story = ends.story(directory, step.key, status)
        if isinstance(story, StepEnded) and not step.announced and not story.lost:
            record = spool.read_record(directory, spool.STARTED) or {}
            self._announce(StepStarted(step.key, record.get("script_pid", 0)))
        with self._lock:
            del self._steps[step.key]
        self._announce(story)

    def _announce(self, event: Event) -> None:
        try:
            self._on_event(event)
        except Exception:
            log.exception("unexpected error while handling a step event", event_record=event)


def _remove_folders(notes: list[Path]) -> None:
    def work() -> None:
        with contextlib.suppress(OSError):  # the next daemon finds the notes
            for note in notes:
                patiently(partial(private_dirs.remove, note))

    helper("removes a job's private directories", work).start()
