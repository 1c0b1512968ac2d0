"""Interfaces between the runtime's system, processes and GenServers.

These classes depend on each other. Describing them as protocols avoids import cycles and allows other runtimes to
implement the same services.
"""

from __future__ import annotations

from typing import Any, Protocol, TypeVar

from flurm.aliases import install_aliases
from flurm.otp.messages import MonitorRef, Pid

Target = str | Pid
E_co = TypeVar("E_co", covariant=True)
"""The type of the application's environment."""


class ProcessPort(Protocol):
    """The interface of a process, as used by its GenServer and the rest of the runtime."""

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

    def trace_event(self, event: tuple[Any, ...]) -> None:
        """Record a debug event if debugging is enabled for the process."""

    def put_info(self, message: Any) -> None:
        """Queue a message for `handle_info`."""

    def put_exit(self, sender: Pid | None, reason: Any, *, from_parent: bool = False) -> None:
        """Queue an exit signal, which is handled ahead of ordinary messages."""


class SystemPort(Protocol[E_co]):
    """The interface of an actor system, as used by its processes. `System` documents the methods."""

    lock: Any

    @property
    def env(self) -> E_co: ...

    def call(self, target: Target, request: Any, timeout_s: float = 5.0) -> Any: ...
    def cast(self, target: Target, message: Any) -> None: ...
    def info(self, target: Target, message: Any) -> None: ...
    def reply(self, sender: Any, value: Any) -> None: ...
    def send_request(self, process: Any, target: Target, request: Any, tag: Any) -> None: ...
    def send_after(self, delay_s: float, message: Any, target: Target) -> Any: ...
    def cancel_timer(self, ref: Any) -> float | None: ...
    def monitor(self, watcher: Any, target: Target) -> MonitorRef: ...
    def demonitor(self, ref: MonitorRef) -> None: ...
    def drop_monitor(self, ref: MonitorRef) -> Any: ...
    def send_down(self, watcher: Any, ref: MonitorRef, reason: Any) -> None: ...
    def link(self, process: Any, target: Target) -> None: ...
    def unlink(self, process: Any, target: Target) -> None: ...
    def is_alive(self, target: Target) -> bool: ...
    def whereis(self, name: str) -> Pid | None: ...
    def find(self, target: Target) -> Any: ...
    def spawn(
        self,
        start: Any,
        args: dict[str, Any] | None = None,
        name: str | None = None,
        parent: Any = None,
        timeout_s: float = ...,
    ) -> Pid | None: ...
    def launch(
        self, start: Any, args: dict[str, Any] | None, name: str | None, parent: Any, timeout_s: float = ...
    ) -> Any: ...
    def await_exit(self, process: Any, timeout_s: float | None = None) -> bool: ...
    def join(self, group: Any, pid: Pid) -> None: ...
    def leave(self, group: Any, pid: Pid) -> bool: ...
    def monitor_group(self, watcher: Any, group: Any) -> tuple[MonitorRef, list[Pid]]: ...
    def leave_all(self, process: Any) -> None: ...
    def new_outcome(self) -> Any: ...
    def start_child(self, supervisor: Any, child: Any, name: str | None = None) -> Pid | None: ...
    def kill(self, target: Target) -> bool: ...
    def emit(self, kind: str, process: Any, reason: Any = None, supervisor: str | None = None) -> None: ...
    def unregister_process(self, process: Any) -> None: ...
    def processes(self) -> list[Any]: ...
    def beside(self, function: Any, purpose: str = ...) -> None:
        """Run `function` in the background."""
        ...

    def now_s(self) -> float: ...
    def monotonic_s(self) -> float: ...


install_aliases(__name__)
