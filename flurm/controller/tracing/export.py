"""Queues spans without blocking, and sends them to the collector from a background thread.

Job spans and other spans have separate bounded queues that drop the oldest. A flood of squeue requests therefore cannot
displace job traces, and an unreachable collector costs only bounded memory.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence

import structlog

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.tracing.job_spans import JobStageTracker, TracedSpan, job_trace_id
from flurm.controller.tracing.spans import Span
from flurm.core.change_set import ChangeSet
from flurm.util.os_errors import describe_error
from flurm.util.supervised_threads import ServiceThread

__all__ = ["SpanExporter", "SpansRejectedError"]

ACTIVITY = "exporting trace spans"
MAX_JOB_SPANS, MAX_OTHER_SPANS, BATCH_SIZE = 50_000, 5_000, 500
INTERVAL_S, RETRY_DELAY_S, CLOSE_TIMEOUT_S = 0.5, 5.0, 1.0
BATCH_PAUSE_S = 0.1
"""A pause after each full batch, so that a backlog does not slow the controller down."""
COMMANDS_PER_PRUNE = 100_000

log = structlog.get_logger(__name__)


class SpansRejectedError(Exception):
    """The OpenTelemetry collector will never accept these spans, so a retry is pointless."""


class SpanExporter:
    """A background exporter of trace spans to an OpenTelemetry collector. It outlives the tracer actor.

    `send` raises OSError for a transient failure, and SpansRejectedError for a permanent one.
    """

    def __init__(self, env: BaseEnvironment, send: Callable[[Sequence[TracedSpan]], None]) -> None:
        """Create the span queues and start the thread that passes batches of trace spans to `send`.

        `send` raises OSError for a transient failure, and SpansRejectedError for a permanent one.
        """
        self._env, self._send = env, send
        self._job_tracker, self._command_count = JobStageTracker(env.config.cluster_name), 0
        self._job_spans: deque[TracedSpan] = deque(maxlen=MAX_JOB_SPANS)
        self._other_spans: deque[TracedSpan] = deque(maxlen=MAX_OTHER_SPANS)
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._is_collector_down = False
        self.sent = self.dropped = 0
        self._thread = ServiceThread("sends trace spans to the OpenTelemetry collector", self._run)
        self._thread.start()

    def add(self, spans: Sequence[Span]) -> None:
        """Queue the tracer's spans, attaching those that name a job to that job's trace."""
        cluster, name = self._env.published.known_cluster, self._env.config.cluster_name
        for span in spans:
            job_id = span.attributes.get("job")
            job = cluster.jobs.get(job_id) if cluster is not None and isinstance(job_id, int) else None
            self._enqueue(TracedSpan(span, job_trace_id(name, job) if job is not None else None))

    def on_change(self, change: ChangeSet) -> None:
        """Turn the job state changes of a committed command into trace spans, such as "pending".

        Every controller tracks them, but only the active leader exports the spans.
        """
        try:
            for traced in self._job_tracker.spans(change, self._env.clock.time()):
                if self._env.published.is_active_leader:
                    self._enqueue(traced)
        except Exception as error:  # This would otherwise crash the state manager on every controller.
            log.exception("cannot create trace spans for a state change")
            self._env.failures.report(ACTIVITY, describe_error(error))
        self._command_count += 1
        if self._command_count % COMMANDS_PER_PRUNE == 0:
            self._job_tracker.prune(change.outcome.cluster)

    def close(self) -> None:
        """Stop the exporter, waiting briefly for queued spans to be sent."""
        self._closed.set()
        self._thread.join(0 if self._is_collector_down else CLOSE_TIMEOUT_S)

    def _enqueue(self, traced: TracedSpan) -> None:
        """Queue a span for export, dropping the oldest if the queue is full. Job spans have their own queue."""
        queue = self._other_spans if traced.trace_id is None else self._job_spans
        with self._lock:
            self.dropped += len(queue) == queue.maxlen
            queue.append(traced)

    def _run(self) -> None:
        """Send queued spans to the collector in batches, retrying transient failures, until closed."""
        while True:
            is_closing = self._closed.is_set()
            batch = self._take_batch()
            while batch and not self._try_send(batch):
                if self._closed.wait(RETRY_DELAY_S):
                    return
            if len(batch) < BATCH_SIZE and is_closing:
                return
            self._closed.wait(INTERVAL_S if len(batch) < BATCH_SIZE else BATCH_PAUSE_S)

    def _take_batch(self) -> list[TracedSpan]:
        """Dequeue up to BATCH_SIZE spans for export, taking those of job traces first."""
        batch: list[TracedSpan] = []
        with self._lock:
            for queue in (self._job_spans, self._other_spans):
                batch += [queue.popleft() for _ in range(min(len(queue), BATCH_SIZE - len(batch)))]
        return batch

    def _try_send(self, batch: Sequence[TracedSpan]) -> bool:
        """Send a batch. Return False if it should be retried, and True if it was sent or dropped."""
        try:
            self._send(batch)
        except OSError as error:
            self._env.failures.report(ACTIVITY, str(error))
            if not self._is_collector_down:
                log.warning(
                    "cannot send trace spans to the OpenTelemetry collector; will retry",
                    reason=str(error),
                    again_s=RETRY_DELAY_S,
                )
            self._is_collector_down = True
            return False
        except Exception as error:
            self._env.failures.report(ACTIVITY, str(error))
            log.error("trace export failed; dropping spans", spans=len(batch), reason=str(error))
            with self._lock:
                self.dropped += len(batch)
        else:
            self.sent += len(batch)
        self._is_collector_down = False
        return True
