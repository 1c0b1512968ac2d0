"""Virtual threads, locks and clocks for the controller's services that are not actors.

Accounting, membership changes and configuration reloads are blocking code on plain threads. They run unchanged in the
simulator, because `SimThreads.install` rebinds the names through which their modules reach the clock, locks and
threads. A thread becomes a task of the simulated host that starts it, and ends when that host loses power.
"""

import itertools
import sys
import threading
import time
import uuid
from collections.abc import Callable, Collection
from concurrent import futures
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

from flurm.otp.runtime.sim import Scheduler, SimClock, SimEvent, Simulation, Task
from flurm.simulation.tree.disk import SimRLock
from flurm.util import threads

THREADED_MODULES = (
    "flurm.accounting.",
    "flurm.controller.accounting.",
    "flurm.controller.ha.",
    "flurm.app.reconfigure",
)
"""The name prefixes of the affected modules, which must have been imported before the simulation starts."""


def rebind(stack: ExitStack, module: object, name: str, value: object) -> None:
    """Replace a global of a module until `stack` is closed."""
    stack.callback(setattr, module, name, getattr(module, name))
    setattr(module, name, value)


class SimThread:
    """A simulation task with the methods of `threading.Thread` that the services use."""

    def __init__(self, scheduler: Scheduler, work: Callable[[], object]) -> None:
        """Prepare to run `work` in the virtual time of `scheduler`."""
        self._scheduler, self._work = scheduler, work
        self._task: Task | None = None

    def start(self) -> None:
        """Start the task on the host of the calling task, unless that host is losing power."""
        if self._scheduler.running is not None:
            self._task = self._scheduler.spawn(self._work, owner=self._scheduler.running.owner)

    def is_alive(self) -> bool:
        """Return whether the task has been started and has not ended."""
        return self._task is not None and not self._task.greenlet.dead


class SimThreads:
    """The simulated counterparts of `time`, `threading`, `uuid` and the helpers that start threads."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Create the counterparts for the hosts that share `scheduler`."""
        self._scheduler = scheduler
        self._true_clock = SimClock(scheduler)
        self._uuids = itertools.count(1)

    def install(self, stack: ExitStack) -> None:
        """Make THREADED_MODULES use the counterparts until `stack` is closed.

        The counterparts have only what is simulated, so that any other use fails instead of spoiling determinism.
        """
        counterparts = {
            id(time): SimpleNamespace(
                time=lambda: self._clock().now_s(),
                time_ns=lambda: int(self._clock().now_s() * 1e9),
                monotonic=lambda: self._clock().monotonic_s(),
                sleep=lambda seconds: self._scheduler.wait_for(lambda: False, self._clock().true_s(seconds), []),
            ),
            id(threading): SimpleNamespace(Lock=self._create_lock, RLock=self._create_lock),
            id(uuid): SimpleNamespace(uuid4=lambda: uuid.UUID(int=next(self._uuids))),
            id(threads.background_thread): lambda purpose, work, owner=None: SimThread(self._scheduler, work),
            id(threads.run_in_thread): self._run_in_thread,
            id(futures.wait): self._wait,
        }
        for module in [module for name, module in sys.modules.copy().items() if name.startswith(THREADED_MODULES)]:
            for name, value in vars(module).copy().items():
                if id(value) in counterparts:
                    rebind(stack, module, name, counterparts[id(value)])

    def _clock(self) -> SimClock:
        """Return the clock of the running task's host, or the true time outside a controller."""
        task = self._scheduler.running
        return task.owner.clock if task is not None and isinstance(task.owner, Simulation) else self._true_clock

    def _create_lock(self) -> SimRLock:
        return SimRLock(self._scheduler)

    def _run_in_thread(self, purpose: str, work: Callable[[], Any]) -> futures.Future[Any]:
        future: futures.Future[Any] = futures.Future()

        def run() -> None:
            """Run the work and store its result or exception in the future."""
            try:
                future.set_result(work())
            except Exception as error:
                future.set_exception(error)

        SimThread(self._scheduler, run).start()
        return future

    def _wait(self, awaited: Collection[futures.Future[Any]], timeout_s: float) -> SimpleNamespace:
        """Wait in virtual time for a single future, like `concurrent.futures.wait`."""
        (future,) = awaited
        finished = SimEvent(self._scheduler)
        future.add_done_callback(lambda _: finished.set())
        return SimpleNamespace(done={future} if finished.wait(timeout_s) else set())
