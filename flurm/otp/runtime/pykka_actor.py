"""The pykka side of a process: its `ActorRef`, registry entry, futures and lifecycle hooks.

The *actor* of a process is the object that has its callbacks: a GenServer, a GenStatem or a plain pykka actor. pykka
creates its reference and futures, keeps it in the registry and executes proxy requests. The message loop is OTP's
(process.py), because pykka's needs a thread per actor, has no signals, and stops all actors on a BaseException.

pykka's envelopes are converted on the sender's thread, so calls and casts do not pay for them. The future of an `ask`
becomes a pending call, which the process's exit completes even if the process is killed in a handler.

This is the only module that uses pykka's underscored names.
"""

import inspect
import sys
import traceback
import weakref
from annotationlib import Format
from collections.abc import Callable
from typing import Any, Final

import pykka
import structlog
from pykka.messages import ProxyCall, ProxyGetAttr, ProxySetAttr, _ActorStop

from flurm.otp.errors import Overloaded, ProcessExit, describe
from flurm.otp.gen_server import Behaviour, GenServer
from flurm.otp.runtime.sender import DOWN, REPLIED, Sender

PYKKA: Final = 4
"""The kind of inbox item that came through an `ActorRef`. process.py has the other kinds."""
HANDLED: Final = ("handled",)
"""The result of a message that pykka has handled, which leaves the GenServer's state as it is."""
ExcInfo = tuple[Any, Any, Any]
"""An exception's type, value and traceback, as returned by `sys.exc_info`."""
_PROXY_REQUESTS: Final = (ProxyCall, ProxyGetAttr, ProxySetAttr)

_log = structlog.get_logger(__name__)


class _StopAll(_ActorStop):
    """A stop request from `ActorRegistry.stop_all`, after which the actor must not be restarted."""


class FutureSender(Sender):
    """The reply handle of `ActorRef.ask`, which completes a pykka future."""

    __slots__ = ("_future", "_is_stop", "error")

    def __init__(self, callee: Any, caller: Any, future: pykka.Future[Any], *, is_stop: bool) -> None:
        """Create the handle of a request to `callee`. A stop request succeeds when `callee` exits for any reason."""
        super().__init__(callee, caller.pid if caller is not None else None)
        self._future, self._is_stop = future, is_stop
        self.error: ExcInfo | None = None
        """The exception that this request raised, which the caller gets instead of ActorDeadError."""

    def fail(self, error: ExcInfo) -> None:
        """Give the caller an exception instead of a reply."""
        self.callee.pending.pop(self, None)
        self.error = error
        self.settle(DOWN, None)

    def settle(self, kind: int, value: Any) -> None:
        """Complete the future with a reply or the callee's exit reason, unless it is already complete."""
        result = (kind, value)
        self._results.append(result)
        if self._results[0] is not result:
            return
        if kind == REPLIED or self._is_stop:
            self._future.set(value)
        else:
            message = f"{self.callee.label} stopped before it replied: {describe(value)}"
            self._future.set_exception(self.error or _exc_info(pykka.ActorDeadError(message)))


class _EnvelopeInbox:
    """The inbox that an `ActorRef` writes to, which forwards to the mailbox of its process."""

    def __init__(self, process: Any) -> None:
        """Refer to `process` weakly, so that an old `ActorRef` does not keep an exited actor in memory."""
        self._process = weakref.ref(process)

    def put(self, envelope: Any) -> None:
        """Queue the message of a `tell`, `ask`, `stop` or proxy request."""
        process, message, future = self._process(), envelope.message, envelope.reply_to
        if process is None:
            if future is not None:
                future.set_exception(_exc_info(pykka.ActorDeadError("the actor has stopped")))
            return
        if (caller := process.system.current()) is not None:
            caller.ensure_alive()
        if future is not None:
            _ask(process, message, FutureSender(process, caller, future, is_stop=isinstance(message, _ActorStop)))
        elif type(message) in process.coalesced:
            process.system.cast(process.pid, message)
        else:
            process.put((PYKKA, message, None))

    def qsize(self) -> int:
        """Return the number of queued messages."""
        process = self._process()
        return 0 if process is None else int(process.mailbox)

    def empty(self) -> bool:
        """Return whether no message is queued."""
        return not self.qsize()


class PykkaActorMixin:
    """The process methods that make its actor available through pykka's API."""

    uses_registry = True
    """Whether the actor is listed in `pykka.ActorRegistry` while it lives."""
    actor: Any = None
    """The pykka actor, or None until it has been constructed."""
    _is_registered = False

    module: GenServer[Any]
    state: Any
    system: Any
    parent: Any
    exited: bool

    def attach_actor(self, actor: pykka.Actor, construct: Callable[[], None]) -> None:
        """Make `actor` the actor of this process, and register it. `construct` must run pykka's constructor."""
        # The inbox must be right from the start, because a constructor may already use or share `actor_ref`.
        actor._create_actor_inbox = lambda: _EnvelopeInbox(self)  # type: ignore[method-assign,assignment,return-value]
        try:
            construct()
        finally:
            del actor._create_actor_inbox
            if hasattr(actor, "actor_ref"):
                self.actor = actor
        if self.actor is None:
            raise TypeError(f"the constructor of the pykka actor {type(actor).__name__} must call super().__init__()")
        with self.system.lock:
            if self.exited:
                actor.actor_stopped.set()
            elif self.uses_registry:
                pykka.ActorRegistry.register(actor.actor_ref)
                self._is_registered = True

    def _detach_actor(self) -> bool:
        """Unregister the actor and mark it as stopped. Return False if it was not running."""
        actor = self.actor
        if self._is_registered:
            pykka.ActorRegistry.unregister(actor.actor_ref)
            self._is_registered = False
        if actor is None or actor.actor_stopped.is_set():
            return False
        actor.actor_stopped.set()
        return True

    def _refresh_actor(self) -> None:
        """Point the existing `ActorRef` at the actor and class that a hot upgrade has left in place."""
        actor = self.module.system_actor(self.state)
        pykka.ActorRef.__init__(actor.actor_ref, actor)
        self.actor = actor

    def _sys_get_actor_ref(self, _payload: Any) -> Any:
        """Return the `ActorRef`, for a caller that has to wait until the actor is constructed."""
        return self.actor.actor_ref

    def _stop_actor(self, error: ExcInfo | None) -> None:
        """Mark the actor as stopped, then run `on_failure` if `error` ended it, or else `on_stop`."""
        if not self._detach_actor():
            return
        try:
            # pykka treats SystemExit and KeyboardInterrupt as requests to stop.
            if error is not None and isinstance(error[1], Exception):
                _run_hook(self.actor, "on_failure", *error)
            else:
                _run_hook(self.actor, "on_stop")
        except BaseException:
            _log.exception("an actor's on_stop or on_failure hook raised an exception", process=repr(self))

    def _start_actor(self) -> None:
        """Run `on_start`. As in pykka, no other hook runs if it fails."""
        try:
            _run_hook(self.actor, "on_start")
        except Exception:
            self._detach_actor()
            raise

    def _handle_pykka_message(self, message: Any, sender: FutureSender | None) -> Any:
        """Handle a message from the `ActorRef`. Return the OTP handler's result, or else HANDLED."""
        if isinstance(message, _StopAll):
            if self.parent is not None:
                self.system.unlink(self, self.parent.pid)
            raise ProcessExit("shutdown")
        if isinstance(message, _ActorStop):
            raise ProcessExit("normal")
        if isinstance(self.actor, Behaviour) and not isinstance(message, _PROXY_REQUESTS):
            try:
                if sender is None:
                    return self.module.handle_cast(message, self.state)
                return self.module.handle_call(message, sender, self.state)
            except NotImplementedError:
                pass  # An unknown message, such as a broadcast, goes to `on_receive`, which logs it by default.
            except Exception:
                if sender is not None:
                    sender.error = sys.exc_info()
                raise
        self._receive(message, sender)
        return HANDLED

    def _receive(self, message: Any, sender: FutureSender | None) -> None:
        """Let pykka handle a message. An exception goes to the caller, and ends the process only if there is none."""
        try:
            value = self.actor._handle_receive(message)
        except Exception as error:
            if sender is None:
                raise
            _log.info("an actor returned an exception to its caller", process=repr(self), error=repr(error))
            sender.fail(sys.exc_info())
        else:
            if sender is not None:
                sender.reply(value)
        if self.actor.actor_stopped.is_set():  # pykka's own loop also ends if an actor sets this event itself.
            raise ProcessExit("normal")


def _run_hook(actor: pykka.Actor, name: str, *args: Any) -> None:
    """Call a lifecycle hook, unless it is a GenServer's own method that has the same name but other parameters."""
    hook = getattr(actor, name)
    if isinstance(actor, Behaviour) and getattr(hook, "__func__", None) is not getattr(pykka.Actor, name):
        try:
            inspect.signature(hook, annotation_format=Format.FORWARDREF).bind(*args)
        except TypeError:
            return
    hook(*args)


def _ask(process: Any, message: Any, sender: FutureSender) -> None:
    """Queue a request, or fail it with Overloaded if the mailbox is full. A stop request is never refused."""
    if isinstance(message, _ActorStop):
        message = _StopAll() if _is_inside_stop_all() else message
    elif process.mailbox > process.max_mailbox:
        sender.fail(_exc_info(Overloaded(process.label, process.mailbox)))
        return
    process.system.post_request(process, PYKKA, message, sender)


def _is_inside_stop_all() -> bool:
    """Return whether the calling thread is executing `ActorRegistry.stop_all`.

    pykka sends the same message as for `ActorRef.stop`, and to children before their supervisors, which would restart
    them. Only the call stack distinguishes the two.
    """
    stop_all = getattr(pykka.ActorRegistry.stop_all, "__code__", None)
    return any(frame.f_code is stop_all for frame, _ in traceback.walk_stack(sys._getframe()))


def _exc_info(error: Exception) -> ExcInfo:
    """Return an exception that was never raised in the form that a pykka future takes."""
    return type(error), error, None
