"""Work done by turns on one thread, which also waits for files; and another thread in its place when a turn is long.

One interpreter runs one thread at a time, so handing a message from thread to thread buys nothing and costs two
wake-ups. Here one thread, the *runner*, takes what is due from a queue, and waits for files when nothing is.

Nobody waits for somebody else's long turn. Work that knows it will take long says so (`flurm.threads.step_aside`), and
a watchdog notices work that does not know. Either way the runner is *relieved*: it keeps that one turn, a spare thread
goes on with all others, and it becomes a spare itself afterwards. For a moment two threads may so take turns from the
queue; whoever adds work sees to it that the same is not there twice.
"""

from __future__ import annotations

import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Final

import structlog

from flurm.portable.waiting import FOR_ONE, ONCE, Bell, poller
from flurm.threads import APPLICATION, ProcessThread, helper, name_of

__all__ = ["Turns"]

LONG_S: Final = 0.01
"""The watchdog looks so often: others wait for a turn twice as long at most."""
IN_A_ROW: Final = 64
"""Turns between two looks at the files."""
SPARE_IDLE_S: Final = 10.0
RUNS: Final = "dispatches messages to processes"
_FOR_GOOD: Final = -1

Work = Callable[[], object]

_log = structlog.get_logger(__name__)


class _Runner(ProcessThread):
    """A thread that takes the turns, has taken them, or will."""

    def __init__(self, life: Callable[[_Runner], None], relieve: Callable[[_Runner], None]) -> None:
        super().__init__(target=life, args=(self,), name=name_of(RUNS, APPLICATION), daemon=True)
        self.turns = 0
        self.waits = False
        """For files, as nothing is due."""
        self.wants_bell = False
        self.called = threading.Lock()
        """Held, but for the moment when a spare is told to go on."""
        self.called.acquire()
        self._relieve = relieve

    def step_aside(self) -> None:
        self._relieve(self)


class Turns:
    """A queue of work and the threads that do it; for many threads. They begin with the first work."""

    def __init__(self) -> None:
        self.overruns = 0
        """How often the watchdog had to step in."""
        self._due: deque[Work] = deque()
        self._watched: dict[int, Work] = {}
        self._poller, self._bell = poller(), Bell()
        weakref.finalize(self, self._bell.close).atexit = False  # not in `close`: somebody may be about to ring
        self._runner: _Runner | None = None
        self._spares: list[_Runner] = []
        self._guard = threading.Lock()
        self._is_busy = threading.Event()
        self._closed = False
        self._watched[self._bell.fileno()] = self._bell.answer
        self._poller.register(self._bell.fileno(), FOR_ONE)

    def add(self, work: Work) -> None:
        """Have `work` done after what is due already."""
        self._due.append(work)
        self._wake()

    def add_first(self, work: Work) -> None:
        """Have it done next."""
        self._due.appendleft(work)
        self._wake()

    def watch(self, file: int, work: Work) -> None:
        """Have `work` done, again and again, while there is input in `file`."""
        self._watched[file] = work
        self._poller.register(file, FOR_ONE)
        if self._runner is None:
            self._begin()

    def watch_once(self, file: int, work: Work, *, again: bool = False) -> None:
        """Have it done once when there is; `again` where the file was watched so before, and not forgotten."""
        self._watched[file] = work
        (self._poller.modify if again else self._poller.register)(file, ONCE)
        if self._runner is None:
            self._begin()

    def forget(self, file: int) -> None:
        """Watch a file no longer, before it is closed. Work that is due for it already is still done."""
        if self._watched.pop(file, None) is not None:
            self._poller.unregister(file)

    def close(self) -> None:
        """Do what is due, and let the threads end."""
        with self._guard:
            self._closed = True
            while self._spares:
                self._spares.pop().called.release()
        self._is_busy.set()
        self._bell.ring()

    def _wake(self) -> None:
        runner = self._runner
        if runner is None:
            self._begin()
        elif runner.wants_bell:
            runner.wants_bell = False
            self._bell.ring()

    def _begin(self) -> None:
        with self._guard:
            if self._runner is None:
                self._runner = _Runner(self._live, self._relieve)
                self._runner.start()
                helper(
                    "replaces the dispatcher thread when a callback blocks", self._guard_turns, owner=APPLICATION
                ).start()

    def _live(self, me: _Runner) -> None:
        while True:
            while self._runner is me and self._take_turns(me):
                pass
            self._pass_on()
            if not self._stand_by(me):
                return

    def _pass_on(self) -> None:
        """A runner that was relieved may have answered the bell that was for its successor, and nobody rings twice."""
        runner = self._runner
        if runner is not None and runner.waits and not runner.wants_bell:
            self._bell.ring()
        elif self._due:
            self._wake()

    def _take_turns(self, me: _Runner) -> bool:
        """Some turns, then a look at the files; False at the end of all."""
        due = self._due
        for _ in range(IN_A_ROW):
            try:
                work = due.popleft()
            except IndexError:
                break
            me.turns += 1
            try:
                work()
            except Exception:
                _log.exception("unexpected error in the actor dispatcher", work=repr(work))
            if self._runner is not me:
                return True
        if self._closed:
            return bool(due)
        self._look_at_files(me)
        return True

    def _look_at_files(self, me: _Runner) -> None:
        me.waits = me.wants_bell = True  # before the look at the queue: who adds later rings
        events = self._poller.poll(0 if self._due else _FOR_GOOD)
        me.waits = me.wants_bell = False
        if not self._is_busy.is_set():
            self._is_busy.set()
        for file, _ in events:
            if (work := self._watched.get(file)) is not None:
                self._due.append(work)

    def _stand_by(self, me: _Runner) -> bool:
        """Wait as a spare; False where nobody has needed this thread for a while."""
        with self._guard:
            if self._closed:
                return False
            self._spares.append(me)
        if me.called.acquire(timeout=SPARE_IDLE_S):
            return True
        with self._guard:
            if me not in self._spares:
                return me.called.acquire()
            self._spares.remove(me)
            return False

    def _relieve(self, runner: _Runner) -> None:
        """Have another thread take the turns, unless one does."""
        if self._runner is not runner:
            return
        with self._guard:
            if self._runner is not runner:
                return
            if self._spares:
                self._runner = self._spares.pop()
                self._runner.called.release()
                return
            self._runner = _Runner(self._live, self._relieve)
            try:
                self._runner.start()
            except RuntimeError as error:
                self._runner = runner
                _log.error(
                    "cannot start a new dispatcher thread; other actors must wait for a slow callback",
                    reason=str(error),
                )

    def _guard_turns(self) -> None:
        while not self._closed:
            runner = self._runner
            assert runner is not None
            turns = runner.turns
            time.sleep(LONG_S)
            if runner is not self._runner or runner.turns != turns:
                continue
            self._is_busy.clear()  # before the look at the runner: one that wakes later sets it
            if not runner.waits:
                self.overruns += 1
                self._relieve(runner)
            elif not self._closed:
                self._is_busy.wait()
