"""The body of a RESPONSE_JOB_INFO that knows where each of its jobs stands, so that the next one is mostly a copy.

A job's bytes hold for as long as the very same `Job` object is listed: nothing has to be told that it is stale. They
are kept here alone, in the body that was sent, and take 12 bytes more for each job.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from io import BytesIO
from itertools import accumulate, count, groupby
from struct import Struct
from typing import NamedTuple

from flurm.core.records.jobs import Job

__all__ = ["Listing", "listing_of"]

_COUNT_AND_TIMES = Struct(">Iqq")
_AT_ONCE = 256
"""Forms that are made before they go into the body; the next ones take the same memory."""


class Listing(NamedTuple):
    """Jobs, the length of each in the body, and the times that stand before them."""

    jobs: list[Job]
    lengths: array[int]
    now_s: int
    backfill_s: int
    body: bytes

    def told_at(self, now_s: int, backfill_s: int) -> Listing:
        """The same with other times."""
        records = memoryview(self.body)[_COUNT_AND_TIMES.size :]
        body = _COUNT_AND_TIMES.pack(len(self.jobs), now_s, backfill_s) + records
        return Listing(self.jobs, self.lengths, now_s, backfill_s, body)


def listing_of(
    jobs: list[Job],
    now_s: int,
    backfill_s: int,
    pack: Callable[[list[Job]], list[bytes]],
    before: Listing | None = None,
) -> Listing:
    """That of these jobs, in this order; only those are packed that are not the same in the one `before`."""
    before = before or Listing([], array("I"), 0, 0, b"")
    starts, old = array("Q", accumulate(before.lengths, initial=_COUNT_AND_TIMES.size)), memoryview(before.body)
    body, lengths = BytesIO(), array("I")
    body.write(_COUNT_AND_TIMES.pack(len(jobs), now_s, backfill_s))
    for first, end, moved in _stretches(before.jobs, jobs):
        if moved is not None:
            body.write(old[starts[first + moved] : starts[end + moved]])
            lengths += before.lengths[first + moved : end + moved]
            continue
        for start in range(first, end, _AT_ONCE):
            forms = pack(jobs[start : min(start + _AT_ONCE, end)])
            body.write(b"".join(forms))
            lengths.extend(map(len, forms))
    return Listing(jobs, lengths, now_s, backfill_s, body.getvalue())


def _stretches(before: list[Job], jobs: list[Job]) -> Iterator[tuple[int, int, int | None]]:
    """From where to where jobs follow each other as before, and how much further behind they stood; None: new ones."""
    if not before:
        yield 0, len(jobs), None
        return
    places = map(dict(zip(map(id, before), count())).get, map(id, jobs))
    first = 0
    for moved, run in groupby([None if then is None else then - now for now, then in enumerate(places)]):
        end = first + len(list(run))
        yield first, end, moved
        first = end
