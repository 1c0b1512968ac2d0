"""GenServer, the behaviour that every process in a FLURM supervision tree implements.

A subclass corresponds to an OTP callback module. It has no attributes other than those that the runtime sets (`system`,
`name`, `pid` and pykka's). The state is passed to each handler and returned in its result. The handlers of a process
run one at a time. An exception in a handler ends the process: waiting callers get `ProcessDown`, and the supervisor
starts a replacement.

`terminate` runs on every exit except a kill. On a supervisor's shutdown, OTP runs it only for processes that trap
exits, because Erlang ports close with their owner. Python's sockets and files do not.
"""

from collections.abc import Callable
from typing import Any, ClassVar, Final, NoReturn

import pykka

from flurm.otp.messages import Ignore, MonitorRef, NoReply, Ok, Pid, Reply, Stop, StopInit
from flurm.otp.ports import ProcessPort, SystemPort
from flurm.otp.runtime.sender import Sender
from flurm.otp.runtime.timers import TimerRef
from flurm.otp.specs import resolve_start

INFINITE_S: Final = float("inf")
"""The type of the process's environment."""


class Behaviour[E](pykka.ThreadingActor):
    """Base class that gives every process messaging, timers, links and monitors.

    An instance is a pykka actor. The runtime sets `system`, `name`, `pid` and `actor_ref` before `init` runs. It calls
    `on_start` after `init`, and `on_stop` or `on_failure` after `terminate`.
    """

    vsn: ClassVar[int] = 1

    max_mailbox: int = 10_000
    """Calls fail immediately with `Overloaded` while more messages than this are queued."""
    coalesced: tuple[type, ...] = ()
    """Cast and info types that are queued at most once. `coalesce` merges a new message with the queued one."""
    dispatched: ClassVar[bool] = False
    """Whether a `Dispatcher` runs the process on its shared thread. This suits processes with many short messages."""
    urgent: ClassVar[bool] = False
    """Whether the dispatcher runs this process ahead of the others."""

    system: SystemPort[E]
    name: str | None
    pid: Pid
    _process: ProcessPort
    actor_urn = "not started"

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """Skip pykka's constructor, which the runtime calls once the process has a mailbox."""
        super(pykka.Actor, self).__init__(*args, **kwargs)

    @classmethod
    def start(cls, *args: Any, **kwargs: Any) -> NoReturn:
        """Raise TypeError, because a process cannot run outside an actor system."""
        raise TypeError(f"{cls.__name__} needs an actor system: start it with System.spawn or as a supervisor's Child")

    def coalesce(self, waiting: Any, arrived: Any) -> Any:
        """Merge a queued and a new message of a coalesced type, and return the message to handle.

        This runs in the sender. The default keeps the new message.
        """
        return arrived

    def code_class(self) -> type[pykka.Actor]:
        """Return the class that implements the process's callbacks."""
        return type(self)

    def code_vsn(self) -> Any:
        """Return the `vsn` of the callback class. A plain pykka actor that declares none has version 1."""
        return getattr(self.code_class(), "vsn", Behaviour.vsn)

    def module_name(self) -> str:
        """Return the callback class as `module:ClassName`, for use in reports."""
        return f"{self.code_class().__module__}:{self.code_class().__qualname__}"

    def call(self, target: str | Pid, request: Any, timeout_s: float = 5.0) -> Any:
        """Send a request to `target` and return its reply. Raises CallTimeout, NoProcess or ProcessDown."""
        return self.system.call(target, request, timeout_s)

    def cast(self, target: str | Pid, message: Any) -> None:
        """Send `message` to the target's `handle_cast`. It is dropped if the target does not exist."""
        self.system.cast(target, message)

    def info(self, target: str | Pid, message: Any) -> None:
        """Send `message` to the target's `handle_info`."""
        self.system.info(target, message)

    def reply(self, sender: Sender, value: Any) -> None:
        """Reply to a call whose handler returned `NoReply`."""
        self.system.reply(sender, value)

    def send_request(self, target: str | Pid, request: Any, tag: Any) -> None:
        """Send a request without waiting for the reply.

        The result arrives in `handle_info` as `Response(tag, value)` or `ResponseDown(tag, reason)`.
        """
        self.system.send_request(self._process, target, request, tag)

    def send_after(self, delay_s: float, message: Any, target: str | Pid | None = None) -> TimerRef:
        """Deliver `message` to the `handle_info` of `target` (default: this process) after a delay."""
        timer: TimerRef = self.system.send_after(delay_s, message, self.pid if target is None else target)
        return timer

    def cancel_timer(self, ref: TimerRef) -> float | None:
        """Cancel a timer and return its remaining seconds.

        Return None if it has already fired. Its message may then still be in the mailbox.
        """
        return self.system.cancel_timer(ref)

    def monitor(self, target: str | Pid) -> MonitorRef:
        """Request one `Down` message when `target` exits, or immediately if it does not exist."""
        return self.system.monitor(self._process, target)

    def demonitor(self, ref: MonitorRef) -> None:
        """Cancel a monitor. A `Down` message that has already arrived stays in the mailbox."""
        self.system.demonitor(ref)

    def link(self, target: str | Pid) -> None:
        """Link to `target`, so that its failure ends this process, or sends `Exit` if exits are trapped."""
        self.system.link(self._process, target)

    def unlink(self, target: str | Pid) -> None:
        """Remove the link to `target`."""
        self.system.unlink(self._process, target)

    def start_link(
        self, start: Any, args: dict[str, Any] | None = None, name: str | None = None, timeout_s: float = INFINITE_S
    ) -> Pid | None:
        """Start a linked child process and return its pid, or None if its `init` returned Ignore.

        Raises StartError if it fails to start.
        """
        return self.system.spawn(start, args, name, self._process, timeout_s=timeout_s)

    def start_monitor(
        self, start: Any, args: dict[str, Any] | None = None, name: str | None = None
    ) -> tuple[Pid, MonitorRef] | None:
        """Start a monitored process and return its pid and the monitor reference.

        Return None if its `init` returned Ignore. Raises StartError if it fails to start.
        """
        pid = self.system.spawn(start, args, name)
        return (pid, self.monitor(pid)) if pid is not None else None

    def join(self, group: Any) -> None:
        """Join a process group. Each join needs its own `leave`."""
        self.system.join(group, self.pid)

    def leave(self, group: Any) -> bool:
        """Leave a process group. Return False if this process is not a member."""
        return self.system.leave(group, self.pid)

    def monitor_group(self, group: Any) -> tuple[MonitorRef, list[Pid]]:
        """Subscribe to `GroupChanged` messages. Return the monitor reference and the current members."""
        return self.system.monitor_group(self._process, group)

    @property
    def epoch(self) -> int:
        """The number of processes that have held this name, including this one. 0 if it has no name."""
        return self._process.epoch

    def trap_exit(self, on: bool) -> None:
        """Set whether the exit of a linked process arrives as an `Exit` message instead of ending this one."""
        self._process.trapping = on

    def told_to_exit(self) -> bool:
        """Return whether this process has been asked to exit or was killed. Long handlers can poll this."""
        return self._process.exited or self._process.exiting is not None

    def ensure_alive(self) -> None:
        """Raise ProcessExit if this process has been killed. Call this before an external side effect."""
        self._process.ensure_alive()

    def now_s(self) -> float:
        """Return the wall-clock time in seconds since the Unix epoch."""
        return self.system.now_s()

    def monotonic_s(self) -> float:
        """Return the monotonic time in seconds, for measuring intervals."""
        return self.system.monotonic_s()


class GenServer[E](Behaviour[E]):
    """Base class of actors that handle calls, casts and info messages, like OTP's `gen_server`."""

    isolated: ClassVar[bool] = False
    """Whether the callbacks run in a child OS process, which has its own GIL (`flurm.otp.isolation`)."""

    @classmethod
    def prepare_os_process(cls) -> None:
        """Change settings of the whole interpreter before `init`. This runs only in an isolated actor's OS process."""

    def init(self, args: dict[str, Any]) -> Ok | StopInit | Ignore:
        """Build the initial state. The starter blocks on this, so do slow work in `handle_continue`."""
        return Ok(None)

    def handle_call(self, request: Any, sender: Sender, state: Any) -> Reply | NoReply | Stop:
        """Handle a request. Return `Reply`, or return `NoReply` and call `reply(sender, value)` later."""
        raise NotImplementedError(f"actor {type(self).__name__} does not implement handle_call: {request!r}")

    def handle_cast(self, message: Any, state: Any) -> NoReply | Stop:
        """Handle an asynchronous message that needs no reply."""
        raise NotImplementedError(f"actor {type(self).__name__} does not implement handle_cast: {message!r}")

    def handle_info(self, message: Any, state: Any) -> NoReply | Stop:
        """Handle a timer message, Down, Exit, Response or TIMEOUT. The default ignores it, as in OTP."""
        return NoReply(state)

    def handle_continue(self, what: Any, state: Any) -> NoReply | Stop:
        """Run the work that a result requested with `continue_`, before the next message is handled."""
        raise NotImplementedError(f"actor {type(self).__name__} does not implement handle_continue: {what!r}")

    def terminate(self, reason: Any, state: Any) -> None:
        """Release the process's resources. This runs on every exit except a kill."""

    def code_change(self, old_vsn: int, state: Any, extra: Any) -> Any:
        """Return the state migrated to this version of the code during a hot upgrade.

        If `old_vsn` is a `Downgrade`, migrate the state to the older version that it names instead.
        """
        return state

    def format_status(self, state: Any) -> Any:
        """Return a short view of the state, without secrets, for status and crash reports."""
        return state

    def system_actor(self, state: Any) -> pykka.Actor:
        """Return the object that pykka knows as the actor. An adapter returns the object that it wraps."""
        return self

    def system_attach_actor(self) -> None:
        """Run pykka's constructor and attach the actor to the process, just before `init`."""
        actor = self.system_actor(None)
        self._process.attach_actor(actor, lambda: pykka.ThreadingActor.__init__(actor))

    def os_pid(self, state: Any) -> int | None:
        """Return the ID of the OS process that runs the callbacks, or None if that is this one."""
        return None

    def system_get_state(self, state: Any) -> Any:
        """Return the state as `debug.get_state` reports it."""
        return state

    def system_replace_state(self, change: Callable[[Any], Any], state: Any) -> Any:
        """Apply `change` to the state for `debug.replace_state`, and return the new state."""
        return change(state)

    def system_code_change(self, old_vsn: Any, state: Any, extra: Any) -> Any:
        """Return the migrated state for `debug.change_code`."""
        return self.code_change(old_vsn, state, extra)

    def system_new_module(self, start: Any) -> GenServer[Any]:
        """Return an instance of the class `start` with this instance's attributes, for `debug.change_code`."""
        cls = resolve_start(start)
        module: GenServer[Any] = cls.__new__(cls)
        module.__dict__.update(self.__dict__)
        return module

    def runs_code_of(self, state: Any) -> tuple[str, ...]:
        """Return the names of other Python modules whose objects the state holds.

        A hot upgrade of any of those modules also calls this process's `code_change`.
        """
        return ()

    def shown(self, state: Any) -> Any:
        """Return `format_status(state)`, or a message with only the exception type if that fails."""
        try:
            return self.format_status(state)
        except Exception as error:
            return f"{self.module_name()}.format_status failed: {type(error).__name__}"
