"""The backfill sweep, which evaluates every group of the queue in rank order and plans all reservations again.

A sweep runs in slices, each on the latest cluster state, and no event restarts it. It starts any job that the bounded
quick passes have missed, and keeps pending reasons and expected starts current.
"""

from collections.abc import Iterable

from flurm.core.records.scheduling import BackfillSettings
from flurm.sched.cache.queue_entries import JobGroup, QueueEntry
from flurm.sched.incremental.worklist import Worklist
from flurm.sched.results import SweepReport

SLICE_PAUSE_FACTOR, BUSY_SLICE_PAUSE_FACTOR = 2.0, 4.0
"""The pause after a slice, as a multiple of its duration: normally, and while jobs are starting."""
MAX_SLICE_PAUSE_S = 1.0
SWEEP_PAUSE_FACTOR = 49.0
"""The pause after a sweep, as a multiple of the time spent in its slices. It is at most bf_interval."""
DEFAULT_INTERVAL_S = 30


class Sweep:
    """The position of the running sweep, and the time of the next slice. Times are those of a monotonic clock."""

    def __init__(self) -> None:
        """Make the first sweep due at once."""
        self.worklist = Worklist()
        self.is_running = False
        self._is_requested, self._is_urgent = True, True
        self._number = self._evaluated = 0
        self._spent_s = self._next_slice_s = self._next_sweep_s = 0.0

    def request(self, *, is_urgent: bool = False) -> None:
        """Ask for a further sweep. An urgent one does not wait for the pause between sweeps."""
        self._is_requested = True
        self._is_urgent |= is_urgent

    @property
    def due_s(self) -> float | None:
        """The time of the next slice, or None if no sweep is running or requested."""
        if self.is_running or self._is_urgent:
            return self._next_slice_s
        return self._next_sweep_s if self._is_requested else None

    def start(self, groups: Iterable[JobGroup]) -> None:
        """Begin a sweep at the head of the queue."""
        self.is_running, self._is_requested, self._is_urgent = True, False, False
        self.worklist, self._number, self._evaluated, self._spent_s = Worklist(), self._number + 1, 0, 0.0
        for group in groups:
            self.worklist.put(group, group.members[0])

    def follow(self, groups: Iterable[JobGroup]) -> None:
        """Find the position again in groups whose members have changed or moved."""
        for group in filter(self.worklist.next_entries.__contains__, groups):
            self.worklist.put(group, next((e for e in group.members if e.sweep_number != self._number), None))

    def advance(self, group: JobGroup, entry: QueueEntry, continues: bool) -> None:
        """Move past an evaluated entry, and past the rest of its group unless the evaluation `continues` there."""
        entry.sweep_number = self._number
        self._evaluated += 1
        self.worklist.put(group, group.member_after(entry) if continues else None)

    def end_slice(
        self, start_s: float, end_s: float, settings: BackfillSettings, reserved: int, *, is_busy: bool = False
    ) -> SweepReport | None:
        """Set the time of the next slice. Return a report if the sweep is complete or has reached bf_max_time."""
        self._spent_s += end_s - start_s
        factor = BUSY_SLICE_PAUSE_FACTOR if is_busy else SLICE_PAUSE_FACTOR
        self._next_slice_s = end_s + min(factor * (end_s - start_s), MAX_SLICE_PAUSE_S)
        if self.worklist.next_entries and not 0 < settings.max_time_s <= self._spent_s:
            return None
        interval_s = settings.interval_s if settings.interval_s > 0 else DEFAULT_INTERVAL_S
        self.is_running, self.worklist = False, Worklist()
        self._next_sweep_s = end_s + min(SWEEP_PAUSE_FACTOR * self._spent_s, interval_s)
        return SweepReport(self._spent_s, self._evaluated, reserved)
