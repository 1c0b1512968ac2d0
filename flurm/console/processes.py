"""Processes as the console sees them: `sys`, `recon`, `observer`, under the names that Erlang's admins know."""

from __future__ import annotations

import difflib
import gc
import os
import sys
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from sys import getsizeof
from types import FunctionType, MethodType, ModuleType
from typing import Any, ClassVar

from flurm.otp import debug

__all__ = ["Observer", "Recon", "Sys", "describe_event", "find", "size_of"]

MOST_OBJECTS = 200_000
SHOWN = 300
_NOT_DATA = (type, ModuleType, FunctionType, MethodType, threading.Thread)


def find(system: Any, name: str) -> Any:
    """The process of that name or pid. Raises LookupError with the nearest name."""
    processes = system.processes()
    for process in processes:
        if name in (process.name, str(process.pid)):
            return process
    near = difflib.get_close_matches(name, [each.name for each in processes if each.name], 1)
    raise LookupError(f"there is no process {name}{f'; did you mean {near[0]}?' if near else ''}")


class Sys:
    """OTP's `sys`: look at a process, or hold it, between two of its messages."""

    def __init__(self, system: Any) -> None:
        self._system = system

    def get_state(self, name: str) -> Any:
        """Return the state of an internal process."""
        return debug.get_state(self._system, find(self._system, name).pid)

    def replace_state(self, name: str, change: Callable[[Any], Any]) -> Any:
        """Replace the state of an internal process with `change(state)`."""
        return debug.replace_state(self._system, find(self._system, name).pid, change)

    def get_status(self, name: str) -> Any:
        """Return the status of an internal process, with a summary of its state."""
        return debug.get_status(self._system, find(self._system, name).pid)

    def statistics(self, name: str) -> Any:
        """Return the message counts of a process. The first call starts counting."""
        pid = find(self._system, name).pid
        found = debug.get_statistics(self._system, pid)
        if found is None:
            debug.statistics(self._system, pid, True)
        return found

    def log(self, name: str, size: int = 20) -> list[str]:
        """Return the recorded messages of a process, and record its last `size` from now on (0 stops)."""
        pid = find(self._system, name).pid
        kept = debug.get_log(self._system, pid)
        debug.log(self._system, pid, size)
        return [describe_event(each) for each in kept]

    def trace(self, name: str, on: bool = True) -> None:
        """Turn logging of a process's messages on or off. `flurm trace` prints them to a terminal instead."""
        debug.trace(self._system, find(self._system, name).pid, on)

    def suspend(self, name: str) -> None:
        """Suspend an internal process. Its messages are queued until `sys.resume` is called."""
        debug.suspend(self._system, find(self._system, name).pid)

    def resume(self, name: str) -> None:
        """Resume a suspended internal process."""
        debug.resume(self._system, find(self._system, name).pid)


class Recon:
    """Processes by what they use."""

    SORTED_BY = ("memory", "mailbox", "handled", "cpu_s")
    _ALIASES: ClassVar[dict[str, str]] = {"message_queue_len": "mailbox", "reductions": "cpu_s"}

    def __init__(self, system: Any) -> None:
        self._system = system

    def proc_count(self, attribute: str = "mailbox", most: int = 10) -> list[dict[str, Any]]:
        """List the top processes by "memory", "mailbox", "handled" or "cpu_s"."""
        attribute = self._ALIASES.get(attribute, attribute)
        if attribute not in self.SORTED_BY:
            raise LookupError(f"processes cannot be sorted by {attribute}; expected one of {', '.join(self.SORTED_BY)}")
        ranked = sorted(self.processes(), key=lambda row: row[attribute], reverse=True)[:most]
        return [{key: row[key] for key in ("process", "pid", attribute)} for row in ranked]

    def processes(self) -> list[dict[str, Any]]:
        """List all internal processes with their queued and handled messages, CPU time and memory."""
        cpu_s = _cpu_by_thread()
        return [
            {
                "process": _name(each),
                "pid": str(each.pid),
                "status": each.status,
                "mailbox": each.mailbox,
                "handled": each.handled,
                "cpu_s": cpu_s.get(each.label, 0.0) if each.cpu_s is None else round(each.cpu_s, 2),
                "memory": self._memory(each),
                "up_s": round(self._system.monotonic_s() - each.started_s, 1),
            }
            for each in self._system.processes()
        ]

    def info(self, name: str) -> dict[str, Any]:
        """Return the state, module, links and recorded messages (see `sys.log`) of one process."""
        process = find(self._system, name)
        status = debug.get_status(self._system, process.pid)
        return {
            "process": _name(process),
            "pid": str(process.pid),
            "status": status.status,
            "module": status.module,
            "vsn": process.module.vsn,
            "file": getattr(sys.modules.get(type(process.module).__module__), "__file__", None),
            "parent": status.parent,
            "threads": dict(self._system.helpers().get(process.label, {})),
            "links": sorted(repr(each) for each in process.links),
            "monitored_by": sorted(repr(each) for each in process.monitors.values()),
            "mailbox": status.mailbox,
            "handled": status.handled,
            "memory": self._memory(process),
            "debug": list(status.debug),
            "state": status.state,
            "last_messages": [describe_event(each) for each in status.log],
        }

    def _memory(self, process: Any) -> int:
        """Bytes of a process's state, near enough to rank by."""
        env = self._system.env
        held = (*vars(env).values(), *vars(env.published).values())
        return size_of(process.state, (self._system, env, *held))


def describe_event(event: tuple[Any, ...]) -> str:
    """An event of a traced process on a line: what came from whom, what went to whom."""
    match event:
        case ("in", kind, message, sender):
            return f"<- {kind} {_short(message)}{f' from {sender}' if sender is not None else ''}"
        case ("out", value, to):
            return f"-> {_short(value)} to {to}"
    return f"   {event[0]} {_short(event[1:])}"


def _short(value: Any) -> str:
    shown = repr(value)
    return shown if len(shown) <= SHOWN else f"{shown[: SHOWN - 1]}…"


def _name(process: Any) -> str:
    return process.name or type(process.module).__name__


def _cpu_by_thread() -> dict[str, float]:
    """CPU seconds of this program's threads, by the threads' names; nothing where the system does not tell."""
    ticks = os.sysconf("SC_CLK_TCK")
    found = {}
    for thread in threading.enumerate():
        try:
            fields = Path(f"/proc/self/task/{thread.native_id}/stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue
        found[thread.name] = (int(fields[11]) + int(fields[12])) / ticks
    return found


def size_of(value: Any, shared: Iterable[Any] = ()) -> int:
    """Bytes of a value and what it refers to, up to `MOST_OBJECTS` of them; code and what is `shared` do not count."""
    seen = {id(each) for each in shared}
    found, total = [value], 0
    while found and len(seen) < MOST_OBJECTS:
        each = found.pop()
        if id(each) in seen or isinstance(each, _NOT_DATA):
            continue
        seen.add(id(each))
        total += getsizeof(each)
        found.extend(gc.get_referents(each))
    return total


class Observer:
    """The observer is a terminal application of its own."""

    def start(self) -> str:
        """Explain how to start the observer, a terminal UI."""
        return "Run `flurm observer` in another terminal, or `flurm tree --watch` for only the supervision tree."
