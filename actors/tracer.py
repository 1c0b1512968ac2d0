"""The tracer actor, which keeps recent spans for `flurm trace` and the web UI's supervision tree page.

Calls: GetRecentSpans -> spans, newest first; "status" -> dict.
Casts: SpanBatch from connection handlers (requests), the scheduler engine (cycles) and the node agent (node RPCs).
Effects: passes spans to the trace exporter, if there is one. A ring buffer keeps the newest MAX_SPANS.
"""

from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import Any

import msgspec

from flurm.controller.tracing.spans import Span
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender

TRACER = "flurm_tracer"
MAX_SPANS = 10_000


class SpanBatch(msgspec.Struct, frozen=True):
    """A cast that delivers spans to the tracer, oldest first."""

    spans: Sequence[Span]
    dropped: int = 0
    """The number of older spans that were discarded because too many were queued."""


class GetRecentSpans(msgspec.Struct, frozen=True):
    """A call that returns up to `limit` of the newest trace spans, optionally filtered by name."""

    limit: int = 100
    name: str | None = None


class State(msgspec.Struct):
    """The tracer's ring buffer of recent spans, and the total number received."""

    spans: deque[Span]
    total: int = 0


class Tracer(GenServer[object]):
    """An actor that buffers recent trace spans and forwards them to the exporter."""

    vsn = 1
    dispatched = True
    coalesced = (SpanBatch,)

    def init(self, args: dict[str, Any]) -> Ok:
        """Start with an empty ring buffer of trace spans."""
        return Ok(State(deque(maxlen=MAX_SPANS)))

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Answer GetRecentSpans with the matching spans, newest first, or "status" with the span counts."""
        match request:
            case GetRecentSpans(limit, name):
                newest = (span for span in reversed(state.spans) if name is None or span.name == name)
                return Reply(tuple(islice(newest, min(max(limit, 0), MAX_SPANS))), state)
            case "status":
                return Reply(self.format_status(state), state)
        raise NotImplementedError(repr(request))

    def coalesce(self, waiting: SpanBatch, arrived: SpanBatch) -> SpanBatch:
        """Merge two batches, keeping only the newest MAX_SPANS spans."""
        spans = (*waiting.spans, *arrived.spans)
        surplus = max(len(spans) - MAX_SPANS, 0)
        return SpanBatch(spans[surplus:], waiting.dropped + arrived.dropped + surplus)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Buffer the spans of a SpanBatch, and pass them to the trace exporter if there is one."""
        if not isinstance(message, SpanBatch):
            raise NotImplementedError(repr(message))
        state.spans.extend(message.spans)
        state.total += len(message.spans) + message.dropped
        if (export := getattr(self.system.env, "export", None)) is not None:
            export.add(message.spans)
        return NoReply(state)

    def format_status(self, state: State) -> Any:
        """Return the numbers of spans that are buffered and that were received in total."""
        return {"spans": len(state.spans), "total": state.total}
