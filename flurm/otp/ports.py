"""Interfaces between the runtime's system, processes and GenServers.

These classes depend on each other. Describing them as protocols avoids import cycles and allows other runtimes to
implement the same services.
"""

from collections.abc import Callable
from typing import Any, Protocol

import pykka

from flurm.otp.messages import MonitorRef, Pid

Target = str | Pid
"""The type of the application's environment."""


class ProcessPort(Protocol):
    """The interface of an actor process, as used by its GenServer and the rest of the runtime."""

    pid: Pid
    name: str | None
    state: Any
    trapping: bool
    exited: bool
    exiting: Any
    reason: Any
    pending: dict[Any, None]
    links: dict[Any, None]
    monitors: dict[MonitorRef, Any]
    watching: dict[MonitorRef, None]
    epoch: int
    handled: int
    module: Any
    actor: Any
    started_s: float

    @property
    def cpu_s(self) -> float | None:
        """The CPU time used, or None if the process has its own thread, which accounts for it."""

    @property
    def label(self) -> str:
        """The registered name, or else the class name and pid. Also used as the thread name."""

    @property
    def status(self) -> str:
        """The lifecycle status: `starting`, `running`, `suspended` or `exited`."""

    @property
    def mailbox(self) -> int:
        """The number of queued messages."""

    def ensure_alive(self) -> None:
        """Raise ProcessExit if the process has been killed."""

    def attach_actor(self, actor: pykka.Actor, construct: Callable[[], None]) -> None:
        """Make `actor` the pykka actor of the process. `construct` must run pykka's constructor."""

    def trace_event(self, event: tuple[Any, ...]) -> None:
        """Record a debug event if debugging is enabled for the process."""

    def put_info(self, message: Any) -> None:
        """Queue a message for `handle_info`."""

    def put_exit(self, sender: Pid | None, reason: Any, *, from_parent: bool = False) -> None:
        """Queue an exit signal, which is handled ahead of ordinary messages."""


class SystemPort[E](Protocol):
    """The interface of an actor system, as used by its processes."""

    lock: Any
    code_epoch: int

    @property
    def env(self) -> E:
        """The dependencies that the application shares with all of its actors."""
        ...

    def call(self, target: Target, request: Any, timeout_s: float = 5.0) -> Any:
        """Send a request to the actor with this name or pid and wait for its reply. Raises CallError."""
        ...

    def cast(self, target: Target, message: Any) -> None:
        """Send a message to an actor's `handle_cast` without waiting; drop it if the actor does not exist."""
        ...

    def info(self, target: Target, message: Any) -> None:
        """Send a message to an actor's `handle_info` without waiting; drop it if the actor does not exist."""
        ...

    def reply(self, sender: Any, value: Any) -> None:
        """Answer the pending actor call whose reply handle is `sender`; a second or late reply is ignored."""
        ...

    def send_request(self, process: Any, target: Target, request: Any, tag: Any) -> None:
        """Send the actor `target` a request on behalf of `process`, without waiting for the reply.

        `process` later receives a Response or ResponseDown that carries `tag`.
        """
        ...

    def send_after(self, delay_s: float, message: Any, target: Target) -> Any:
        """Deliver `message` to an actor's `handle_info` after `delay_s`, and return the timer's handle."""
        ...

    def cancel_timer(self, ref: Any) -> float | None:
        """Cancel a `send_after` timer, and return its remaining seconds, or None if it is not pending."""
        ...

    def monitor(self, watcher: Any, target: Target) -> MonitorRef:
        """Send the actor `watcher` one `Down` message when `target` exits, or at once if it does not exist."""
        ...

    def demonitor(self, ref: MonitorRef) -> None:
        """Cancel a monitor, so that its watcher is not told when the monitored actor exits."""
        ...

    def drop_monitor(self, ref: MonitorRef) -> Any:
        """Remove a monitor from the monitored actor only, and return the watching actor, if any.

        The caller must hold the system lock.
        """
        ...

    def send_down(self, watcher: Any, ref: MonitorRef, reason: Any) -> None:
        """Tell `watcher` that the actor it monitors has exited with `reason`, unless it cancelled `ref`."""
        ...

    def link(self, process: Any, target: Target) -> None:
        """Link two actors, so that each gets an exit signal when the other exits.

        If `target` does not exist, `process` gets a `noproc` exit signal.
        """
        ...

    def unlink(self, process: Any, target: Target) -> None:
        """Remove the link between two actors, so that neither gets an exit signal when the other exits."""
        ...

    def is_alive(self, target: Target) -> bool:
        """Return whether a live actor has this name or pid."""
        ...

    def actor_ref(self, target: Target, timeout_s: float = 5.0) -> pykka.ActorRef[Any]:
        """Return the pykka reference of a process. Raises NoProcess."""
        ...

    def whereis(self, name: str) -> Pid | None:
        """Return the pid of the actor that is registered under `name`, or None."""
        ...

    def find(self, target: Target) -> Any:
        """Return the process object of the live actor with this name or pid, or None."""
        ...

    def spawn(
        self,
        start: Any,
        args: dict[str, Any] | None = None,
        name: str | None = None,
        parent: Any = None,
        timeout_s: float = ...,
    ) -> Pid | None:
        """Start an actor linked to `parent`, wait for its `init(args)`, and return its pid.

        `start` is an actor class, a Supervisor, or a `module:Name` string. Return None if `init` returned Ignore.
        Raises StartError.
        """
        ...

    def launch(
        self, start: Any, args: dict[str, Any] | None, name: str | None, parent: Any, timeout_s: float = ...
    ) -> Any:
        """Start an actor linked to `parent`, wait for its `init(args)`, and return its process object.

        `start` is an actor class, a Supervisor, or a `module:Name` string. Return None if `init` returned Ignore.
        Raises StartError.
        """
        ...

    def await_exit(self, process: Any, timeout_s: float | None = None) -> bool:
        """Wait for an actor to exit, and return False on timeout."""
        ...

    def join(self, group: Any, pid: Pid) -> None:
        """Add an actor to a named process group, as in OTP's `pg`; each join needs its own leave."""
        ...

    def leave(self, group: Any, pid: Pid) -> bool:
        """Remove one of an actor's memberships in a process group; return False if it had none."""
        ...

    def monitor_group(self, watcher: Any, group: Any) -> tuple[MonitorRef, list[Pid]]:
        """Subscribe the actor `watcher` to a process group's changes; return the monitor and the members."""
        ...

    def leave_all(self, process: Any) -> None:
        """Remove an exited actor from all process groups and cancel its group monitors."""
        ...

    def new_outcome(self) -> Any:
        """Create a one-shot result that one party sets with `settle` and another awaits with `wait`."""
        ...

    def start_child(self, supervisor: Any, child: Any, name: str | None = None) -> Pid | None:
        """Have a supervisor add and start a child actor; return its pid, or None if `init` returned Ignore.

        For simple_one_for_one, `child` holds extra arguments instead of a specification, and `name` is an optional name
        to register.
        """
        ...

    def exit(self, target: Target, reason: Any) -> None:
        """Send an exit signal to an actor."""
        ...

    def kill(self, target: Target) -> bool:
        """Kill an actor immediately, without running its `terminate`; return False if it does not exist."""
        ...

    def emit(self, kind: str, process: Any, reason: Any = None, supervisor: str | None = None) -> None:
        """Tell the actor system's observers of a lifecycle event of `process`, such as `started`."""
        ...

    def unregister_process(self, process: Any) -> None:
        """Release the name and pid of an exiting actor; the caller must hold the system lock."""
        ...

    def processes(self) -> list[Any]:
        """Return the process objects of all live actors, oldest first."""
        ...

    def beside(self, function: Any, purpose: str = ...) -> None:
        """Run `function` in the background, outside any actor; `purpose` labels it in the supervision tree."""
        ...

    def now_s(self) -> float:
        """Return the wall-clock time, real or simulated, in seconds since the Unix epoch."""
        ...

    def monotonic_s(self) -> float:
        """Return the monotonic time, real or simulated, in seconds, for measuring intervals."""
        ...
