"""The order of the queue in stretches of some hundred jobs, so that a pass need not even glance at most of them.

Far back in a long queue nothing is tried: each job is told what its like were (`roster`). A stretch in which that was
so for all notes what each payer was told in each line. While its jobs are the same, in the same order, and those
answers are too, a later pass takes over all that was found.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, compress, count
from operator import attrgetter

from flurm.core.commands import Outlook
from flurm.core.records.cluster import Cluster
from flurm.sched.roster import Entry, Payer, Roster
from flurm.sched.verdict import Verdict

LENGTH = 256
"""Give or take a half. So many jobs stay in the processor's cache until they are looked at."""
_LIKE = attrgetter("payer", "line")


@dataclass(slots=True, eq=False)
class Stretch:
    """Jobs that stand behind one another, with what the last pass that came by has found. That is never added to."""

    ids: tuple[int, ...]
    entries: list[Entry]
    """Of those that are ready."""
    last_pass: int
    verdicts: dict[int, Verdict] = field(default_factory=dict)
    outlooks: dict[int, Outlook] = field(default_factory=dict)
    was_glanced_at: bool = False
    """Whether none of them had to be tried."""
    answers: dict[Entry, Verdict] | None = None
    """See `Stretches.answers_in`."""


class Stretches:
    """Those of the passes so far. Whoever changes a job has it forgotten."""

    def __init__(self, roster: Roster) -> None:
        self._roster, self._pass = roster, 0
        self._of: dict[int, Stretch] = {}
        self._whole: dict[int, Stretch] = {}
        """Those that may serve again, by their first job."""
        self._likes: dict[tuple[Payer, bytes], Entry] = {}

    def begin_a_pass(self) -> None:
        """It has met no job yet."""
        self._pass += 1

    def has_met(self, job_id: int) -> bool:
        """Whether the job was in the order of this pass."""
        return job_id in self._of and self._of[job_id].last_pass == self._pass

    def of(self, order: tuple[int, ...], cluster: Cluster, now_s: int) -> Iterator[Stretch]:
        """All of the order, but for jobs that this pass has met before."""
        start = 0
        while start < len(order):
            known = self._whole.get(order[start])
            if known and known.last_pass != self._pass and known.ids == order[start : start + len(known.ids)]:
                known.last_pass, start = self._pass, start + len(known.ids)
                yield known
            else:
                ids = order[start : self._end(order, start)]
                start += len(ids)
                yield self._new(ids, cluster, now_s)

    def answers_in(self, stretch: Stretch) -> dict[Entry, Verdict]:
        """Of one that `was_glanced_at`: what each payer was told in each line, by an entry that stands for all such."""
        if stretch.answers is None:
            likes = map(self._likes.setdefault, map(_LIKE, stretch.entries), stretch.entries)
            stretch.answers = dict(zip(likes, stretch.verdicts.values(), strict=True))
        return stretch.answers

    def forget(self, job_id: int, *, is_gone: bool) -> None:
        """A job has changed; where it `is_gone` it no longer waits."""
        if (stretch := self._of.pop(job_id, None) if is_gone else self._of.get(job_id)) is not None:
            self._break(stretch)

    def _end(self, order: tuple[int, ...], start: int) -> int:
        """Where a known one begins, if any is near: else each would be broken by the one before it."""
        least = start + (LENGTH + 1) // 2
        begins = map(self._whole.__contains__, order[least : least + LENGTH] if self._whole else ())
        return next(compress(count(least), begins), start + LENGTH)

    def _new(self, ids: tuple[int, ...], cluster: Cluster, now_s: int) -> Stretch:
        stretch = Stretch((), [], self._pass)
        own = dict.fromkeys(ids, stretch)
        for other in filter(None, {*map(self._of.get, ids)}):
            self._break(other)
            for job_id in other.ids if other.last_pass == self._pass else ():
                own.pop(job_id, None)
        stretch.ids = tuple(own)
        stretch.entries = self._roster.of(stretch.ids, cluster, now_s)
        self._of |= own
        if len(stretch.entries) == len(own) >= LENGTH / 2:  # the clock alone makes a job ready
            self._whole[stretch.ids[0]] = stretch
        return stretch

    def _break(self, stretch: Stretch) -> None:
        if self._whole.get(stretch.ids[0]) is stretch:
            del self._whole[stretch.ids[0]]


class Verdicts(Mapping[int, Verdict]):
    """Those of several stretches, by job id and in their order."""

    def __init__(self, pieces: Sequence[dict[int, Verdict]]) -> None:
        self._pieces = tuple(pieces)

    def __getitem__(self, job_id: int) -> Verdict:
        for piece in self._pieces:
            if job_id in piece:
                return piece[job_id]
        raise KeyError(job_id)

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable(self._pieces)

    def __len__(self) -> int:
        return sum(map(len, self._pieces))

    def __repr__(self) -> str:
        return repr(dict(chain.from_iterable(piece.items() for piece in self._pieces)))
