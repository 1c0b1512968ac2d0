"""Small actors for the runtime's tests, and helpers that wait with a deadline."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from flurm.otp import Child, GenServer, Ignore, NoReply, Ok, Reply, RuntimeEvent, Stop, StopInit, Supervisor, System

DEADLINE_S = 10.0


class Counter(GenServer):
    """A server that records casts and info messages, and fails, blocks or stops on request."""

    def init(self, args: dict[str, Any]) -> Any:
        if args.get("trap"):
            self.trap_exit(True)
        match args.get("init"):
            case "ignore":
                return Ignore()
            case "stop":
                return StopInit("not today")
            case "raise":
                raise ValueError("bad init")
            case "nonsense":
                return 42
        return Ok([])

    def handle_call(self, request: Any, sender: Any, state: list[Any]) -> Any:
        match request:
            case "boom":
                raise ValueError("boom")
            case "exit":
                raise SystemExit(3)
            case "stop":
                return Stop("normal", state, reply="bye")
            case "later":
                return NoReply([*state, sender])
            case "never":
                return NoReply(state)
            case "nonsense":
                return 42
            case ("run", function):
                return Reply(function(self), state)
            case ("block", entered, gate):
                entered.set()
                gate.wait(DEADLINE_S)
                return Reply("done", state)
            case "seen":
                return Reply(list(state), state)
        return Reply(request, state)

    def handle_cast(self, message: Any, state: list[Any]) -> Any:
        if isinstance(message, tuple) and message[0] == "run":
            message[1](self)
        return NoReply([*state, message])

    def handle_info(self, message: Any, state: list[Any]) -> Any:
        notify = self.system.env.get("info")
        if notify is not None:
            notify(message)
        return NoReply([*state, message])

    def terminate(self, reason: Any, state: list[Any]) -> None:
        notify = self.system.env.get("terminated")
        if notify is not None:
            notify((self.name, reason))


class SlowToTerminate(GenServer):
    """A server whose `terminate` blocks until the `gate` event is set."""

    def init(self, args: dict[str, Any]) -> Ok:
        return Ok(args["gate"])

    def terminate(self, reason: Any, state: threading.Event) -> None:
        state.wait(DEADLINE_S)


@contextmanager
def running_system(*children: Child, **flags: Any) -> Iterator[System]:
    """Run a system with one supervisor, named `root`, over `children`."""
    system = System()
    system.start(Supervisor(children=children, **flags), name="root")
    try:
        yield system
    finally:
        system.stop(timeout_s=DEADLINE_S)


class Recorder:
    """A thread-safe callback that records its arguments in `seen`."""

    def __init__(self) -> None:
        self.seen: list[Any] = []
        self._changed = threading.Condition()

    def __call__(self, item: Any) -> None:
        with self._changed:
            self.seen.append(item)
            self._changed.notify_all()

    def wait_for(self, matches: Callable[[Any], bool], times: int = 1) -> Any:
        """Wait until `times` recorded items match, and return the last of those."""

        def matching_items() -> list[Any]:
            return [item for item in self.seen if matches(item)]

        with self._changed:
            assert self._changed.wait_for(lambda: len(matching_items()) >= times, DEADLINE_S), self.seen
            return matching_items()[times - 1]


def record_events(system: System) -> Recorder:
    """Return a recorder that receives the system's runtime events."""
    recorder = Recorder()
    system.observers.append(recorder)
    return recorder


def match_event(kind: str, name: str) -> Callable[[RuntimeEvent], bool]:
    """Return a predicate that matches runtime events by kind and process name."""
    return lambda event: event.kind == kind and event.name == name
