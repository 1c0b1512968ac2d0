"""Live tracing of an actor's messages, for `flurm trace`.

Events pass through a bounded queue. If the client reads too slowly, events are dropped and counted, so the actor never
blocks. Tracing stops when the client disconnects or the event limit is reached.
"""

import queue
import time
from collections.abc import Iterator
from typing import Any

from flurm.console.processes import describe_event, find_process
from flurm.otp import OtpError, debug

MAX_QUEUED_EVENTS = 1000
POLL_S = 0.25


def trace_process(system: Any, name: str, max_events: int) -> Iterator[str]:
    """Start tracing an actor and return an iterator of lines. Raises LookupError for an unknown actor.

    A line holds the time since the start, the time since the previous event, and the event. Empty lines are yielded
    while the actor is idle, so that the writer can detect a disconnected client.
    """
    process = find_process(system, name)
    events: queue.Queue[tuple[float, str]] = queue.Queue(MAX_QUEUED_EVENTS)
    key = object()
    debug.install(system, process.pid, _TraceHook(events), 0, key)
    return _trace_lines(system, process, events, key, max_events)


class _TraceHook:
    """A debug hook that queues events. It runs in the traced actor and must not block."""

    def __init__(self, events: queue.Queue[tuple[float, str]]) -> None:
        """Keep the queue that receives (monotonic time, text) for each event of a traced actor."""
        self._events = events

    def __call__(self, lost: int, event: Any, _process: str) -> int:
        """Queue a traced actor's event, or drop it if the queue is full.

        `lost` counts the events dropped since the last one that was queued. Return the new count.
        """
        text = describe_event(event)
        try:
            self._events.put_nowait(
                (time.monotonic(), f"{text}  ({lost} earlier messages omitted from the trace)" if lost else text)
            )
        except queue.Full:
            return lost + 1
        return 0


def _trace_lines(
    system: Any, process: Any, events: queue.Queue[tuple[float, str]], key: object, max_events: int
) -> Iterator[str]:
    """Yield a traced actor's queued events as lines, until `max_events` or the actor's exit.

    Empty lines are yielded while it is idle. Finally, remove the debug hook that was installed under `key`.
    """
    started_s = previous_s = time.monotonic()
    try:
        for _ in range(max_events):
            while True:
                try:
                    at_s, text = events.get(timeout=POLL_S)
                    break
                except queue.Empty:
                    if process.exited:
                        yield f"{process.name or process.pid} has exited: {process.reason}"
                        return
                    yield ""
            yield f"{at_s - started_s:10.6f} {(at_s - previous_s) * 1000:+10.3f} ms  {text}"
            previous_s = at_s
    finally:
        try:
            debug.remove(system, process.pid, key)
        except OtpError:
            pass  # The actor has exited, which removed the hook.
