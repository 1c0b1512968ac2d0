"""The runtime-independent part of an actor system: names, messaging, spawning, stopping and timers.

Several independent systems can exist in one OS process. Every method may be called from inside or outside an actor. One
lock guards spawns, exits and links, and sending a message takes no lock. threads.py and sim.py define how a process
runs and waits, which process is current, and the clock.
"""

import itertools
from collections.abc import Callable
from typing import Any, Final

import pykka
import structlog

from flurm.otp.errors import (
    CallTimeout,
    Crash,
    NoProcess,
    NotRunning,
    OtpError,
    Overloaded,
    ProcessDown,
    ProcessExit,
    Refused,
    StartError,
)
from flurm.otp.gen_server import GenServer
from flurm.otp.messages import MonitorRef, Pid, RuntimeEvent
from flurm.otp.runtime.groups import GroupsMixin
from flurm.otp.runtime.links import LinksMixin
from flurm.otp.runtime.process import CALL, CAST, IGNORED, INFO, Process
from flurm.otp.runtime.sender import DOWN, EXITING, REPLIED, AsyncSender, Outcome, Sender
from flurm.otp.runtime.spawn_barrier import SpawnBarrierMixin
from flurm.otp.runtime.timers import TimerRef
from flurm.otp.specs import Child, Supervisor
from flurm.otp.supervisor import SupervisorCallsMixin, describe_tree, flatten_thread_counts, instantiate_server
from flurm.util.threads import ThreadCounts

_log = structlog.get_logger(__name__)
_CRASH_MESSAGE = "crash requested"
_INFINITE_S: Final = float("inf")
DEFAULT_PURPOSE = "runs background work"
ORPHAN_TIMEOUT_S = 5.0  # How long a process may take to exit after its supervisor was killed.

Target = str | Pid


class CrashRequested(Exception):
    """The exception that `System.crash` injects into a process."""


class SystemCore[E](SupervisorCallsMixin, SpawnBarrierMixin, LinksMixin, GroupsMixin):
    """Base class of actor systems. `System` (threads.py) and `Simulation` (sim.py) run the processes.

    `env` is the application's environment (flurm.otp.environment), or an empty dictionary if none is given. Each of the
    `observers` is called for every start, exit and restart, in the process where it happens. `tap`, for tests and
    tracing, is called with (sender name, receiver name, kind, message type) for every message.
    """

    _timers: Any
    loader: Any = None
    """The `flurm.otp.code.Loader` of the system's upgrader, if it has one. It knows the running code."""
    code_epoch = 0
    """Grows before a hot upgrade suspends actors, and again before it moves isolated ones to new OS processes."""

    def __init__(self, env: E | None, lock: Any) -> None:
        """Set up an actor system with no processes.

        `env` holds the dependencies that the application shares with its actors. `lock` guards spawns, exits and links.
        """
        self.env: E = env if env is not None else {}  # type: ignore[assignment]
        self.observers: list[Callable[[RuntimeEvent], None]] = []
        self.tap: Callable[[str, str, str, type], None] | None = None
        self.lock: Any = lock
        self.roots: list[Process] = []
        self._names: dict[str, Process] = {}
        self._epochs: dict[str, int] = {}
        self._processes: dict[Pid, Process] = {}
        self.monitored: dict[MonitorRef, Process] = {}
        self._groups: dict[Any, list[Pid]] = {}
        self._group_monitors: dict[Any, dict[MonitorRef, Any]] = {}
        self._pid_numbers = itertools.count(1)
        self._stopped = False
        self.exited_counts: dict[str, tuple[int, int]] = {}
        """The (handled, coalesced) message counts of exited processes by name. Unnamed ones share the empty name."""
        self._spawns_allowed = self.new_event()
        self.allow_spawns()

    def current(self) -> Process | None:
        """Return the calling process, or None if the caller is not a process."""
        raise NotImplementedError

    def new_outcome(self) -> Outcome:
        """Create a one-shot result that a caller can wait on."""
        raise NotImplementedError

    def new_event(self) -> Any:
        """Create a one-shot event for any number of waiters, with `set`, `is_set` and `wait(timeout_s)`."""
        raise NotImplementedError

    def new_sender(self, callee: Process, pid: Pid | None) -> Sender:
        """Create the reply handle for a call to `callee` from the process `pid`."""
        raise NotImplementedError

    def new_process(
        self, module: GenServer[Any], args: dict[str, Any], pid: Pid, name: str | None, parent: Process | None
    ) -> Process:
        """Create a process without starting it."""
        raise NotImplementedError

    def beside(self, function: Callable[[], Any], purpose: str = DEFAULT_PURPOSE) -> None:
        """Run `function` in the background, outside any process. `purpose` labels it in the supervision tree."""
        raise NotImplementedError

    def now_s(self) -> float:
        """Return the wall-clock time in seconds since the Unix epoch."""
        raise NotImplementedError

    def monotonic_s(self) -> float:
        """Return the monotonic time in seconds, for measuring intervals."""
        raise NotImplementedError

    def call(self, target: Target, request: Any, timeout_s: float = 5.0) -> Any:
        """Send a request to `target` and wait for its reply.

        Raises:
            NoProcess: The target does not exist.
            ProcessDown: The target exited before it replied.
            Overloaded: The target's mailbox is full.
            CallTimeout: No reply arrived within `timeout_s`.
        """
        caller = self.current()
        callee = self._require_process(target)
        if caller is None:
            sender = self.new_sender(callee, None)
        else:
            self._check_caller(caller, callee)
            sender = self.new_sender(callee, caller.pid)
        if callee.actor_inbox.qsize() > callee.max_mailbox or callee.suspended:
            self._check_load(callee, target)
        if self.tap is not None:
            self._notify_tap(callee, "call", request)
        self.post_request(callee, CALL, request, sender)
        return self._await_reply(sender, caller, target, timeout_s)

    def sys_request(self, target: Target, kind: str, payload: Any = None, timeout_s: float = 5.0) -> Any:
        """Send a `sys` request, which bypasses the inbox, and wait for the reply. See `flurm.otp.debug`."""
        return self.await_sys_reply(self.send_sys_request(target, kind, payload), target, timeout_s)

    def send_sys_request(self, target: Target, kind: str, payload: Any = None) -> Sender:
        """Send a `sys` request without waiting, and return a handle for `await_sys_reply`.

        This lets a caller query many processes concurrently.
        """
        callee = self._require_process(target)
        caller = self.current()
        if caller is not None:
            self._check_caller(caller, callee)
        sender = self.new_sender(callee, caller.pid if caller else None)
        callee.pending[sender] = None
        callee.put_signal(kind, sender, payload)
        if callee.exited:
            sender.settle(DOWN, callee.reason)
        return sender

    def await_sys_reply(self, sender: Sender, target: Target, timeout_s: float) -> Any:
        """Wait for the reply to `send_sys_request`. If the reply is an OtpError, raise it."""
        reply = self._await_reply(sender, self.current(), target, timeout_s)
        if isinstance(reply, OtpError):
            raise reply
        return reply

    def cast(self, target: Target, message: Any) -> None:
        """Send a message to the target's `handle_cast`. It is dropped if the target does not exist."""
        self._send(target, CAST, message)

    def info(self, target: Target, message: Any) -> None:
        """Send a message to the target's `handle_info`. It is dropped if the target does not exist."""
        self._send(target, INFO, message)

    def reply(self, sender: Sender, value: Any) -> None:
        """Reply to a call from any process or thread. A second or late reply is ignored."""
        process = self.current()
        if process is not None:
            process.ensure_alive()
            if process.debug is not None:
                process.trace_event(("out", value, sender.pid))
        sender.reply(value)

    def send_request(self, process: Process, target: Target, request: Any, tag: Any) -> None:
        """Send a request on behalf of `process`, which later receives a Response or ResponseDown."""
        process.ensure_alive()
        try:
            callee = self._require_process(target)
            self._check_load(callee, target)
            requester = AsyncSender(callee, process, tag)
            if self.tap is not None:
                self._notify_tap(callee, "call", request)
            self.post_request(callee, CALL, request, requester)
        except ProcessDown as down:
            AsyncSender(process, process, tag).settle(DOWN, down.reason)
        except Overloaded:
            AsyncSender(process, process, tag).settle(DOWN, "overloaded")

    def actor_ref(self, target: Target, timeout_s: float = 5.0) -> pykka.ActorRef[Any]:
        """Return the pykka reference of a process. Like a pid, it does not follow a restart.

        Args:
            target: The name or pid of the process.
            timeout_s: Maximum seconds to wait for an actor that is still being constructed.

        Returns:
            The reference that `pykka.ActorRegistry` lists for the process.

        Raises:
            CallError: The process does not exist (NoProcess), failed to start, or did not start in time.

        Example:
            system.actor_ref("counter").ask("increment", timeout=5)
        """
        actor = self._require_process(target).actor
        ref: pykka.ActorRef[Any] = (
            actor.actor_ref if actor is not None else self.sys_request(target, "get_actor_ref", None, timeout_s)
        )
        return ref

    def whereis(self, name: str) -> Pid | None:
        """Return the pid that is registered under `name`, or None."""
        process = self._names.get(name)
        return process.pid if process is not None else None

    def epoch(self, name: str) -> int:
        """Return how many processes have held `name` so far, which is the epoch of its latest holder."""
        return self._epochs.get(name, 0)

    def register(self, name: str, target: Target) -> None:
        """Register a name for a process.

        Raises Refused (`badarg`) if the name is taken or the process already has one.
        """
        with self.lock:
            process = self._require_process(target)
            if name in self._names or process.name is not None:
                raise Refused(name, "badarg")
            process.name = process.module.name = name
            self._bind_name(name, process)

    def unregister(self, name: str) -> None:
        """Remove a registered name. Its process keeps running.

        Raises Refused (`badarg`) if the name is not registered.
        """
        with self.lock:
            process = self._names.pop(name, None)
            if process is None:
                raise Refused(name, "badarg")
            process.name = process.module.name = None
            process.epoch = 0

    def is_alive(self, target: Target) -> bool:
        """Return whether a live process has this name or pid."""
        return self.find(target) is not None

    def processes(self) -> list[Process]:
        """Return all live processes, oldest first."""
        return list(self._processes.values())

    def spawn(
        self,
        start: Any,
        args: dict[str, Any] | None = None,
        name: str | None = None,
        parent: Process | None = None,
        timeout_s: float = _INFINITE_S,
    ) -> Pid | None:
        """Start a process linked to `parent`, wait for its `init`, and return its pid (None for Ignore).

        `start` is a GenServer subclass, a pykka actor class, a Supervisor, or a string that names one.

        Raises StartError with the reason from `init`, `("already_started", pid)` or `timeout`. A process that times out
        is killed.
        """
        process = self.launch(start, args, name, parent, timeout_s)
        return process.pid if process is not None else None

    def launch(
        self,
        start: Any,
        args: dict[str, Any] | None,
        name: str | None,
        parent: Process | None,
        timeout_s: float = _INFINITE_S,
    ) -> Process | None:
        """Start a process like `spawn`, but return the process object, which may already have exited.

        Internal to the runtime.
        """
        process = None
        while process is None:
            process = self._create_process(start, args or {}, name, parent)
        try:
            process.run()
        except RuntimeError as error:  # No thread could be started. Release the process's name.
            process.finish(Crash.of(error), tell_parent=False)
            raise
        outcome = process.started.wait(timeout_s)
        if outcome is None:
            caller = self.current()
            if caller is not None:
                caller.ensure_alive()
            self._kill(process, tell_parent=False)
            raise StartError(name or process.module.module_name(), "timeout")
        kind, value = outcome
        if kind == REPLIED:
            return process
        if value is IGNORED:
            return None
        raise StartError(name or process.module.code_class().__name__, value)

    def start(self, spec: Supervisor | Child | str, name: str | None = None) -> Pid:
        """Start a root supervisor and wait for its whole tree. Raises StartError if a child fails to start."""
        child = spec if isinstance(spec, Child) else Child(name or "root", spec)
        pid = self.spawn(child.start, child.args, child.id)
        if pid is None:
            raise StartError(child.id, "ignored")
        root = self._processes.get(pid)
        if root is not None:
            self.roots.append(root)
        return pid

    def stop(self, reason: Any = "shutdown", timeout_s: float = 60.0) -> None:
        """Stop all supervision trees in reverse start order, then the remaining processes and the timers.

        Processes that exceed the timeout are killed. When called from a process, this returns immediately and the stop
        continues in the background.
        """
        if self.current() is not None:
            self.beside(lambda: self.stop(reason, timeout_s), "stops the actor system")
            return
        deadline_s = self.monotonic_s() + timeout_s
        for process in [*reversed(self.roots), *reversed(self.processes())]:
            if process.exited or (process.parent is not None and not process.parent.exited):
                continue
            process.put_exit(None, reason, from_parent=True)
            if not self.await_exit(process, max(deadline_s - self.monotonic_s(), 0)):
                self._kill(process)
        self._stopped = True
        self._timers.stop()

    def wait(self, target: Target, timeout_s: float | None = None) -> Any:
        """Wait for `target` to exit and return its exit reason, or `noproc` if it does not exist.

        Raises CallTimeout.
        """
        process = self.find(target)
        if process is None:
            return "noproc"
        if not self.await_exit(process, timeout_s):
            raise CallTimeout(target, timeout_s or 0)
        return process.reason

    def await_exit(self, process: Process, timeout_s: float | None = None) -> bool:
        """Wait for a process to exit. Return False on timeout."""
        ended: bool = process.actor_stopped.wait(timeout_s)
        caller = self.current()
        if caller is not None:
            caller.ensure_alive()
        return ended

    def stop_process(self, target: Target, reason: Any = "normal", timeout_s: float = _INFINITE_S) -> None:
        """Stop a process with `reason` and wait for it, even if it traps exits, like `gen_server:stop`.

        Raises NoProcess, CallTimeout, or ProcessDown if it exits with a different reason.
        """
        if not timeout_s >= 0:
            raise ValueError(f"cannot stop the actor: timeout_s is {timeout_s!r}, expected seconds")
        process = self._require_process(target)
        deadline_s = self.monotonic_s() + timeout_s
        try:
            self.sys_request(target, "terminate", reason, timeout_s)
        except ProcessDown as down:
            raise NoProcess(target) if down.reason == "noproc" else down from None
        remaining_s = None if timeout_s == _INFINITE_S else max(deadline_s - self.monotonic_s(), 0)
        if not self.await_exit(process, remaining_s):
            raise CallTimeout(target, timeout_s)
        if process.reason != reason:
            raise ProcessDown(target, process.reason)

    def kill(self, target: Target) -> bool:
        """Kill a process immediately, even if it traps exits. Return False if it does not exist.

        Its name is free on return, and the runtime ignores anything that its thread still does.
        """
        process = self.find(target)
        return process is not None and self._kill(process)

    def _kill(self, process: Process, tell_parent: bool = True) -> bool:
        """End an actor with the reason `killed`, skipping `terminate`; return False if it had exited.

        Its parent gets an exit signal only if `tell_parent` is set.
        """
        if not process.finish("killed", tell_parent):
            return False
        process.put_signal("crash", ProcessExit("killed"))
        return True

    def exit(self, target: Target, reason: Any) -> None:
        """Send an exit signal to a process. The reason `kill` kills it unconditionally."""
        if reason == "kill":
            self.kill(target)
            return
        process, sender = self.find(target), self.current()
        if process is not None:
            process.put_exit(sender.pid if sender is not None else None, reason)

    def crash(self, target: Target, message: str = _CRASH_MESSAGE) -> None:
        """Make a process crash with an exception before its next message. Intended for tests."""
        self._require_process(target).put_signal("crash", CrashRequested(message))

    def send_after(self, delay_s: float, message: Any, target: Target) -> TimerRef:
        """Deliver `message` to the target's `handle_info` after `delay_s` seconds."""
        timer: TimerRef = self._timers.send_after(delay_s, target, message)
        return timer

    def cancel_timer(self, ref: TimerRef) -> float | None:
        """Cancel a timer. Return its remaining seconds, or None if it has already fired."""
        remaining_s: float | None = self._timers.cancel(ref)
        return remaining_s

    def unregister_process(self, process: Process) -> None:
        """Release the name and pid of an exiting process, and keep its message counts.

        Internal to the runtime. The caller must hold the system lock.
        """
        if self._processes.pop(process.pid, None) is not None:
            handled, collapsed = self.exited_counts.get(process.name or "", (0, 0))
            self.exited_counts[process.name or ""] = handled + process.handled, collapsed + process.collapsed
        if process in self.roots:
            self.roots.remove(process)
        if process.name is not None and self._names.get(process.name) is process:
            del self._names[process.name]

    def emit(self, kind: str, process: Process, reason: Any = None, supervisor: str | None = None) -> None:
        """Send a RuntimeEvent to every observer. An observer's exception is logged and otherwise ignored."""
        for observer in self.observers:
            try:
                observer(RuntimeEvent(kind, process.pid, process.name, reason, supervisor))
            except Exception:
                _log.exception("actor runtime event observer raised an exception", observer=repr(observer))

    def tree(self) -> list[dict[str, Any]]:
        """Return the running supervision trees as nested dictionaries, without sending any message."""
        thread_counts = self.background_threads()
        roots = [describe_tree(self, root, thread_counts) for root in self.roots if not root.exited]
        if roots:
            roots[0]["threads"] |= flatten_thread_counts(thread_counts)
        return roots

    def background_threads(self) -> ThreadCounts:
        """Return the number of background threads by owner and purpose."""
        return {}

    def find(self, target: Target) -> Process | None:
        """Return the live process with this name or pid, or None. Intended for the runtime and tests."""
        if isinstance(target, str):
            return self._names.get(target)
        return self._processes.get(target)

    def _require_process(self, target: Target) -> Process:
        """Return the process with this name or pid. Raises NoProcess."""
        process = self.find(target)
        if process is None:
            raise NoProcess(target)
        return process

    def _await_orphan(self, name: str | None) -> None:
        """Free a name held by a process whose supervisor was killed: wait for it to exit, or kill it."""
        holder = self._names.get(name) if name is not None else None
        if holder is None or holder.parent is None or not holder.parent.exited:
            return
        if not self.await_exit(holder, ORPHAN_TIMEOUT_S):
            self.kill(holder.pid)

    def _create_process(
        self, start: Any, args: dict[str, Any], name: str | None, parent: Process | None
    ) -> Process | None:
        """Create and register a process, first waiting while spawns are blocked.

        Return None if spawns were blocked in the meantime. The caller must then retry, because `start` may now name
        different code.
        """
        spawns_allowed = self._spawns_allowed
        if not spawns_allowed.is_set():
            spawns_allowed.wait(None)
        if self._stopped:
            raise NotRunning("the actor system has been stopped")
        module, arguments = instantiate_server(start, args)
        process = self.new_process(module, arguments, Pid(next(self._pid_numbers)), name, parent)
        self._await_orphan(name)
        return process if self._register(process, spawns_allowed) else None

    def _register(self, process: Process, spawns_allowed: Any) -> bool:
        """Register a new process and link it to its parent.

        Return False if spawns have been blocked since `spawns_allowed` was read. Raises StartError if the name is
        taken.
        """
        with self.lock:
            if self._spawns_allowed is not spawns_allowed:
                return False
            if process.parent is not None:
                process.parent.ensure_alive()
            if process.name is not None:
                holder = self._names.get(process.name)
                if holder is not None:
                    raise StartError(process.name, ("already_started", holder.pid))
                self._bind_name(process.name, process)
            self._processes[process.pid] = process
            if process.parent is not None:
                process.parent.links[process] = None
                process.links[process.parent] = None
        return True

    def _bind_name(self, name: str, process: Process) -> None:
        """Assign a name to an actor, and increment the count of actors that have held it (its epoch)."""
        self._names[name] = process
        self._epochs[name] = process.epoch = self._epochs.get(name, 0) + 1

    def _check_caller(self, caller: Process, callee: Process) -> None:
        """Raise an exception if the caller has been killed or the call would deadlock."""
        caller.ensure_alive()
        if callee is caller:
            raise OtpError(f"{caller} calls itself, which would deadlock")
        if caller.starting and callee is caller.parent:
            raise OtpError(
                f"{caller} calls its supervisor from init, which would deadlock because the supervisor is waiting "
                "for init"
            )

    def _check_load(self, callee: Process, target: Target) -> None:
        """Raise Overloaded if the callee's mailbox exceeds its limit."""
        queued = callee.mailbox
        if queued > callee.max_mailbox:
            raise Overloaded(target, queued)

    def post_request(self, callee: Process, kind: int, request: Any, sender: Sender) -> None:
        """Queue a request so that either the reply or the callee's exit completes `sender`. Internal to the runtime."""
        callee.pending[sender] = None
        callee.actor_inbox.put((kind, request, sender))
        if callee.exited:  # Check last, so that either finish() sees the sender or this sees the exit.
            sender.settle(DOWN, callee.reason)  # No effect if the callee has already replied.

    def _await_reply(self, sender: Sender, caller: Process | None, target: Target, timeout_s: float) -> Any:
        """Wait for a call's reply. Raises CallTimeout, ProcessDown, or ProcessExit if the caller must exit."""
        if caller is not None:
            caller.waiting = sender
            if caller.exiting is not None:
                sender.settle(EXITING, caller.exiting[0])
            elif caller.exited:
                sender.settle(EXITING, caller.reason)
        outcome = sender.wait(timeout_s)
        if caller is not None:
            caller.waiting = None
            caller.ensure_alive()
        if outcome is None:
            sender.callee.pending.pop(sender, None)
            raise CallTimeout(target, timeout_s)
        kind, value = outcome
        if kind == REPLIED:
            return value
        sender.callee.pending.pop(sender, None)
        if kind == EXITING:
            raise ProcessExit(value)
        raise ProcessDown(target, value)

    def _send(self, target: Target, kind: int, message: Any) -> None:
        """Queue a cast or info message, coalescing it if the target requires. Drop it if there is no target."""
        process = self._names.get(target) if type(target) is str else self._processes.get(target)  # type: ignore[arg-type]
        sender = self.current()
        if sender is not None and sender.exited:
            raise ProcessExit(sender.reason)
        if process is None:
            return
        if self.tap is not None:
            self._notify_tap(process, "cast" if kind == CAST else "info", message)
        if process.coalesced and type(message) in process.coalesced:
            process.put_coalesced(kind, message)
        else:
            process.actor_inbox.put((kind, message, None))

    def _notify_tap(self, receiver: Process, kind: str, message: Any) -> None:
        """Report a message to the `tap` tracing hook, if one is set."""
        sender, tap = self.current(), self.tap
        if tap is not None:
            tap(repr(sender) if sender is not None else "", repr(receiver), kind, type(message))
