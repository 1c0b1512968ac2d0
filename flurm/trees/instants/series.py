"""Two ways to tell that a save of several large files has more to come. Pure code."""

import math
from dataclasses import dataclass, field
from pathlib import PurePosixPath

from flurm.trees.instants.events import Event, Kind
from flurm.trees.instants.open_files import Timing

MIN_SAVE_BYTES_PER_S = 10 << 20
MAX_ROUND_FILES = 1000


@dataclass
class Series:
    """Large files that have followed each other at the speed of a disk, and may be the parts of one save."""

    since_s: float = -math.inf
    closed_s: float = -math.inf
    size: int = 0
    paths: set[str] = field(default_factory=set)
    """Its files and their directories."""
    latest: str = ""
    """Its last file, or "" if that is on its way to another name."""
    has_several_saves: bool = False
    """Whether one of its files has been replaced or deleted, which a single save does not do."""

    def add(self, path: str, size: int, closed_s: float) -> None:
        """Note a file that has been closed."""
        self.closed_s, self.size = closed_s, self.size + size
        self._name_latest(path)

    def follow(self, event: Event) -> None:
        """Take in what happens to its files after they were closed."""
        if event == (Kind.REMOVED, self.latest):
            self.paths.discard(self.latest)
            self.latest = ""
        elif event.kind is Kind.REMOVED:
            self.has_several_saves |= event.path in self.paths
        elif event.kind is Kind.CHANGED and not self.latest:
            self._name_latest(event.path)

    def continues(self, now_s: float, timing: Timing, *, is_saving: bool) -> bool:
        """Return whether it may still be one save that is under way."""
        duration_s, is_recent = now_s - self.since_s, is_saving or now_s - self.closed_s < timing.quiet_s
        is_fast = duration_s < timing.long_save_s and self.size >= MIN_SAVE_BYTES_PER_S * duration_s
        return is_recent and is_fast and not self.has_several_saves

    def _name_latest(self, path: str) -> None:
        self.has_several_saves |= path in self.paths
        self.latest = path
        if not self.has_several_saves:
            self.paths |= {path, *map(str, PurePosixPath(path).parents)}


class Rounds:
    """The order in which a program overwrites the same large files in each save, however slowly.

    A round ends when a file comes again. If this round is the beginning of the last one, its next file is due.
    """

    def __init__(self, timing: Timing) -> None:
        """Know of no file."""
        self._timing = timing
        self.current: dict[str, float] = {}
        """When each file of this round was closed, in order."""
        self._last: list[tuple[str, float]] = []
        self.next_file_due_s = -math.inf
        """Until when the next file of an unfinished round is expected."""

    def add(self, path: str, closed_s: float) -> None:
        """Note a large file that has been closed."""
        rest_s = closed_s - next(reversed(self.current.values()), -math.inf)
        if path in self.current or rest_s > self._timing.long_save_s or len(self.current) == MAX_ROUND_FILES:
            self._last, self.current = list(self.current.items()), {}
        self.current[path] = closed_s
        self.next_file_due_s = closed_s + self._expect_gap_s()

    @property
    def is_complete(self) -> bool:
        """Whether this round has had the same files as the last one."""
        return [*self.current] == [path for path, _ in self._last]

    def _expect_gap_s(self) -> float:
        count = len(self.current)
        if count >= len(self._last) or [*self.current] != [path for path, _ in self._last[:count]]:
            return -math.inf
        gap_s = self._last[count][1] - self._last[count - 1][1]
        between_saves_s = next(iter(self.current.values())) - self._last[-1][1]
        # A gap that is as long as that between the rounds is the real end of a save.
        return 2 * gap_s + self._timing.gap_s if 2 * gap_s < between_saves_s else -math.inf
