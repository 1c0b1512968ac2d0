"""Harnesses that give each actor runtime the same test interface, and the processes that tests drive."""

from collections.abc import Callable
from typing import Any

from flurm.otp import Child, Dispatcher, GenServer, Ignore, NoReply, Ok, Pid, Reply, Stop, StopInit, Supervisor, System
from flurm.otp.runtime.sim import Simulation
from tests.support.waiting import wait_until

DEADLINE_S = 10.0
NEVER_S = 3600.0


class RuntimeHarness:
    """An actor system under test, with its captured logs and runtime events.

    The supervisor under test is named `sup_test`, as in OTP's suite.
    """

    system: Any
    logs: list[Any]

    def until(self, condition: Callable[[], Any]) -> Any:
        """Wait until `condition` returns a true value, and return that value."""
        raise NotImplementedError

    def close(self) -> None:
        self.system.stop(timeout_s=DEADLINE_S)

    def start_supervisor(self, *children: Child, **flags: Any) -> Pid:
        """Start the supervisor under test, by default with a high restart intensity."""
        return self.start(Supervisor(children=children, **{"intensity": 1000, "period_s": 3600, **flags}))

    def start(self, spec: Any, name: str = "sup_test") -> Pid:
        return self.system.start(spec, name)

    def exit_worker(self, pid: Pid, reason: Any) -> None:
        """Make a worker exit with `reason`, or kill it if that is "kill", and wait for the exit."""
        process = self.system.find(pid)
        if reason == "kill":
            self.system.kill(pid)
        else:
            self.system.cast(pid, ("stop", reason))
        assert self.system.await_exit(process, DEADLINE_S), f"{pid} lives"

    def children(self, supervisor: Any = "sup_test") -> dict[str, Any]:
        """Return the pid, None or "restarting" of each child, by child id.

        This is a call to the supervisor, so the result reflects every exit that it has been notified of.
        """
        return {id: pid for id, pid, _kind in self.system.which_children(supervisor)}

    def exit_reason(self, pid: Pid) -> Any:
        """Wait for a process to exit and return its exit reason."""
        return self.until(lambda: self.reasons.get(pid))

    def probe(self, name: str | None = None) -> Probe:
        """Spawn a process that traps exits and records its info messages."""
        seen: list[Any] = []
        pid = self.system.spawn(ProbeServer, {"seen": seen}, name)
        return Probe(self.system, pid, seen)

    def reports(self, kind: str) -> list[dict[str, Any]]:
        """Return the logged reports of one kind: crash, terminate, supervisor or progress."""
        return [entry for entry in list(self.logs) if entry.get("report") == kind]

    def record_events(self) -> None:
        """Start recording runtime events and exit reasons."""
        self.reasons: dict[Pid, Any] = {}
        self.events: list[Any] = []
        self.system.observers.append(self._observe)

    def _observe(self, event: Any) -> None:
        self.events.append(event)
        if event.kind == "exited":
            self.reasons[event.pid] = event.reason


class ThreadHarness(RuntimeHarness):
    """A harness on real threads, either one per process or shared through the dispatcher."""

    def __init__(self, dispatched: bool = False) -> None:
        self.system = Dispatcher(dispatches=lambda module: True) if dispatched else System()
        self.record_events()

    def until(self, condition: Callable[[], Any]) -> Any:
        return wait_until(condition, DEADLINE_S)


class SimHarness(RuntimeHarness):
    """A harness on the deterministic simulator."""

    def __init__(self, seed: int) -> None:
        self.system = Simulation(seed=seed)
        self.record_events()

    def until(self, condition: Callable[[], Any]) -> Any:
        return self.system.until(condition, NEVER_S)


class ProbeServer(GenServer):
    """A server that traps exits, runs the functions that it is sent and records info messages."""

    def init(self, args: dict[str, Any]) -> Ok:
        self.trap_exit(True)
        return Ok(args["seen"])

    def handle_call(self, request: Any, sender: Any, state: list[Any]) -> Reply | Stop:
        return Reply(request(self), state)

    def handle_cast(self, message: Any, state: list[Any]) -> NoReply | Stop:
        if isinstance(message, tuple) and message[0] == "stop":
            return Stop(message[1], state)
        message(self)
        return NoReply(state)

    def handle_info(self, message: Any, state: list[Any]) -> NoReply:
        state.append(message)
        return NoReply(state)


class Probe:
    """A test's handle on a `ProbeServer`."""

    def __init__(self, system: Any, pid: Pid, seen: list[Any]) -> None:
        self.system, self.pid, self.seen = system, pid, seen

    def run(self, function: Callable[[GenServer], Any]) -> Any:
        """Run `function(process)` in the process, and return what it returns."""
        return self.system.call(self.pid, function, timeout_s=DEADLINE_S)

    def run_async(self, function: Callable[[GenServer], Any]) -> None:
        """Run `function(process)` in the process without waiting for it."""
        self.system.cast(self.pid, function)

    def first_message(self, kind: type) -> Any:
        """Return the first recorded message of this type, or None."""
        return next((message for message in self.seen if isinstance(message, kind)), None)


class Worker(GenServer):
    """A supervised test worker that stops on request.

    `env["init"][name]`, or else the `init` argument, selects how its `init` behaves.
    """

    def init(self, args: dict[str, Any]) -> Any:
        if args.get("trap"):
            self.trap_exit(True)
        self.system.env.setdefault("started", []).append(self.name or args.get("tag"))
        match self.system.env.get("init", {}).get(self.name, args.get("init")):
            case "ignore":
                return Ignore()
            case "error":
                return StopInit("reason", silent=True)
            case "raise":
                raise ValueError("init failed")
            case "nonsense":
                return "error_reason"
            case "ignore_again" if self.system.env["started"].count(self.name or args.get("tag")) > 1:
                return Ignore()
        return Ok(args)

    def handle_call(self, request: Any, sender: Any, state: Any) -> Any:
        match request:
            case "args":
                return Reply(state, state)
            case ("run", function):
                return Reply(function(self), state)
            case ("stop", reason):
                return Stop(reason, state, reply="ok")
        return Reply(request, state)

    def handle_cast(self, message: Any, state: Any) -> Any:
        return Stop(message[1], state)

    def terminate(self, reason: Any, state: Any) -> None:
        self.system.env.setdefault("terminated", []).append(self.name or state.get("tag"))
        if state.get("slow"):  # Block until killed.
            self.call("never_answers", "wait", timeout_s=NEVER_S)
        if state.get("last_words"):
            raise OSError(state["last_words"])


class NeverReplies(GenServer):
    """A server that never replies to a call."""

    def handle_call(self, request: Any, sender: Any, state: Any) -> NoReply:
        return NoReply(state)


WORKER = "tests.support.otp.conformance.harness:Worker"


def worker(id: str, restart: str = "permanent", **options: Any) -> Child:
    """Return the child specification of a `Worker`."""
    return Child(id, WORKER, restart=restart, **options)
