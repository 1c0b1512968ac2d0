"""Measure submission latency during a hot upgrade. Run: python -m bench.upgrade

Twenty long jobs are submitted, and then eight clients submit held jobs continuously. Submissions that overlap a `flurm
upgrade` or its rollback are compared with those from the preceding seconds of the same run.
"""

import statistics
import tempfile
import threading
import time
from pathlib import Path

from tests.support.faults.daemons import Daemons
from tests.support.faults.hot_upgrade_helpers import UPGRADE_EDITS, build_release

CLIENTS = 8
RUNNING_JOBS = 20
BASELINE_S = 8.0
SETTLE_S = 2.0

Interval = tuple[float, float]
"""A start and end time in seconds, such as from a submission to its acknowledgement."""


class SubmitterThreads:
    """Threads that submit held jobs until the context exits, and time each submission."""

    def __init__(self, cluster: Daemons) -> None:
        """Create the threads that will submit held jobs to `cluster`, without starting them."""
        self._cluster = cluster
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._submit_until_stopped) for _ in range(CLIENTS)]
        self.intervals: list[Interval] = []
        self.failures: list[str] = []

    def __enter__(self) -> SubmitterThreads:
        """Start submitting held jobs from all threads."""
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Stop submitting, and wait for the submissions in progress."""
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _submit_until_stopped(self) -> None:
        """Submit held jobs back to back, recording each call's start and end times and any error."""
        while not self._stop.is_set():
            start_s = time.monotonic()
            try:
                self._cluster.client.submit("true", priority=0)
            except Exception as error:
                self.failures.append(str(error))
            self.intervals.append((start_s, time.monotonic()))


def main() -> int:
    """Print job submission latency during a live upgrade and rollback of the controller.

    Return 1 if any submission failed, else 0.
    """
    with tempfile.TemporaryDirectory() as directory, Daemons(max_job_count=1_000_000) as cluster:
        cluster.wait_for_node()
        new_release = build_release(Path(directory) / "newer", cluster, "9.0", UPGRADE_EDITS)
        for _ in range(RUNNING_JOBS):
            cluster.client.submit("sleep 120", time_limit=5)
        with SubmitterThreads(cluster) as clients:
            baseline = _run_timed(BASELINE_S, lambda: None)
            upgrade = _run_timed(
                SETTLE_S, lambda: _evaluate_and_print(cluster, f"releases.upgrade({str(new_release)!r})")
            )
            rollback = _run_timed(SETTLE_S, lambda: _evaluate_and_print(cluster, "releases.rollback()"))
    print(f"{'':24}{'submissions':>12}{'median':>10}{'p99':>10}{'longest':>10}")
    for name, window in (("quiet", baseline), ("during the upgrade", upgrade), ("during the rollback", rollback)):
        latencies_s = [end - begin for begin, end in clients.intervals if end > window[0] and begin < window[1]]
        print(f"{name:24}{len(latencies_s):>12}" + "".join(f"{ms:>7.1f} ms" for ms in _latency_stats_ms(latencies_s)))
    print(f"failed submissions: {len(clients.failures)}")
    return 1 if clients.failures else 0


def _run_timed(settle_s: float, action: object) -> Interval:
    """Run `action`, sleep for `settle_s`, and return the start and end of that whole period."""
    start_s = time.monotonic()
    assert callable(action)
    action()
    time.sleep(settle_s)
    return start_s, time.monotonic()


def _evaluate_and_print(cluster: Daemons, expression: str) -> None:
    """Evaluate a console expression on the controller and print the result."""
    print(cluster.evaluate(expression), flush=True)


def _latency_stats_ms(latencies_s: list[float]) -> tuple[float, float, float]:
    """Return the median, p99 and maximum latency in milliseconds."""
    sorted_ms = sorted(latency_s * 1000 for latency_s in latencies_s)
    return statistics.median(sorted_ms), sorted_ms[int(0.99 * (len(sorted_ms) - 1))], sorted_ms[-1]


if __name__ == "__main__":
    raise SystemExit(main())
