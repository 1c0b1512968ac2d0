"""A deterministic runtime for tests: one thread, virtual time, and a seed that decides every race.

Each process is a greenlet that runs the same loop as on threads (process.py). It may be preempted whenever it sends or
waits, and the seed selects the next task. Processes run only while the *driver* (the code that created the
`Simulation`) waits for something. When no task can run, time jumps to the next timer or deadline. A run therefore
depends only on the seed and takes only as long as its computation.

A killed process runs no more of its own code, apart from `finally` and `except BaseException` blocks.

Several systems can share one `Scheduler` to simulate several hosts, each with its own `SimClock`.
`Simulation.lose_power` ends all tasks of one host at any step, without notifying them.
"""

import heapq
import queue
import random
from collections import deque
from collections.abc import Callable
from typing import Any, Final

import greenlet

from flurm.otp.errors import OtpError, ProcessExit
from flurm.otp.gen_server import GenServer
from flurm.otp.messages import Pid
from flurm.otp.runtime.process import Process
from flurm.otp.runtime.sender import Outcome, Sender
from flurm.otp.runtime.system import DEFAULT_PURPOSE, SystemCore
from flurm.otp.runtime.timers import TimerRef

EPOCH_S: Final = 1_700_000_000.0
"""The wall-clock time at which every simulation starts."""
MAX_STEPS: Final = 1_000_000
PREEMPT_PROBABILITY: Final = 0.3
"""The probability that a process is preempted right after it sends a message."""


class Deadlock(OtpError):
    """The test driver is waiting, but no task can run and no timer is pending."""


class Livelock(OtpError):
    """The simulation ran more than MAX_STEPS steps without virtual time advancing."""


class Task:
    """A simulator greenlet that runs an actor or a background function, and ends with its owning host."""

    __slots__ = ("greenlet", "owner", "process", "ready")

    def __init__(self, process: Process | None, owner: Any) -> None:
        """Create a simulated task, not yet runnable, for the actor `process` or None for background work.

        `owner` is the simulated host or other object whose tasks are terminated together.
        """
        self.process = process
        self.owner = owner
        self.greenlet: Any = None
        self.ready = False


class SimClock:
    """The clocks of one simulated host, which run at `rate` with a wall-clock offset of `ahead_s`."""

    def __init__(self, scheduler: Scheduler, rate: float = 1.0, ahead_s: float = 0.0) -> None:
        """Create a host clock that runs at `rate` times simulation time, its wall clock `ahead_s` ahead."""
        self._scheduler = scheduler
        self.rate = rate
        self.ahead_s = ahead_s

    def now_s(self) -> float:
        """Return this host's wall-clock time in seconds since the Unix epoch."""
        return EPOCH_S + self.ahead_s + self.monotonic_s()

    def monotonic_s(self) -> float:
        """Return this host's monotonic time in seconds."""
        return self._scheduler.now_s * self.rate

    def true_s(self, seconds: float) -> float:
        """Convert a duration on this host's clock to true simulation time."""
        return seconds / self.rate


_schedulers_with_tasks: set[Scheduler] = set()
"""Keeps suspended greenlets from the garbage collector, which would resume them after clearing the actors' objects."""


class Scheduler:
    """The simulator's seeded task scheduler and virtual clock."""

    def __init__(self, seed: int) -> None:
        """Start a simulation at virtual time 0, with the order of its tasks determined by `seed`.

        The calling greenlet becomes the test driver: tasks run only while it waits.
        """
        self.random = random.Random(seed)  # noqa: S311  # must be reproducible from the seed
        self.now_s = 0.0
        self.running: Task | None = None
        self.locked = 0
        self.steps = 0
        self.total_steps = 0
        self._ready: list[Task] = []
        self._alarms: list[list[Any]] = []  # [due_s, sequence number, action or None if cancelled]
        self._alarm_sequence = 0
        self._driver = greenlet.getcurrent()
        self._tasks: dict[Any, dict[Task, None]] = {}
        self._unwinding = False
        self._countdowns: list[list[Any]] = []  # [steps left, action]

    def spawn(self, function: Callable[[], Any], process: Process | None = None, owner: Any = None) -> Task:
        """Create a runnable simulated task for `function`; it never runs if `owner` is terminated first."""
        task = Task(process, owner)
        task.greenlet = greenlet.greenlet(function, parent=self._driver)
        if not self._unwinding:
            self._tasks.setdefault(owner, {})[task] = None
            _schedulers_with_tasks.add(self)
            self.wake(task)
        return task

    def wake(self, task: Task) -> None:
        """Mark a task as runnable."""
        if not task.ready and not task.greenlet.dead:
            task.ready = True
            self._ready.append(task)

    def kill_tasks(self, owner: Any) -> None:
        """Terminate all simulated tasks of `owner` at once; call this only from the test, outside any task."""
        assert self.running is None, "a simulated task cannot terminate its own owner; do this from the test driver"
        tasks = self._tasks.pop(owner, {})
        self._ready = [task for task in self._ready if task.owner is not owner]
        self._unwinding = True
        try:
            for task in tasks:
                task.ready = True  # Prevents it from being woken again.
                while not task.greenlet.dead:
                    task.greenlet.throw()
        finally:
            self._unwinding = False
        self._release_if_idle()

    def _release_if_idle(self) -> None:
        """Let the garbage collector have this scheduler if no task is left."""
        if not any(self._tasks.values()):
            _schedulers_with_tasks.discard(self)

    def after_steps(self, steps: int, action: Callable[[], None]) -> None:
        """Schedule `action` to run outside any simulated task after `steps` further task switches."""
        self._countdowns.append([steps, action])

    def _count_down(self) -> None:
        """Count one simulated task switch for each action scheduled by `after_steps`, and run those due."""
        for countdown in list(self._countdowns):
            countdown[0] -= 1
            if countdown[0] <= 0:
                self._countdowns.remove(countdown)
                countdown[1]()

    def call_at(self, due_s: float, action: Callable[[], None]) -> list[Any]:
        """Schedule `action` for `due_s`. To cancel it, set the last item of the returned entry to None."""
        self._alarm_sequence += 1
        entry = [due_s, self._alarm_sequence, action]
        heapq.heappush(self._alarms, entry)
        return entry

    def park(self, deadline_s: float | None = None) -> None:
        """Suspend the running task until it is woken or the deadline is reached."""
        if self._unwinding:
            raise greenlet.GreenletExit
        task = self.running
        assert task is not None
        alarm = self.call_at(deadline_s, lambda: self.wake(task)) if deadline_s is not None else None
        self._driver.switch()
        if alarm is not None:
            alarm[2] = None

    def maybe_preempt(self) -> None:
        """Randomly yield to other runnable tasks, unless a SimLock is held."""
        task = self.running
        if task is None or self.locked or not self._ready:
            return
        process = task.process
        if (process is not None and process.exited) or self.random.random() >= PREEMPT_PROBABILITY:
            return
        self.wake(task)
        self.park()
        if process is not None and process.exited:
            raise ProcessExit(process.reason)

    def wait_for(self, condition: Callable[[], Any], timeout_s: float | None, waiters: list[Task]) -> bool:
        """Wait in virtual time until `condition` is true, and return False on timeout.

        A simulated task adds itself to `waiters` and is suspended. Test code outside any task runs other tasks instead.
        Raises ProcessExit in a process that has been killed.
        """
        if self._unwinding:
            raise greenlet.GreenletExit
        if self.running is None:
            return self.drive(condition, timeout_s)
        task = self.running
        deadline_s = None if timeout_s is None else self.now_s + max(timeout_s, 0)
        while not condition():
            if task.process is not None and task.process.exited:
                raise ProcessExit(task.process.reason)
            if deadline_s is not None and self.now_s >= deadline_s:
                return False
            waiters.append(task)
            self.park(deadline_s)
            if task in waiters:
                waiters.remove(task)
        return True

    def drive(self, condition: Callable[[], Any], timeout_s: float | None) -> bool:
        """Run tasks until `condition` is true, or return False after `timeout_s` of virtual time.

        Raises Deadlock or Livelock.
        """
        deadline_s = None if timeout_s is None else self.now_s + max(timeout_s, 0)
        self.steps = 0
        while not condition():
            if self.step() or condition() or self.step():  # Step again: a condition that makes a call can wake tasks.
                continue
            if not self._advance_time(deadline_s):
                if deadline_s is None:
                    raise Deadlock("simulation deadlock: the test driver is waiting, but no task or timer can run")
                self.now_s = deadline_s
                return False
        return True

    def step(self) -> bool:
        """Run one randomly chosen simulated task until it waits or ends; return False if none is runnable."""
        ready = self._ready
        if not ready:
            return False
        self.steps += 1
        self.total_steps += 1
        if self.steps > MAX_STEPS:
            raise Livelock(f"simulation livelock: {MAX_STEPS} steps ran without virtual time advancing")
        if self._countdowns:
            self._count_down()
            if not self._ready:
                return True
            ready = self._ready
        index = int(self.random.random() * len(ready))
        ready[index], ready[-1] = ready[-1], ready[index]
        task = ready.pop()
        task.ready = False
        self.running = task
        try:
            task.greenlet.switch()
        finally:
            self.running = None
            if task.greenlet.dead:
                self._tasks.get(task.owner, {}).pop(task, None)
                self._release_if_idle()
        return True

    def _advance_time(self, deadline_s: float | None) -> bool:
        """Jump to the next alarm and fire all that are due. Return False if none is due by the deadline."""
        alarms = self._alarms
        while alarms and alarms[0][2] is None:
            heapq.heappop(alarms)
        if not alarms or (deadline_s is not None and alarms[0][0] > deadline_s):
            return False
        due_s = alarms[0][0]
        if due_s > self.now_s:
            self.now_s, self.steps = due_s, 0
        while alarms and alarms[0][0] <= due_s:
            action = heapq.heappop(alarms)[2]
            if action is not None:
                action()
        return True


class SimLock:
    """A simulated lock that disables preemption while it is held, so it is never contended."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Create a lock that stops the simulator's `scheduler` from preempting tasks while it is held."""
        self._scheduler = scheduler

    def __enter__(self) -> None:
        """Disable preemption of simulated tasks; this never blocks and may be nested."""
        self._scheduler.locked += 1

    def __exit__(self, *_exc: object) -> None:
        """Allow preemption of simulated tasks again, unless another hold remains."""
        self._scheduler.locked -= 1


class SimInbox:
    """The mailbox of a simulated process, with the SimpleQueue methods that `Process` uses."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Create an empty actor mailbox whose reader waits in the virtual time of `scheduler`."""
        self._scheduler = scheduler
        self._items: deque[Any] = deque()
        self._waiters: list[Task] = []

    def put(self, item: Any) -> None:
        """Queue a message, wake the receiver and possibly yield to other tasks."""
        self._items.append(item)
        for task in self._waiters:
            self._scheduler.wake(task)
        self._scheduler.maybe_preempt()

    def get(self, timeout: float | None = None) -> Any:
        """Wait for the next message and return it. Raises queue.Empty on timeout."""
        items = self._items
        if not items and not self._scheduler.wait_for(lambda: items, timeout, self._waiters):
            raise queue.Empty
        return items.popleft()

    def qsize(self) -> int:
        """Return the number of queued messages."""
        return len(self._items)

    def empty(self) -> bool:
        """Return whether no message is queued."""
        return not self._items


class SimEvent:
    """A simulated `threading.Event` that cannot be cleared."""

    def __init__(self, scheduler: Scheduler) -> None:
        """Create an unset event that is awaited in the virtual time of `scheduler`."""
        self._scheduler = scheduler
        self._is_set = False
        self._waiters: list[Task] = []

    def set(self) -> None:
        """Set the event and wake all waiting tasks."""
        self._is_set = True
        for task in self._waiters:
            self._scheduler.wake(task)

    def is_set(self) -> bool:
        """Return whether the event has been set."""
        return self._is_set

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the event is set. Return False on timeout."""
        return self._scheduler.wait_for(self.is_set, timeout, self._waiters)


class _SimOutcomeMixin:
    """Overrides that make one-shot results and reply handles wait in virtual time instead of on a lock.

    It must be the first base.
    """

    __slots__ = ()

    def settle(self: Any, kind: int, value: Any) -> None:
        """Set the result and wake the waiter, unless a result is already set."""
        self._results.append((kind, value))
        self._lock.set()

    def wait(self: Any, timeout_s: float) -> tuple[int, Any] | None:
        """Wait for `(kind, value)` in virtual time, or return None on timeout."""
        self._lock.wait(None if timeout_s == float("inf") else timeout_s)
        return self._results[0] if self._results else None


class SimOutcome(_SimOutcomeMixin, Outcome):
    """A one-shot result that is awaited in virtual time."""

    __slots__ = ()

    def __init__(self, scheduler: Scheduler) -> None:
        """Create an unset one-shot result that is awaited in the virtual time of `scheduler`."""
        self._lock = SimEvent(scheduler)
        self._results = []


class SimSender(_SimOutcomeMixin, Sender):
    """The reply handle of a call whose caller waits in virtual time."""

    __slots__ = ()

    def __init__(self, scheduler: Scheduler, callee: Any, pid: Pid | None) -> None:
        """Create the reply handle of a simulated call to `callee`; `pid` is the calling actor's, if any."""
        self._lock = SimEvent(scheduler)
        self._results = []
        self.callee = callee
        self.pid = pid


class SimTimers:
    """The delayed actor messages of one simulated host, driven by that host's virtual clock."""

    def __init__(self, scheduler: Scheduler, clock: SimClock, deliver: Callable[[Any, Any], None]) -> None:
        """Set up virtual timers on a host's `clock` that call `deliver(target, message)` when they expire."""
        self._scheduler = scheduler
        self._clock = clock
        self._deliver = deliver
        self._armed: dict[TimerRef, list[Any]] = {}

    def send_after(self, delay_s: float, target: Any, message: Any) -> TimerRef:
        """Schedule `message` for delivery to `target` after `delay_s` on the host's clock."""
        ref = TimerRef(self._scheduler.now_s + self._clock.true_s(max(delay_s, 0)), 0, target, message)
        self._armed[ref] = self._scheduler.call_at(ref.due_s, lambda: self._fire(ref))
        return ref

    def cancel(self, ref: TimerRef) -> float | None:
        """Cancel a timer. Return its remaining seconds, or None if it is no longer pending."""
        alarm = self._armed.pop(ref, None)
        if alarm is None:
            return None
        alarm[2] = None
        ref.state, ref.message = "cancelled", None
        return max(ref.due_s - self._scheduler.now_s, 0) * self._clock.rate

    def stop(self) -> None:
        """Cancel all pending timers."""
        for ref in list(self._armed):
            self.cancel(ref)

    def __len__(self) -> int:
        """Return the number of timers that have neither fired nor been cancelled."""
        return len(self._armed)

    def _fire(self, ref: TimerRef) -> None:
        """Mark an expired timer as fired and deliver its message to the target actor."""
        del self._armed[ref]
        ref.state = "fired"
        self._deliver(ref.target, ref.message)


class SimProcess(Process):
    """A process that runs as a greenlet under the simulator's scheduler."""

    task: Task | None = None
    uses_registry = False  # `ActorRegistry.stop_all` would wait in real time for an actor that runs in virtual time.

    def __init__(self, scheduler: Scheduler, *args: Any) -> None:
        """Create an unstarted actor that waits in virtual time; `args` are those of `Process`."""
        self._scheduler = scheduler
        self.actor_inbox = SimInbox(scheduler)
        self.actor_stopped = SimEvent(scheduler)
        super().__init__(*args)

    def run(self) -> None:
        """Create the process's task and make it runnable."""
        self.task = self._scheduler.spawn(self._run, self, self.system)

    def _run(self) -> None:
        """Run the actor's `init` and message loop, unless it was already killed, then drop its state."""
        try:
            if not self.exited:
                self._init_and_run()
        finally:
            self._release_memory()

    def finish(self, reason: Any, tell_parent: bool = True) -> bool:
        """Finish the process, and wake its task so that a killed process stops waiting."""
        was_alive = super().finish(reason, tell_parent)
        if was_alive and self.task is not None and self._scheduler.running is not self.task:
            self._scheduler.wake(self.task)
        return was_alive


class Simulation[E](SystemCore[E]):
    """A deterministic actor system that runs on one thread in virtual time.

    The same seed and the same driver code give the same run. The driver may call any `System` method that a plain
    thread may call, and processes run while it waits. `settle`, `sleep` and `until` also let processes run.
    """

    def __init__(
        self,
        env: E | None = None,
        seed: int = 0,
        scheduler: Scheduler | None = None,
        clock: SimClock | None = None,
    ) -> None:
        """Create a simulated actor system whose actors share the dependencies in `env`.

        `seed` determines the order of tasks unless a `scheduler` is given. Systems that share a scheduler act as
        separate hosts, each with its own `clock`.
        """
        self.scheduler = scheduler or Scheduler(seed)
        self.clock = clock or SimClock(self.scheduler)
        self.seed = seed
        super().__init__(env, SimLock(self.scheduler))
        self._timers = SimTimers(self.scheduler, self.clock, self.info)

    def current(self) -> Process | None:
        """Return the running process, or None in the driver or a background task."""
        task = self.scheduler.running
        return task.process if task is not None else None

    def new_outcome(self) -> Outcome:
        """Create a one-shot result that is awaited in virtual time."""
        return SimOutcome(self.scheduler)

    def new_event(self) -> SimEvent:
        """Create an event that is awaited in virtual time."""
        return SimEvent(self.scheduler)

    def new_sender(self, callee: Process, pid: Pid | None) -> Sender:
        """Create the reply handle for a simulated call to `callee`."""
        return SimSender(self.scheduler, callee, pid)

    def new_process(
        self, module: GenServer[Any], args: dict[str, Any], pid: Pid, name: str | None, parent: Process | None
    ) -> Process:
        """Create a simulated process without starting it."""
        return SimProcess(self.scheduler, self, module, args, pid, name, parent)

    def beside(self, function: Callable[[], Any], purpose: str = DEFAULT_PURPOSE) -> None:
        """Run `function` as a background task, interleaved with the processes."""
        self.scheduler.spawn(function, owner=self)

    def now_s(self) -> float:
        """Return the simulated wall-clock time in seconds since the Unix epoch."""
        return self.clock.now_s()

    def monotonic_s(self) -> float:
        """Return the simulated monotonic time in seconds."""
        return self.clock.monotonic_s()

    def lose_power(self) -> None:
        """Simulate a power failure that ends all of this host's tasks. Only the driver may call this."""
        self._timers.stop()
        self._stopped = True
        for process in self.processes():
            process.exited, process.reason = True, "power lost"
        self.scheduler.kill_tasks(self)

    def settle(self) -> None:
        """Run tasks until none is runnable, without advancing time."""
        self.scheduler.steps = 0
        while self.scheduler.step():
            pass

    def sleep(self, seconds: float) -> None:
        """Wait for `seconds` of virtual time while other tasks run. Works in a task or in the driver."""
        self.scheduler.wait_for(lambda: False, seconds, [])

    def until(self, condition: Callable[[], Any], timeout_s: float = 60.0) -> Any:
        """Run until `condition` is true and return its value. Raises AssertionError on timeout."""
        assert self.scheduler.drive(condition, timeout_s), (
            f"the condition did not become true within {timeout_s:g} s (seed {self.seed})"
        )
        return condition()
