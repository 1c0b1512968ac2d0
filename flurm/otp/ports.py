"""What the parts of the runtime see of each other: a process of its system, a GenServer of its process.

The runtime's classes need each other's services in a ring. These protocols name the services, so that every file
imports downwards only, and another runtime may give the same services its own way.
"""

from __future__ import annotations

from typing import Any, Protocol, TypeVar

from flurm.otp.messages import MonitorRef, Pid

Target = str | Pid
E_co = TypeVar("E_co", covariant=True)
"""The class of the application's environment."""


class ProcessPort(Protocol):
    """A process as others see it."""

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
        """Processor time that it has used; None where that is its thread's to know."""

    @property
    def label(self) -> str:
        """Its name, or what it runs and its pid; its thread is called so."""

    @property
    def status(self) -> str:
        """running, suspended or exiting."""

    @property
    def mailbox(self) -> int:
        """Messages that wait."""

    def ensure_alive(self) -> None:
        """Raise ProcessExit where it has been killed."""

    def note(self, event: tuple[Any, ...]) -> None:
        """Tell whoever traces it."""

    def put_info(self, message: Any) -> None:
        """Queue a message for `handle_info`."""

    def put_exit(self, sender: Pid | None, reason: Any, *, from_parent: bool = False) -> None:
        """Put an exit signal on the system lane."""


class SystemPort(Protocol[E_co]):
    """A system as its processes see it; every method is described at `System`."""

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
    def forget(self, process: Any) -> None: ...
    def processes(self) -> list[Any]: ...
    def beside(self, function: Any, purpose: str = ...) -> None: ...
    def now_s(self) -> float: ...
    def monotonic_s(self) -> float: ...
