"""Queues spans without blocking, and sends them to the collector from a background thread.

Job spans and other spans have separate bounded queues that drop the oldest. A flood of squeue requests therefore cannot
displace job traces, and an unreachable collector costs only bounded memory.
"""

from collections.abc import Callable, Sequence

import structlog

from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.delivery_queue import DeliveryQueue, close_queues
from flurm.controller.tracing.job_spans import JobStageTracker, TracedSpan, job_trace_id
from flurm.controller.tracing.spans import Span
from flurm.core.change_set import ChangeSet
from flurm.util.os_errors import describe_error

ACTIVITY = "exporting trace spans"
MAX_JOB_SPANS, MAX_OTHER_SPANS, BATCH_SIZE = 50_000, 5_000, 500
PAUSE_S = 0.1
"""The pause after each batch, so that a backlog does not slow the controller down."""
COMMANDS_PER_PRUNE = 100_000

log = structlog.get_logger(__name__)


class SpanExporter:
    """A background exporter of trace spans to an OpenTelemetry collector. It outlives the tracer actor."""

    def __init__(self, env: BaseEnvironment, send: Callable[[Sequence[TracedSpan]], None]) -> None:
        """Start to pass batches of spans to `send`, which raises OSError if a retry may succeed."""
        self._env = env
        self._job_tracker, self._command_count = JobStageTracker(env.config.cluster_name), 0
        self._job_spans, self._other_spans = (
            DeliveryQueue(ACTIVITY, env.failures, send, limit, batch_size=BATCH_SIZE, pause_s=PAUSE_S)
            for limit in (MAX_JOB_SPANS, MAX_OTHER_SPANS)
        )

    @property
    def sent(self) -> int:
        """The number of spans that the collector has accepted."""
        return self._job_spans.delivered + self._other_spans.delivered

    @property
    def dropped(self) -> int:
        """The number of spans that the collector has refused or that did not fit in a queue."""
        return self._job_spans.dropped + self._other_spans.dropped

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
        close_queues([self._job_spans, self._other_spans])

    def _enqueue(self, traced: TracedSpan) -> None:
        (self._other_spans if traced.trace_id is None else self._job_spans).put(traced)
