"""The OTP message loop of one process, shared by all runtimes.

A runtime decides only how the process waits. It supplies an inbox (`put`, `get`, `qsize`, `empty`) and an
`actor_stopped` event, and runs `_init_and_run` on a thread (threads.py), in a dispatcher turn (dispatcher.py) or in a
greenlet (sim.py). pykka_actor.py connects the process to pykka's API.

The inbox holds `(kind, message, sender)` tuples. Exit signals and `sys` requests go into the `signals` queue, which has
priority, and a `WAKE` in the inbox makes an idle process check it. A non-blocking inbox returns `PAUSE`, and
`_run_loop` resumes the process later. `init` runs in the process itself and reports to the starter through `started`.

Every exit goes through `finish` once, which releases the name and notifies links, waiting callers and monitors. `kill`
calls `finish` from outside. A thread cannot be stopped, so it is only marked `exited`: its runtime calls raise
`ProcessExit`, its handler's result is dropped, and its loop ends.
"""

import queue
import sys
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final

import flurm.otp.reports as reports
from flurm.otp.errors import Crash, ProcessExit, is_normal_exit
from flurm.otp.gen_server import GenServer
from flurm.otp.messages import NO_REPLY, TIMEOUT, Exit, Ignore, MonitorRef, NoReply, Ok, Pid, Reply, Stop, StopInit
from flurm.otp.ports import SystemPort
from flurm.otp.runtime.debugging import DebugState, SysRequestsMixin
from flurm.otp.runtime.pykka_actor import HANDLED, PYKKA, ExcInfo, PykkaActorMixin
from flurm.otp.runtime.sender import DOWN, EXITING, REPLIED, Sender

CALL: Final = 0
CAST: Final = 1
INFO: Final = 2
COALESCED: Final = 3
WAKE: Final = (-1, None, None)
PAUSE: Final = (-2, None, None)
TIMED_OUT: Final = (INFO, TIMEOUT, None)
IGNORED: Final = ("ignored",)
MAILBOX_CHECK_INTERVAL: Final = 1024  # In messages. Must be a power of two.


class Process(SysRequestsMixin, PykkaActorMixin):
    """A running GenServer with its inbox, state, links and monitors."""

    actor_inbox: Any
    actor_stopped: Any
    cpu_s: float | None = None
    """The CPU time used, or None if the process has its own thread, which accounts for it."""

    def __init__(
        self,
        system: SystemPort[Any],
        module: GenServer[Any],
        args: dict[str, Any],
        pid: Pid,
        name: str | None,
        parent: Process | None,
    ) -> None:
        """Set up an unstarted actor process, and bind `module`, which has its callbacks, to it.

        `args` are for the module's `init`. The subclass must already have created `actor_inbox`.
        """
        self.system, self.module, self.pid, self.name, self.parent = system, module, pid, name, parent
        self.put = self.actor_inbox.put
        self.args = args
        self.epoch = 0
        self.state: Any = None
        self.started = system.new_outcome()
        self.starting = True
        self.exited = False
        self.reason: Any = None
        self.trapping = False
        self.suspended = False
        self.handled = 0
        self.collapsed = 0
        self.overloaded = False
        self.started_s = system.monotonic_s()
        self.pending: dict[Sender, None] = {}
        self.links: dict[Process, None] = {}
        self.monitors: dict[MonitorRef, Process] = {}
        self.watching: dict[MonitorRef, None] = {}
        self.signals: deque[tuple[Any, ...]] = deque()
        self.waiting: Sender | None = None
        self.exiting: Any = None
        self.debug: DebugState | None = None
        self.last_message: Any = None
        self.max_mailbox = module.max_mailbox
        self.coalesced = module.coalesced
        self._coalesced_messages: dict[tuple[int, type], Any] = {}
        self._coalesce_lock = threading.Lock()
        self._deferred: deque[tuple[int, Any, Any]] = deque()
        self._deadline_s: float | None = None
        module.system, module.name, module.pid, module._process = system, name, pid, self

    def run(self) -> None:
        """Start running the process concurrently with the caller. Implemented by each runtime."""
        raise NotImplementedError

    def __repr__(self) -> str:
        return self.name or repr(self.pid)

    @property
    def mailbox(self) -> int:
        """The number of queued messages."""
        count: int = self.actor_inbox.qsize() + len(self._deferred)
        return count

    @property
    def label(self) -> str:
        """The registered name, or else the class name and pid. Also used as the thread name."""
        return self.name or f"{self.module.code_class().__name__} {self.pid}"

    @property
    def status(self) -> str:
        """The lifecycle status: `starting`, `running`, `suspended` or `exited`."""
        if self.exited:
            return "exited"
        return "starting" if self.starting else "suspended" if self.suspended else "running"

    @property
    def ancestors(self) -> list[Process]:
        """The chain of parent processes, nearest first."""
        ancestors: list[Process] = []
        ancestor = self.parent
        while ancestor is not None:
            ancestors.append(ancestor)
            ancestor = ancestor.parent
        return ancestors

    def put_info(self, message: Any) -> None:
        """Queue a message for `handle_info`."""
        self.actor_inbox.put((INFO, message, None))

    def put_coalesced(self, kind: int, message: Any) -> None:
        """Queue a message, or merge it with a queued message of the same kind and type."""
        key = (kind, type(message))
        with self._coalesce_lock:
            if key in self._coalesced_messages:
                self._coalesced_messages[key] = self.module.coalesce(self._coalesced_messages[key], message)
                self.collapsed += 1
                return
            self._coalesced_messages[key] = message
        self.actor_inbox.put((COALESCED, key, None))

    def put_signal(self, *signal: Any) -> None:
        """Queue a signal, which is handled ahead of ordinary messages, and wake the process."""
        self.signals.append(signal)
        self.actor_inbox.put(WAKE)

    def put_exit(self, pid: Pid | None, reason: Any, from_parent: bool = False) -> None:
        """Deliver an exit signal. Unless exits are trapped, an abnormal one also interrupts a blocked call."""
        if not self.trapping and reason != "normal":
            self.exiting = (reason,)
        self.put_signal("exit", pid, reason, from_parent)
        waiting = self.waiting
        if waiting is not None and self.exiting is not None:
            waiting.settle(EXITING, reason)

    def ensure_alive(self) -> None:
        """Raise ProcessExit if this process has been killed."""
        if self.exited:
            raise ProcessExit(self.reason)

    def finish(self, reason: Any, tell_parent: bool = True) -> bool:
        """Mark the process as exited, release its name, and notify its links, callers and monitors.

        The process itself or its killer calls this. Return False, with no effect, if it had already exited.
        """
        with self.system.lock:
            if self.exited:
                return False
            self.reason = reason
            self.exited = True
            self._detach_actor()
            self.system.unregister_process(self)
            links, self.links = self.links, {}
            monitors, self.monitors = self.monitors, {}
            for linked in links:
                linked.links.pop(self, None)
            for ref in self.watching:
                self.system.drop_monitor(ref)
            # Notify the parent under the lock, which supervisor calls wait for. A caller that sees this exit and
            # requests a restart is then served after the supervisor's own restart.
            if self.parent in links and tell_parent:
                self.parent.put_exit(self.pid, reason)
        waiting = self.waiting
        if waiting is not None:
            waiting.settle(EXITING, reason)
        self.system.leave_all(self)
        for linked in links:
            if linked is not self.parent:
                linked.put_exit(self.pid, reason, from_parent=linked.parent is self)
        while self.pending:
            try:
                self.pending.popitem()[0].settle(DOWN, reason)
            except KeyError:
                break
        for ref, watcher in monitors.items():
            self.system.send_down(watcher, ref, reason)
        self.system.emit("exited", self, reason)
        self.actor_stopped.set()
        self.started.settle(DOWN, reason)
        return True

    def _init_and_run(self) -> None:
        """Run `init` and, if it succeeds, the message loop."""
        init_result = self._initialise()
        if init_result is not None:
            self._run_loop(init_result)

    def _run_loop(self, init_result: Ok | None = None) -> None:
        """Run the message loop until it pauses, and terminate the process if it stops or crashes."""
        try:
            if init_result is not None:
                self.ensure_alive()
                self._start_actor()
                self._apply_timeout_and_continue(init_result)
            self._serve()
        except ProcessExit as stop:
            failure, reason = None, stop.reason
        except BaseException as error:
            failure, reason = sys.exc_info(), Crash.of(error)
        else:
            return
        self._terminate(reason, failure=failure)
        del failure  # Its traceback refers to this frame, and the cycle would keep the handler's state in memory.

    def _release_memory(self) -> None:
        """Drop the state and queued messages of an exited process."""
        self.state = None
        self.last_message = None
        self._deferred.clear()
        self._coalesced_messages.clear()
        while not self.actor_inbox.empty():
            self.actor_inbox.get()

    def _initialise(self) -> Ok | None:
        """Run `init` and report the result to the starter. Return None if it failed or returned Ignore."""
        try:
            self.module.system_attach_actor()
            result = self.module.init(self.args)
            match result:
                case Ok():
                    self.state = result.state
                    self.started_s = self.system.monotonic_s()
                    self.starting = False
                    self.system.emit("started", self)
                    self.started.settle(REPLIED, self.pid)
                    return result
                case Ignore():
                    reason: Any = IGNORED
                case StopInit():
                    reason = result.reason
                    if not result.silent and not is_normal_exit(reason) and not isinstance(reason, Crash):
                        reports.log_crash(self, reason)
                case _:
                    raise TypeError(f"the actor's init returned {result!r}, expected Ok, StopInit or Ignore")
        except ProcessExit as stop:
            reason = stop.reason
        except BaseException as error:
            reason = Crash.of(error)
            if not self.exited:
                reports.log_crash(self, reason)
        self.finish(reason, tell_parent=False)
        return None

    def _terminate(
        self, reason: Any, before_finish: Callable[[], None] | None = None, failure: ExcInfo | None = None
    ) -> None:
        """Run `terminate` and pykka's hook, log an abnormal exit and finish. Do nothing if already killed.

        `failure` is the exception that a handler of this process raised, if any.
        """
        if self.exited:
            return
        self.exiting = None
        try:
            self.module.terminate(reason, self.state)
        except ProcessExit as stop:
            reason = stop.reason
        except BaseException as error:
            reason = Crash.of(error)
        self._stop_actor(failure)
        if not self.exited and not is_normal_exit(reason):
            reports.log_termination(self, reason)
            reports.log_crash(self, reason)
        if before_finish is not None:
            before_finish()
        self.finish(reason)

    def _serve(self) -> None:
        """Handle an actor's signals and messages until it exits, is killed or must yield a shared thread."""
        inbox, signals, deferred = self.actor_inbox, self.signals, self._deferred
        item: Any = WAKE
        try:
            while not self.exited:
                if signals:
                    self._handle_signal(*signals.popleft())
                    continue
                if deferred and not self.suspended:
                    item = deferred.popleft()
                elif self._deadline_s is None or self.suspended:
                    item = inbox.get()
                else:
                    item = self._get_before_deadline()
                if item is PAUSE:
                    return
                if item is WAKE:
                    continue
                if self.suspended:
                    deferred.append(item)
                    continue
                self.handled += 1
                if not self.handled & (MAILBOX_CHECK_INTERVAL - 1):
                    self.check_overload()
                self._dispatch(item)
        except BaseException:
            self.last_message = item
            raise

    def _dispatch(self, item: Any) -> None:
        """Pass one inbox item to the matching handler and apply the result."""
        kind, message, sender = item
        if self.debug is not None:
            self._trace_incoming(kind, message, sender)
        if kind == CALL:
            result: Any = self.module.handle_call(message, sender, self.state)
        elif kind == CAST:
            result = self.module.handle_cast(message, self.state)
        elif kind == INFO:
            result = self.module.handle_info(message, self.state)
        elif kind == PYKKA:
            result = self._handle_pykka_message(message, sender)
            if result is HANDLED:  # No OTP handler could renew the idle timeout, so it keeps running.
                return
        else:
            result = self._handle_coalesced(message)
        self._deadline_s = None
        self._apply_result(result, sender)

    def _handle_coalesced(self, key: tuple[int, type]) -> Any:
        """Pass the merged message for a (CAST or INFO, message type) key to its handler; return the result."""
        with self._coalesce_lock:
            message = self._coalesced_messages.pop(key)
        handle = self.module.handle_cast if key[0] == CAST else self.module.handle_info
        return handle(message, self.state)

    def _apply_result(self, result: Any, sender: Sender | None) -> None:
        """Store a handler's new state, then reply, stop or continue as its result requests."""
        result_type = type(result)
        if result_type is Reply and sender is not None:
            self.state = result.state
            if self.debug is not None:
                self.trace_event(("out", result.value, sender.pid))
            sender.reply(result.value)
        elif result_type is NoReply:
            self.state = result.state
        elif result_type is Stop:
            self._stop_with(result, sender)
        else:
            raise TypeError(f"{type(self.module).__name__}: bad return value {result!r} from an actor callback")
        if result.timeout_s is not None or result.continue_ is not None:
            self._apply_timeout_and_continue(result)

    def _stop_with(self, result: Stop, sender: Sender | None) -> None:
        """Exit as a handler requested. As in OTP, the reply is sent after `terminate`."""
        self.state = result.state
        if sender is None or result.reply is NO_REPLY:
            raise ProcessExit(result.reason)
        self._terminate(result.reason, lambda: sender.reply(result.reply))
        raise ProcessExit(result.reason)

    def _apply_timeout_and_continue(self, result: Any) -> None:
        """Set the idle deadline and run `handle_continue`, if a handler's result requests them."""
        if result.timeout_s is not None:
            self._deadline_s = self.system.monotonic_s() + result.timeout_s
        if result.continue_ is not None:
            if self.debug is not None:
                self.trace_event(("continue", result.continue_))
            self._apply_result(self.module.handle_continue(result.continue_, self.state), None)

    def _get_before_deadline(self) -> Any:
        """Wait for the next inbox item. Return TIMED_OUT if the idle deadline passes first."""
        wait_s = (self._deadline_s or 0) - self.system.monotonic_s()
        try:
            return self.actor_inbox.get(timeout=max(wait_s, 0))
        except queue.Empty:
            return TIMED_OUT

    def _handle_signal(self, kind: str, *args: Any) -> None:
        """Handle an actor's exit signal, injected crash, or debug or control request such as "suspend"."""
        if kind == "exit":
            self._handle_exit_signal(*args)
        elif kind == "crash":
            raise args[0]
        else:
            self.handle_sys_request(kind, *args)

    def _sys_resume(self, _payload: Any) -> None:
        """Resume the process. Only now is it certain whether a hot upgrade has succeeded or been undone."""
        super()._sys_resume(_payload)
        self._refresh_actor()

    def _handle_exit_signal(self, pid: Pid | None, reason: Any, from_parent: bool) -> None:
        """Exit on an abnormal exit signal, or deliver it as an `Exit` message if exits are trapped.

        A process that traps exits still exits on a signal from its parent.
        """
        if from_parent if self.trapping else reason != "normal":
            raise ProcessExit(reason)
        if not self.trapping:
            return
        message = (INFO, Exit(pid, reason), None)
        if self.suspended:
            self._deferred.append(message)
            return
        self.handled += 1
        self._dispatch(message)

    def check_overload(self) -> None:
        """Notify observers when the mailbox exceeds its limit, and when it has shrunk to half the limit."""
        queued = self.mailbox
        if self.overloaded and queued <= self.max_mailbox // 2:
            self.overloaded = False
            self.system.emit("relieved", self)
        elif not self.overloaded and queued > self.max_mailbox:
            self.overloaded = True
            reports.log_overload(self, queued)
            self.system.emit("overloaded", self, queued)
