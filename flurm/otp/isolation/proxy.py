"""The adapter that stands for an isolated actor in its parent, and forwards each callback to the child process.

The process's state in the parent is the `OsProcess`. Code cannot be loaded into a child, so a hot upgrade copies the
actor's state to a new one. If the actor has a `code_change`, that happens while it is suspended, and the old child
stays until it resumes, so that a failed upgrade changes nothing. Otherwise it happens afterwards, beside the others.
"""

import copy
from collections.abc import Callable
from typing import Any

import msgspec
import pykka

from flurm.otp.code.children import describe_code
from flurm.otp.gen_server import GenServer
from flurm.otp.isolation.os_process import OsProcess
from flurm.otp.messages import Ignore, NoReply, Ok, Reply, Stop, StopInit
from flurm.otp.runtime.debugging import Downgrade
from flurm.otp.runtime.sender import Sender
from flurm.otp.specs import resolve_start
from flurm.util.supervised_threads import call_if_killed, current_actor

__all__ = ["CodeChanged", "IsolatedServer"]


class CodeChanged(msgspec.Struct, frozen=True):
    """The upgrader's notification that the parent has loaded other code."""


class IsolatedServer(GenServer[Any]):
    """A GenServer whose callbacks are those of another one, in a child process."""

    def __init__(self, module: GenServer[Any]) -> None:
        """Prepare to run an instance of the class of `module`, and adopt its mailbox settings."""
        self._class, self._merge = type(module), module.coalesce
        self.max_mailbox, self.coalesced = module.max_mailbox, module.coalesced
        self._children: list[OsProcess] = []
        """The current child, and those that an upgrade has replaced or may still return to."""
        self._timeout_s: float | None = None
        self._last_status: Any = "the OS process is gone"

    def init(self, args: dict[str, Any]) -> Ok | StopInit | Ignore:
        """Start the child process and run the actor's `init` there."""
        call_if_killed(self._kill_children)
        result = None
        try:
            result = self._forward(self._start_child(), "init", args)
        finally:
            if not isinstance(result, Ok):  # `terminate` will not run.
                self._kill_children()
        return result  # type: ignore[no-any-return]

    def _start_child(self) -> OsProcess:
        """Start a process with the current code, and create the actor in it, without a state."""
        self._children.append(child := OsProcess(self._process, describe_code(getattr(self.system, "loader", None))))
        self.ensure_alive()  # A kill in the meantime has missed this child.
        child.run("create", self.module_name(), self.system, self._process, self.name, self.pid)
        return child

    def _kill_children(self) -> None:
        while self._children:
            self._children.pop().kill()

    def _forward(self, child: OsProcess, callback: str, *args: Any) -> Any:
        """Run a callback in the child, which keeps the actor's state, and return its result."""
        result = child.run("handle", callback, *args)
        self._timeout_s = getattr(result, "timeout_s", None)
        return (
            msgspec.structs.replace(result, state=child) if isinstance(result, Ok | Reply | NoReply | Stop) else result
        )

    def handle_call(self, request: Any, sender: Sender, state: OsProcess) -> Any:
        """Pass a call to the actor."""
        return self._forward(state, "handle_call", request, sender)

    def handle_cast(self, message: Any, state: OsProcess) -> Any:
        """Pass a cast to the actor."""
        return self._forward(state, "handle_cast", message)

    def handle_continue(self, what: Any, state: OsProcess) -> Any:
        """Let the actor continue."""
        return self._forward(state, "handle_continue", what)

    def handle_info(self, message: Any, state: OsProcess) -> Any:
        """Pass an info message to the actor, or move the actor to a process with the new code."""
        if not isinstance(message, CodeChanged):
            return self._forward(state, "handle_info", message)
        if state.code != describe_code(getattr(self.system, "loader", None)):
            self._retire_all_but(state := self._move(state.run("get_state")))
        return NoReply(state, timeout_s=self._timeout_s)

    def _move(self, actor_state: Any) -> OsProcess:
        """Return a new child in which the actor has this state."""
        (child := self._start_child()).run("set_state", actor_state)
        return child

    def _retire_all_but(self, current: OsProcess) -> None:
        """Let the other children finish their background work and exit."""
        self._children[:] = [child for child in self._children if child is current or not child.has_exited]
        for child in self._children:
            if child is not current:
                child.retire()

    def terminate(self, reason: Any, state: OsProcess) -> None:
        """Run the actor's `terminate` if its process is still there, and end that process."""
        try:
            if state.is_running:
                self._last_status = state.run("show")
                state.run("terminate", reason)
        finally:
            self._kill_children()

    def coalesce(self, waiting: Any, arrived: Any) -> Any:
        """Let the actor's class merge a queued and a new message, in the parent."""
        return self._merge(waiting, arrived)

    def code_class(self) -> type[pykka.Actor]:
        """Return the actor's class instead of this adapter's."""
        return self._class

    def format_status(self, state: OsProcess) -> Any:
        """Return the actor's view of its state, or the last one if the actor has ended."""
        return state.run("show") if state is not None and state.is_running else self._last_status

    def os_pid(self, state: OsProcess | None) -> int | None:
        """Return the ID of the child process."""
        return state.pid if state is not None else None

    def system_get_state(self, state: OsProcess) -> Any:
        """Return a copy of the actor's state."""
        return state.run("get_state")

    def system_replace_state(self, change: Callable[[Any], Any], state: OsProcess) -> OsProcess:
        """Apply `change` to a copy of the actor's state, and give the actor the result."""
        state.run("set_state", change(state.run("get_state")))
        return state

    def system_new_module(self, start: Any) -> GenServer[Any]:
        """Return an adapter for the same actor with the class of a hot upgrade."""
        server = copy.copy(self)
        server._class = resolve_start(start)
        server._merge = server._class().coalesce
        return server

    def system_code_change(self, old_vsn: Any, state: OsProcess, extra: Any) -> OsProcess:
        """Return a new child with the state that the newer code's `code_change` builds, if the actor has one."""
        # A dry run is a fork, which shares the sockets of the real process and must not use them.
        is_dry_run = current_actor() is None
        if is_dry_run or self._class.code_change is GenServer.code_change:
            return state
        if isinstance(old_vsn, Downgrade):
            return self._move(state.run("migrate", old_vsn, extra))
        child = self._move(state.run("get_state"))
        child.run("set_state", child.run("migrate", old_vsn, extra))
        return child

    def system_actor(self, state: OsProcess | None) -> pykka.Actor:
        """Retire the children that a finished or failed upgrade has left over, and return this adapter."""
        if state is not None:
            self._retire_all_but(state)
        return self
