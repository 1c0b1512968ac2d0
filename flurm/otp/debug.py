"""Inspect, suspend, trace, upgrade or terminate a running process, like OTP's `sys` module.

A process serves these requests between two messages, ahead of its mailbox, even while it is suspended. Each function
takes a name or a pid and raises the same errors as `System.call`. If a callback of the process fails, the caller gets
`CallbackFailed` and the process keeps running.
"""

from collections.abc import Callable
from typing import Any

from flurm.otp.messages import Pid
from flurm.otp.runtime.debugging import DONE, CallbackFailed, Downgrade, NotSuspended, Statistics, Status
from flurm.otp.runtime.system import SystemCore

__all__ = ["DONE", "CallbackFailed", "Down", "Downgrade", "NotSuspended", "Statistics", "Status"]

Down = Downgrade
"""Alias for backward compatibility."""

Target = str | Pid


def get_state(system: SystemCore[Any], target: Target, timeout_s: float = 5.0) -> Any:
    """Return the process's current state (not a copy), or `(state, data)` for a GenStatem."""
    return system.sys_request(target, "get_state", timeout_s=timeout_s)


def replace_state(system: SystemCore[Any], target: Target, change: Callable[[Any], Any], timeout_s: float = 5.0) -> Any:
    """Replace the process's state with `change(state)` and return the new state."""
    return system.sys_request(target, "replace_state", change, timeout_s)


def get_status(system: SystemCore[Any], target: Target, timeout_s: float = 5.0) -> Status:
    """Return the process's status, including its state as filtered by `format_status`."""
    status: Status = system.sys_request(target, "get_status", timeout_s=timeout_s)
    return status


def suspend(system: SystemCore[Any], target: Target, timeout_s: float = 5.0) -> None:
    """Suspend message handling until `resume` is called. Exit signals are still handled."""
    system.sys_request(target, "suspend", timeout_s=timeout_s)


def resume(system: SystemCore[Any], target: Target, timeout_s: float = 5.0) -> None:
    """Resume a suspended process, which then handles its queued messages in arrival order."""
    system.sys_request(target, "resume", timeout_s=timeout_s)


def change_code(
    system: SystemCore[Any],
    target: Target,
    start: Any = None,
    old_vsn: Any = None,
    extra: Any = None,
    timeout_s: float = 5.0,
) -> None:
    """Migrate the state of a suspended process, and switch it to the class `start` if given.

    The new class's `code_change` migrates the state, or the current class's if `old_vsn` is a `Downgrade`. A supervisor
    rebuilds its specification.

    Raises:
        CallbackFailed: `code_change` raised an exception. Nothing has changed.
        NotSuspended: The process is not suspended.
    """
    system.sys_request(target, "change_code", (start, old_vsn, extra), timeout_s)


def terminate(system: SystemCore[Any], target: Target, reason: Any, timeout_s: float = 5.0) -> None:
    """Ask the process to exit with `reason`. Unlike `System.stop_process`, do not wait for the exit."""
    system.sys_request(target, "terminate", reason, timeout_s)


def statistics(system: SystemCore[Any], target: Target, on: bool, timeout_s: float = 5.0) -> None:
    """Enable or disable counting of the process's messages."""
    system.sys_request(target, "statistics", on, timeout_s)


def get_statistics(system: SystemCore[Any], target: Target, timeout_s: float = 5.0) -> Statistics | None:
    """Return the process's message counts, or None if counting is disabled."""
    counters: Statistics | None = system.sys_request(target, "statistics", "get", timeout_s)
    return counters


def trace(system: SystemCore[Any], target: Target, on: bool, timeout_s: float = 5.0) -> None:
    """Enable or disable logging of every debug event of the process."""
    system.sys_request(target, "trace", on, timeout_s)


def log(system: SystemCore[Any], target: Target, size: int, timeout_s: float = 5.0) -> None:
    """Keep the process's last `size` debug events in memory. A size of 0 disables the event log."""
    system.sys_request(target, "log", size, timeout_s)


def get_log(system: SystemCore[Any], target: Target, timeout_s: float = 5.0) -> list[Any]:
    """Return the recorded debug events, oldest first.

    Events are tuples such as `("in", "call", request, pid)` and `("out", value, pid)`.
    """
    events: list[Any] = system.sys_request(target, "log", "get", timeout_s)
    return events


def log_to_file(system: SystemCore[Any], target: Target, path: Any, timeout_s: float = 5.0) -> None:
    """Append each debug event to a file as one line, or stop doing so if `path` is None.

    Raises CallbackFailed if the file cannot be opened.
    """
    system.sys_request(target, "log_to_file", path, timeout_s)


def install(
    system: SystemCore[Any],
    target: Target,
    function: Callable[[Any, Any, str], Any],
    state: Any = None,
    name: Any = None,
    timeout_s: float = 5.0,
) -> None:
    """Install a hook that the process calls as `function(state, event, process)` on each debug event.

    The hook returns its next state. It is removed by `remove`, or when it returns DONE or raises. Nothing happens if a
    hook with the same name (by default, the function itself) is already installed.
    """
    system.sys_request(target, "install", (function if name is None else name, function, state), timeout_s)


def remove(system: SystemCore[Any], target: Target, name: Any, timeout_s: float = 5.0) -> None:
    """Remove a debug hook, identified by its name or by the function that was installed."""
    system.sys_request(target, "remove", name, timeout_s)


def no_debug(system: SystemCore[Any], target: Target, timeout_s: float = 5.0) -> None:
    """Disable all tracing, event logs, statistics and debug hooks of the process."""
    system.sys_request(target, "no_debug", timeout_s=timeout_s)
