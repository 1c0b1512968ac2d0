"""The process side of `sys` requests: inspect, suspend, trace, change code and terminate.

Requests arrive in the signal queue, ahead of the inbox. They are served between two messages, even while the process is
suspended. A `DebugState` exists only while a debug option is enabled, so other processes pay one attribute check per
message.
"""

import os
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec
import structlog

from flurm.otp.errors import Crash, OtpError, ProcessExit
from flurm.otp.gen_server import GenServer
from flurm.otp.messages import Pid

_log = structlog.get_logger(__name__)
_KINDS = ("call", "cast", "info", "coalesced", "pykka")
DONE = "done"


class CallbackFailed(OtpError):
    """A callback or `replace_state` function raised during a debug request. The process keeps running."""


class NotSuspended(OtpError):
    """A code change was requested for a process that is not suspended."""


class Downgrade(msgspec.Struct, frozen=True):
    """The `old_vsn` that `code_change` gets in a rollback. `vsn` is the version to migrate to."""

    vsn: Any


class Status(msgspec.Struct, frozen=True):
    """A process's status as returned by `get_status`. `state` is filtered by `format_status`."""

    pid: Pid
    name: str | None
    module: str
    status: str
    parent: Any
    state: Any
    mailbox: int
    handled: int
    debug: tuple[str, ...] = ()
    log: tuple[Any, ...] = ()


class Statistics(msgspec.Struct, frozen=True):
    """A process's message counts since `start_s`, which is on the system's monotonic clock."""

    start_s: float
    current_s: float
    messages_in: int
    messages_out: int


class DebugState:
    """The tracing, logging, statistics and hooks that are enabled for one process."""

    def __init__(self) -> None:
        """Start with all of an actor's tracing, event logs, statistics and debug hooks disabled."""
        self.trace = False
        self.file: Any = None
        self.log: deque[Any] | None = None
        self.counts: list[Any] | None = None  # [start_s, in, out]
        self.hooks: dict[Any, tuple[Callable[[Any, Any, Any], Any], Any]] = {}

    @property
    def active(self) -> tuple[str, ...]:
        """The names of the enabled debug options, as in OTP's `sys`."""
        options = {
            "trace": self.trace,
            "log": self.log is not None,
            "log_to_file": self.file is not None,
            "statistics": self.counts is not None,
            "install": bool(self.hooks),
        }
        return tuple(name for name, enabled in options.items() if enabled)

    def record(self, process: Any, event: tuple[Any, ...]) -> None:
        """Pass a debug event to each enabled counter, log and hook."""
        if self.counts is not None and event[0] in ("in", "out"):
            self.counts[1 if event[0] == "in" else 2] += 1
        if self.log is not None:
            self.log.append(event)
        if self.trace:
            _log.info("trace", process=repr(process), traced=event[0], what=event[1:])
        if self.file is not None:
            self.file.write(f"{process!r} {event!r}\n")
            self.file.flush()
        for name, (function, state) in list(self.hooks.items()):
            self._run_hook(name, function, state, event, process)

    def _run_hook(
        self, name: Any, function: Callable[[Any, Any, Any], Any], state: Any, event: Any, process: Any
    ) -> None:
        """Call a debug hook and save its new state. As in OTP, remove it if it returns DONE or raises."""
        try:
            state = function(state, event, repr(process))
        except Exception:
            _log.exception(
                "debug function attached to an actor failed; removing it", process=repr(process), name=repr(name)
            )
            state = DONE
        if isinstance(state, str) and state == DONE:
            self.hooks.pop(name, None)
        else:
            self.hooks[name] = (function, state)

    def close(self) -> None:
        """Close the trace file, if one is open."""
        if self.file is not None:
            self.file.close()
            self.file = None


class SysRequestsMixin:
    """The actor process methods that serve debug and control requests, like those of OTP's `sys`.

    `_sys_KIND` handles the request named KIND.
    """

    pid: Pid
    name: str | None
    module: GenServer[Any]
    state: Any
    suspended: bool
    parent: Any
    handled: int
    mailbox: Any
    status: Any
    debug: DebugState | None
    system: Any

    def handle_sys_request(self, kind: str, sender: Any, payload: Any) -> None:
        """Execute one debug or control request in an actor, and reply with its result or its exception.

        `kind` names the request, as in OTP's `sys` module. "terminate" replies and then raises ProcessExit.
        """
        if kind == "terminate":
            sender.reply(None)
            raise ProcessExit(payload)
        try:
            reply = getattr(self, f"_sys_{kind}")(payload)
        except Exception as error:
            reply = error if isinstance(error, OtpError) else CallbackFailed(f"{kind}: {Crash.of(error)}")
        sender.reply(reply)

    def trace_event(self, event: tuple[Any, ...]) -> None:
        """Record a debug event if debugging is enabled for the process."""
        if self.debug is not None:
            self.debug.record(self, event)

    def _trace_incoming(self, kind: int, message: Any, sender: Any) -> None:
        """Record an actor's incoming message as a debug event; `kind` is that of its inbox item."""
        self.trace_event(("in", _KINDS[kind], message, sender.pid if sender is not None else None))

    def _sys_get_state(self, _payload: Any) -> Any:
        """Return the actor's current state, not a copy, for `debug.get_state`."""
        return self.module.system_get_state(self.state)

    def _sys_replace_state(self, change: Callable[[Any], Any]) -> Any:
        """Replace the actor's state with `change(state)` and return the new state."""
        self.state = self.module.system_replace_state(change, self.state)
        return self.module.system_get_state(self.state)

    def _sys_get_status(self, _payload: Any) -> Status:
        """Return the actor's identity, message counts, debug settings and `format_status` view of its state."""
        debug = self.debug
        return Status(
            pid=self.pid,
            name=self.name,
            module=self.module.module_name(),
            status=self.status,
            parent=repr(self.parent) if self.parent is not None else None,
            state=self.module.shown(self.state),
            mailbox=self.mailbox,
            handled=self.handled,
            debug=debug.active if debug is not None else (),
            log=tuple(debug.log) if debug is not None and debug.log is not None else (),
        )

    def _sys_suspend(self, _payload: Any) -> None:
        """Make the actor defer ordinary messages until it is resumed; signals are still handled."""
        self.suspended = True

    def _sys_resume(self, _payload: Any) -> None:
        """Let a suspended actor handle ordinary messages again, starting with the deferred ones."""
        self.suspended = False

    def _sys_statistics(self, command: Any) -> Any:
        """Return the message counts for the command `"get"`. Otherwise enable or disable counting."""
        now_s = self.system.monotonic_s()
        if command == "get":
            counts = self.debug.counts if self.debug is not None else None
            return Statistics(counts[0], now_s, counts[1], counts[2]) if counts is not None else None
        self._ensure_debug_state().counts = [now_s, 0, 0] if command else None
        return self._drop_unused_debug_state()

    def _sys_trace(self, on: bool) -> None:
        """Enable or disable logging of each of the actor's debug events."""
        self._ensure_debug_state().trace = on
        self._drop_unused_debug_state()

    def _sys_log(self, command: Any) -> Any:
        """Return the event log for the command `"get"`. Otherwise set its size, where 0 disables it."""
        if command == "get":
            return list(self.debug.log or ()) if self.debug is not None else []
        debug = self._ensure_debug_state()
        debug.log = deque(debug.log or (), maxlen=command) if command else None
        return self._drop_unused_debug_state()

    def _sys_log_to_file(self, path: Any) -> None:
        """Append the actor's debug events to the file `path`, or stop doing so if no path is given."""
        debug = self._ensure_debug_state()
        debug.close()
        if path:
            debug.file = open(path, "a", opener=_open_private)  # noqa: SIM115  # closed by a later request
        self._drop_unused_debug_state()

    def _sys_install(self, payload: tuple[Any, Callable[[Any, Any, Any], Any], Any]) -> None:
        """Install a debug hook from `(name, function, state)`, unless the name is already in use."""
        name, function, state = payload
        self._ensure_debug_state().hooks.setdefault(name, (function, state))

    def _sys_remove(self, name: Any) -> None:
        """Remove the named debug hook."""
        self._ensure_debug_state().hooks.pop(name, None)
        self._drop_unused_debug_state()

    def _sys_no_debug(self, _payload: Any) -> None:
        """Disable all of the actor's tracing, event logs, statistics and debug hooks."""
        if self.debug is not None:
            self.debug.close()
            self.debug = None

    def _sys_change_code(self, payload: tuple[Any, Any, Any]) -> None:
        """Migrate a suspended actor's state with the newer class's `code_change`, then switch its class.

        `payload` is (the target class or None to keep it, `old_vsn`, `extra`). Nothing changes if `code_change` raises.
        """
        if not self.suspended:
            raise NotSuspended(f"cannot upgrade the code of a running actor: {self!r} is not suspended")
        start, old_vsn, extra = payload
        module = self.module if start is None else self.module.system_new_module(start)
        newer = self.module if isinstance(old_vsn, Downgrade) else module
        state = newer.system_code_change(old_vsn, self.state, extra)
        self.module, self.state = module, state
        self.trace_event(("code_change", old_vsn))

    def _ensure_debug_state(self) -> DebugState:
        """Return the actor's debug settings, creating them with everything disabled if there are none."""
        if self.debug is None:
            self.debug = DebugState()
        return self.debug

    def _drop_unused_debug_state(self) -> None:
        """Discard the actor's debug settings if nothing is enabled, so that messages skip the debug path."""
        if self.debug is not None and not self.debug.active:
            self.debug = None


def _open_private(path: str, flags: int) -> int:
    """Open a file, creating it with mode 0600 because traced messages may be confidential."""
    return os.open(path, flags, 0o600)
