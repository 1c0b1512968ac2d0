"""The watchdog, which samples a daemon's actors, executes the stall policy and pings systemd.

It runs on the daemon's main thread, so it depends on no actor, timer or dispatcher, and systemd in turn watches it. It
reads counters that the runtime keeps anyway and adds nothing to the cost of a message.
"""

import os
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Hashable, Mapping
from typing import Any

import structlog

from flurm.otp.runtime.process import WAKE, Process
from flurm.otp.runtime.system import SystemCore
from flurm.otp.supervisor import SupervisorServer
from flurm.util import systemd
from flurm.util.threads import ProcessThread
from flurm.watchdog.policy import Action, Sample, Stall, StallPolicy, StallRule

INTERVAL_S = 1.0
MAX_ELAPSED_S = 2.0
"""A longer gap between samples means that the whole daemon was stopped, which is no actor's fault."""
PROBE_INTERVAL_S = 5.0
CPU_PROBE_S = 0.02
"""Longer than the head start that the kernel's scheduler gives a thread that has slept."""
LIVENESS_TIMEOUT_S = 120.0
DEFAULT_RULE = StallRule(stuck_s=60.0, affects_health=False)
"""An actor without a rule is only reported."""
EXIT_VARIABLE = "FLURM_EXIT_WHEN_STUCK"

log = structlog.get_logger(__name__)


class ActorInterrupted(BaseException):
    """The exception that unwinds the thread of an actor that the watchdog has killed."""


class Watchdog:
    """A monitor of one daemon's actors. One thread calls `wait` in a loop, and any thread may read the results."""

    def __init__(
        self,
        system: SystemCore[Any],
        rules: Mapping[str, StallRule],
        *,
        timeout_factor: Callable[[], float] = lambda: 1.0,
        is_leader: Callable[[], bool] = lambda: False,
        step_down: Callable[[], object] = lambda: None,
    ) -> None:
        """Watch `system` with `rules`, whose keys are registered names or class names.

        `timeout_factor` returns the current multiplier of all timeouts. `step_down` transfers leadership.
        """
        self._system, self._rules = system, rules
        self._timeout_factor, self._is_leader, self._step_down = timeout_factor, is_leader, step_down
        self._policy = StallPolicy()
        self._sampled_s: float | None = None
        self._next_probe_s = 0.0
        self.actions: Counter[Action] = Counter()
        """How often each action has been taken."""

    @property
    def stuck(self) -> list[Stall]:
        """The stalls of the actors that are stuck now."""
        return [stall for stall in self._policy.stalls.values() if stall.is_stuck]

    @property
    def is_live(self) -> bool:
        """Whether the daemon works or can still recover without being restarted."""
        sampled_s = self._sampled_s
        is_sampling = sampled_s is None or time.monotonic() - sampled_s < LIVENESS_TIMEOUT_S
        return is_sampling and not any(stall.has_failed for stall in self.stuck)

    def wait(self, stop: threading.Event, timeout_s: float = INTERVAL_S) -> bool:
        """Wait for `stop` like `Event.wait`, and check the actors if it is not set."""
        systemd.ping_watchdog()
        if stop.wait(min(timeout_s, systemd.watchdog_timeout_us() / 2e6 or timeout_s)):
            self._sampled_s = None
            systemd.relax_watchdog()
            return True
        try:
            self._check()
        except Exception:
            log.exception("unexpected error while checking for stuck actors")
        return False

    def _check(self) -> None:
        """Sample the actors once, and execute the policy's decisions."""
        now_s = time.monotonic()
        elapsed_s, self._sampled_s = min(now_s - (self._sampled_s or now_s), MAX_ELAPSED_S), now_s
        # A supervisor blocks only on a child, which is watched itself.
        workers = [process for process in self._system.processes() if not isinstance(process.module, SupervisorServer)]
        samples: dict[Hashable, Sample] = {process: self._sample(process) for process in workers if process.mailbox}
        if any(stall.duration_s for stall in self._policy.stalls.values()):
            elapsed_s *= measure_cpu_share()
        for action, actor in self._policy.step(
            samples, elapsed_s / self._timeout_factor(), is_leader=self._is_leader()
        ):
            assert isinstance(actor, Process)
            self._execute(action, actor)
        if now_s >= self._next_probe_s:
            self._next_probe_s = now_s + PROBE_INTERVAL_S
            for process in workers:
                if not process.mailbox:
                    process.put(WAKE)  # An idle actor discards this, but it stays in the mailbox of a stuck one.

    def _sample(self, process: Process) -> Sample:
        """Read an actor's progress without sending it a message."""
        class_name = process.module.code_class().__name__
        name = process.name or class_name
        rule = self._rules.get(name) or self._rules.get(class_name, DEFAULT_RULE)
        is_waiting, thread = process.starting or process.waiting is not None, _find_thread(process)
        awaits_service = thread is not None and thread.blocking_depth > 0
        return Sample(name, rule, process.handled, is_waiting, process.suspended, awaits_service)

    def _execute(self, action: Action, process: Process) -> None:
        """Log and take one action against a stuck actor, unless it has exited or progressed since its sample."""
        if process.exited or process.handled != self._policy.stalls[process].sample.handled:
            return
        self.actions[action] += 1
        match action:
            case Action.REPORT if process.suspended:
                log.warning("actor is still suspended and has queued messages", process=process.label)
            case Action.REPORT:
                log.error("actor is stuck", process=process.label, queued=process.mailbox, stack=_format_stack(process))
            case Action.STEP_DOWN:
                log.error("transferring leadership because an actor is stuck", process=process.label)
                self._step_down()
            case Action.RESTART:
                log.error("restarting a stuck actor", process=process.label, stack=_format_stack(process))
                _kill_and_interrupt(self._system, process)
            case Action.FAIL if systemd.watchdog_timeout_us() or os.environ.get(EXIT_VARIABLE) == "1":
                log.critical("exiting because a stuck actor cannot be restarted", process=process.label)
                os._exit(1)  # An orderly stop would wait for that actor. Everything acknowledged is on disk.
            case Action.FAIL:  # Nothing is known to restart the daemon, and a hung disk may yet come back.
                log.critical("a stuck actor cannot be restarted; restart this daemon", process=process.label)


def measure_cpu_share() -> float:
    """Compute briefly, and return the fraction of a core that a thread of this process currently gets."""
    start_s, start_cpu_s = time.monotonic(), time.thread_time()
    while time.thread_time() - start_cpu_s < CPU_PROBE_S:
        pass
    return CPU_PROBE_S / max(time.monotonic() - start_s, CPU_PROBE_S)


def _find_thread(process: Process) -> ProcessThread | None:
    """Return the thread that is running an actor, or None if the actor waits for its turn on the dispatcher."""
    threads = (thread for thread in threading.enumerate() if isinstance(thread, ProcessThread))
    return next((thread for thread in threads if thread.process is process), None)


def _format_stack(process: Process) -> str:
    """Return the Python stack of an actor's thread."""
    thread = _find_thread(process)
    frame = sys._current_frames().get(thread.ident or 0) if thread else None
    return "".join(traceback.format_stack(frame)) if frame else "no thread is running this actor"


def _kill_and_interrupt(system: SystemCore[Any], process: Process) -> None:
    """Kill an actor, and raise an exception in its thread at the next Python instruction.

    Otherwise a spinning thread would compete for the GIL forever, and a blocked one would finish its handler
    concurrently with the actor's successor.
    """
    import ctypes  # A daemon that never needs this module saves its memory.

    thread = _find_thread(process)
    if system.kill(process.pid) and thread is not None:
        interrupt = ctypes.pythonapi.PyThreadState_SetAsyncExc
        thread_id, exception = ctypes.c_ulong(thread.ident or 0), ctypes.py_object(ActorInterrupted)
        if thread.process is process:  # Checked last, because a dispatcher thread moves on to other actors.
            interrupt(thread_id, exception)
