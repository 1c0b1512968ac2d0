"""Spans on their way to the collector. Whoever has one appends it and goes on; a helper thread sends them.

Spans of jobs and all others wait apart, each up to a bound beyond which the oldest go: a flood of squeue costs no job
its trace, and a collector that is away costs memory up to that bound and nothing else.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence

import structlog

from actors.surroundings import Surroundings
from actors.tracer import Span
from actors.tracing.lives import Lives, Traced, trace_of
from flurm.core.watching import Change
from flurm.os_errors import in_words
from flurm.threads import APPLICATION, helper

__all__ = ["Export", "Unwanted"]

WORK = "exporting trace spans"
MOST_OF_JOBS, MOST_OTHERS, AT_ONCE = 50_000, 5_000, 500
EVERY_S, AGAIN_S, LAST_S = 0.5, 5.0, 1.0
REST_S = 0.1
"""After each batch: however many wait, the controller's own work comes first."""
TIDY_EVERY = 100_000
"""Commands."""

log = structlog.get_logger(__name__)


class Unwanted(Exception):
    """The collector will never take these spans."""


class Export:
    """Outlives the tracer. `send` raises OSError where another try may do, or Unwanted."""

    def __init__(self, env: Surroundings, send: Callable[[Sequence[Traced]], None]) -> None:
        self._env, self._send = env, send
        self._lives, self._commands = Lives(env.config.cluster_name), 0
        self._of_jobs: deque[Traced] = deque(maxlen=MOST_OF_JOBS)
        self._others: deque[Traced] = deque(maxlen=MOST_OTHERS)
        self._guard, self._closed = threading.Lock(), threading.Event()
        self._is_away = False
        self.sent = self.dropped = 0
        self._thread = helper("sends trace spans to the OpenTelemetry collector", self._work, owner=APPLICATION)
        self._thread.start()

    def add(self, spans: Sequence[Span]) -> None:
        """Spans of the tracer; those that name a job join its trace."""
        cluster, name = self._env.published.known_cluster, self._env.config.cluster_name
        for span in spans:
            job_id = span.attributes.get("job")
            job = cluster.jobs.get(job_id) if cluster is not None and isinstance(job_id, int) else None
            self._keep(Traced(span, trace_of(name, job) if job is not None else None))

    def note(self, change: Change) -> None:
        """A command that was just committed. Every controller follows the jobs, the one in charge tells of them."""
        try:
            for traced in self._lives.spans(change, self._env.clock.time()):
                if self._env.published.in_charge:
                    self._keep(traced)
        except Exception as error:  # the state manager of every controller would die of it
            log.exception("cannot create trace spans for a state change")
            self._env.failures.tell(WORK, in_words(error))
        self._commands += 1
        if self._commands % TIDY_EVERY == 0:
            self._lives.forget_all_but(change.outcome.cluster)

    def close(self) -> None:
        """Send what waits, for a moment."""
        self._closed.set()
        self._thread.join(0 if self._is_away else LAST_S)

    def _keep(self, traced: Traced) -> None:
        waiting = self._others if traced.trace is None else self._of_jobs
        with self._guard:
            self.dropped += len(waiting) == waiting.maxlen
            waiting.append(traced)

    def _work(self) -> None:
        while True:
            is_last = self._closed.is_set()
            batch = self._take()
            while batch and not self._is_done_with(batch):
                if self._closed.wait(AGAIN_S):
                    return
            if len(batch) < AT_ONCE and is_last:
                return
            self._closed.wait(EVERY_S if len(batch) < AT_ONCE else REST_S)

    def _take(self) -> list[Traced]:
        batch: list[Traced] = []
        with self._guard:
            for waiting in (self._of_jobs, self._others):
                batch += [waiting.popleft() for _ in range(min(len(waiting), AT_ONCE - len(batch)))]
        return batch

    def _is_done_with(self, batch: Sequence[Traced]) -> bool:
        try:
            self._send(batch)
        except OSError as error:
            self._env.failures.tell(WORK, str(error))
            if not self._is_away:
                log.warning(
                    "cannot send trace spans to the OpenTelemetry collector; will retry",
                    reason=str(error),
                    again_s=AGAIN_S,
                )
            self._is_away = True
            return False
        except Exception as error:
            self._env.failures.tell(WORK, str(error))
            log.error("trace export failed; dropping spans", spans=len(batch), reason=str(error))
            with self._guard:
                self.dropped += len(batch)
        else:
            self.sent += len(batch)
        self._is_away = False
        return True
