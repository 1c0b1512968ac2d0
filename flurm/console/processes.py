"""Console calls that inspect actors, named after Erlang's `sys`, `recon` and `observer`."""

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

MAX_OBJECTS = 200_000
MAX_REPR_LENGTH = 300
_NOT_DATA = (type, ModuleType, FunctionType, MethodType, threading.Thread)


def find_process(system: Any, name: str) -> Any:
    """Return the actor with this name or process ID. Raises LookupError, suggesting a close name."""
    processes = system.processes()
    for process in processes:
        if name in (process.name, str(process.pid)):
            return process
    matches = difflib.get_close_matches(name, [candidate.name for candidate in processes if candidate.name], 1)
    raise LookupError(f"there is no process {name}{f'; did you mean {matches[0]}?' if matches else ''}")


class Sys:
    """The console's `sys` object, which inspects or suspends an actor between messages, as in OTP."""

    def __init__(self, system: Any) -> None:
        """Bind the admin console's `sys` calls to the actor system that they inspect."""
        self._system = system

    def get_state(self, name: str) -> Any:
        """Return the state of an internal process."""
        return debug.get_state(self._system, find_process(self._system, name).pid)

    def replace_state(self, name: str, change: Callable[[Any], Any]) -> Any:
        """Replace the state of an internal process with `change(state)`."""
        return debug.replace_state(self._system, find_process(self._system, name).pid, change)

    def get_status(self, name: str) -> Any:
        """Return the status of an internal process, with a summary of its state."""
        return debug.get_status(self._system, find_process(self._system, name).pid)

    def statistics(self, name: str) -> Any:
        """Return the message counts of a process. The first call starts counting."""
        pid = find_process(self._system, name).pid
        stats = debug.get_statistics(self._system, pid)
        if stats is None:
            debug.statistics(self._system, pid, True)
        return stats

    def log(self, name: str, size: int = 20) -> list[str]:
        """Return the recorded messages of a process, and record its last `size` from now on (0 stops)."""
        pid = find_process(self._system, name).pid
        events = debug.get_log(self._system, pid)
        debug.log(self._system, pid, size)
        return [describe_event(event) for event in events]

    def trace(self, name: str, on: bool = True) -> None:
        """Turn logging of a process's messages on or off. `flurm trace` prints them to a terminal instead."""
        debug.trace(self._system, find_process(self._system, name).pid, on)

    def suspend(self, name: str) -> None:
        """Suspend an internal process. Its messages are queued until `sys.resume` is called."""
        debug.suspend(self._system, find_process(self._system, name).pid)

    def resume(self, name: str) -> None:
        """Resume a suspended internal process."""
        debug.resume(self._system, find_process(self._system, name).pid)


class Recon:
    """The console's `recon` object, which reports and ranks the resource use of actors."""

    SORTED_BY = ("memory", "mailbox", "handled", "cpu_s")
    _ALIASES: ClassVar[dict[str, str]] = {"message_queue_len": "mailbox", "reductions": "cpu_s"}

    def __init__(self, system: Any) -> None:
        """Bind the admin console's `recon` calls to the actor system whose resource use they report."""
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
                "process": _display_name(process),
                "pid": str(process.pid),
                "status": process.status,
                "mailbox": process.mailbox,
                "handled": process.handled,
                "cpu_s": cpu_s.get(process.label, 0.0) if process.cpu_s is None else round(process.cpu_s, 2),
                "memory": self._state_bytes(process),
                "up_s": round(self._system.monotonic_s() - process.started_s, 1),
            }
            for process in self._system.processes()
        ]

    def info(self, name: str) -> dict[str, Any]:
        """Return the state, module, links and recorded messages (see `sys.log`) of one process."""
        process = find_process(self._system, name)
        status = debug.get_status(self._system, process.pid)
        return {
            "process": _display_name(process),
            "pid": str(process.pid),
            "status": status.status,
            "module": status.module,
            "vsn": process.module.code_vsn(),
            "file": getattr(sys.modules.get(process.module.code_class().__module__), "__file__", None),
            "parent": status.parent,
            "threads": dict(self._system.background_threads().get(process.label, {})),
            "links": sorted(repr(item) for item in process.links),
            "monitored_by": sorted(repr(item) for item in process.monitors.values()),
            "mailbox": status.mailbox,
            "handled": status.handled,
            "memory": self._state_bytes(process),
            "debug": list(status.debug),
            "state": status.state,
            "last_messages": [describe_event(item) for item in status.log],
        }

    def _state_bytes(self, process: Any) -> int:
        """Estimate the size of an actor's state in bytes, excluding shared objects."""
        env = self._system.env
        shared = (*vars(env).values(), *vars(env.published).values())
        return deep_size(process.state, (self._system, env, *shared))


def describe_event(event: tuple[Any, ...]) -> str:
    """Format a traced actor's event as one line, with the message and its sender or recipient."""
    match event:
        case ("in", kind, message, sender):
            return f"<- {kind} {_short_repr(message)}{f' from {sender}' if sender is not None else ''}"
        case ("out", value, to):
            return f"-> {_short_repr(value)} to {to}"
    return f"   {event[0]} {_short_repr(event[1:])}"


def _short_repr(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= MAX_REPR_LENGTH else f"{text[: MAX_REPR_LENGTH - 1]}…"


def _display_name(process: Any) -> str:
    """Return an actor's registered name, or else the name of the class that implements it."""
    return process.name or str(process.module.code_class().__name__)


def _cpu_by_thread() -> dict[str, float]:
    """Return CPU seconds by thread name, or an empty dictionary if /proc is unavailable."""
    ticks = os.sysconf("SC_CLK_TCK")
    cpu_s = {}
    for thread in threading.enumerate():
        try:
            fields = Path(f"/proc/self/task/{thread.native_id}/stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue
        cpu_s[thread.name] = (int(fields[11]) + int(fields[12])) / ticks
    return cpu_s


def deep_size(value: Any, shared: Iterable[Any] = ()) -> int:
    """Return the size in bytes of a value and the objects that it references, up to `MAX_OBJECTS`.

    Code and the objects in `shared` are not counted.
    """
    seen = {id(item) for item in shared}
    stack, total = [value], 0
    while stack and len(seen) < MAX_OBJECTS:
        item = stack.pop()
        if id(item) in seen or isinstance(item, _NOT_DATA):
            continue
        seen.add(id(item))
        total += getsizeof(item)
        stack.extend(gc.get_referents(item))
    return total


class Observer:
    """The console's `observer` object, which only points the user to `flurm observer`."""

    def start(self) -> str:
        """Explain how to start the observer, a terminal UI."""
        return "Run `flurm observer` in another terminal, or `flurm tree --watch` for only the supervision tree."
