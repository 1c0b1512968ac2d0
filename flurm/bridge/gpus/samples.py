"""The leader's table of the latest GPU samples, with the time for which each GPU has been idle.

A GPU is idle only through an unbroken series of samples at 0%. A report that is lost or late, or that lacks the
utilization, breaks the series.
"""

from collections.abc import Iterable
from typing import NamedTuple

from flurm.config.records import Config
from flurm.config.values import time_span_s
from protocol.gpu_samples import MAX_GPUS, GpuReport, GpuSample

MIN_SAMPLES_PER_TIMEOUT = 10
OVERDRAFT_MEMORY_S = 30
"""How long an overdraft explains the failure of a neighbor, which needs some time to exit."""


class TrackedGpu(NamedTuple):
    """A GPU's latest sample, and the start and length of the idle series that ends with it, if there is one."""

    sample: GpuSample
    idle_since_s: int = 0
    idle_samples: int = 0


class NodeSamples(NamedTuple):
    """A node's latest report. `reports` counts all that the table has recorded for the node."""

    received_s: int
    expires_s: int
    sequence: int
    reports: int
    gpus: dict[int, TrackedGpu]


class Overdraft(NamedTuple):
    """A run that exceeded its part of a GPU at `seen_s`, and the (job ID, run) of the others on that GPU."""

    job_id: int
    run: int
    evidence: str
    neighbors: frozenset[tuple[int, int]]
    seen_s: int


def sample_interval_s(config: Config) -> int:
    """Return the interval between a node's reports."""
    timeout_s = time_span_s(config.idle_gpu_timeout)
    if not timeout_s:
        return config.gpu_sample_interval
    return max(1, min(config.gpu_sample_interval, timeout_s // MIN_SAMPLES_PER_TIMEOUT))


def max_age_s(interval_s: int) -> int:
    """Return the age at which a sample no longer describes its GPU. A driver may need seconds to answer."""
    return 3 * interval_s + 5


class GpuSampleTable:
    """The latest report of each node. Any thread may use it, because an entry is replaced as a whole."""

    def __init__(self) -> None:
        """Start without samples."""
        self._nodes: dict[str, NodeSamples] = {}
        self._changed: set[str] = set()
        self._overdrafts: dict[str, tuple[Overdraft, ...]] = {}

    def record(self, report: GpuReport, now_s: int, interval_s: int) -> NodeSamples:
        """Store a report, and return the node's entry. A repeat of the latest one is ignored."""
        latest = self.current(report.node, now_s)
        if latest is not None and report.sequence == latest.sequence:
            return latest
        before = latest.gpus if latest is not None and report.sequence == latest.sequence + 1 else {}
        gpus = {sample.index: _track(sample, before.get(sample.index), now_s) for sample in report.samples}
        reports = previous.reports + 1 if (previous := self._nodes.get(report.node)) else 1
        entry = NodeSamples(now_s, now_s + max_age_s(interval_s), report.sequence, reports, gpus)
        self._nodes[report.node] = entry
        self._changed.add(report.node)
        return entry

    def current(self, node: str, now_s: int) -> NodeSamples | None:
        """Return a node's latest report, or None if it is too old or the clock has been set back."""
        latest = self._nodes.get(node)
        return latest if latest is not None and latest.received_s - 1 <= now_s <= latest.expires_s else None

    def record_overdrafts(self, node: str, found: Iterable[Overdraft], now_s: int) -> None:
        """Add the overdrafts that a node's latest report shows."""
        if overdrafts := (*self.recent_overdrafts(node, now_s), *found):
            self._overdrafts[node] = overdrafts[-MAX_GPUS:]
            self._changed.add(node)
        else:
            self._overdrafts.pop(node, None)

    def recent_overdrafts(self, node: str, now_s: int) -> list[Overdraft]:
        """Return a node's overdrafts of the last `OVERDRAFT_MEMORY_S`, oldest first."""
        return [each for each in self._overdrafts.get(node, ()) if abs(now_s - each.seen_s) <= OVERDRAFT_MEMORY_S]

    def take_changed(self) -> list[str]:
        """Return the nodes that have reported since the last call. Only one thread may call this."""
        return [self._changed.pop() for _ in range(len(self._changed))]

    def drop_expired(self, now_s: int) -> None:
        """Forget the nodes that have stopped reporting."""
        for name in list(self._nodes):
            if self.current(name, now_s) is None:
                self._nodes.pop(name, None)
                self._overdrafts.pop(name, None)


def _track(sample: GpuSample, before: TrackedGpu | None, now_s: int) -> TrackedGpu:
    if sample.peak_percent != 0:
        return TrackedGpu(sample)
    if before is None or not before.idle_samples:
        return TrackedGpu(sample, now_s, 1)
    return TrackedGpu(sample, before.idle_since_s, before.idle_samples + 1)
