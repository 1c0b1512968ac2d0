"""A RESPONSE_JOB_INFO body with an index of its jobs, so that the next body can be mostly copied.

A job's bytes stay valid while the identical `Job` object is listed, so no invalidation is needed. They are stored only
in the body itself. The index takes 12 bytes per job.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from io import BytesIO
from itertools import accumulate, count, groupby
from struct import Struct
from typing import NamedTuple

from flurm.core.records.jobs import Job

__all__ = ["JobListing", "build_listing"]

_COUNT_AND_TIMES = Struct(">Iqq")
_BATCH_SIZE = 256
"""The number of jobs to encode before appending them to the body, so that batches reuse memory."""


class JobListing(NamedTuple):
    """An encoded RESPONSE_JOB_INFO body with its jobs, their encoded lengths and its header times."""

    jobs: list[Job]
    lengths: array[int]
    now_s: int
    backfill_s: int
    body: bytes

    def with_times(self, now_s: int, backfill_s: int) -> JobListing:
        """Return a copy of the encoded job list with new update and last-backfill times in its header."""
        records = memoryview(self.body)[_COUNT_AND_TIMES.size :]
        body = _COUNT_AND_TIMES.pack(len(self.jobs), now_s, backfill_s) + records
        return JobListing(self.jobs, self.lengths, now_s, backfill_s, body)


def build_listing(
    jobs: list[Job],
    now_s: int,
    backfill_s: int,
    pack: Callable[[list[Job]], list[bytes]],
    previous: JobListing | None = None,
) -> JobListing:
    """Encode a RESPONSE_JOB_INFO body, reusing the bytes of jobs that are unchanged in `previous`.

    The jobs keep their order, and `pack` encodes the new or changed ones. `backfill_s` is the time of the last backfill
    cycle.
    """
    previous = previous or JobListing([], array("I"), 0, 0, b"")
    starts, old = array("Q", accumulate(previous.lengths, initial=_COUNT_AND_TIMES.size)), memoryview(previous.body)
    body, lengths = BytesIO(), array("I")
    body.write(_COUNT_AND_TIMES.pack(len(jobs), now_s, backfill_s))
    for first, end, shift in _matching_runs(previous.jobs, jobs):
        if shift is not None:
            body.write(old[starts[first + shift] : starts[end + shift]])
            lengths += previous.lengths[first + shift : end + shift]
            continue
        for start in range(first, end, _BATCH_SIZE):
            records = pack(jobs[start : min(start + _BATCH_SIZE, end)])
            body.write(b"".join(records))
            lengths.extend(map(len, records))
    return JobListing(jobs, lengths, now_s, backfill_s, body.getvalue())


def _matching_runs(previous: list[Job], jobs: list[Job]) -> Iterator[tuple[int, int, int | None]]:
    """Yield (start, end, shift) for each run of `jobs` that is also consecutive in `previous`.

    `shift` is the old index minus the new index, or None for a run of new or changed jobs.
    """
    if not previous:
        yield 0, len(jobs), None
        return
    old_indices = map(dict(zip(map(id, previous), count())).get, map(id, jobs))
    first = 0
    for shift, run in groupby([None if old is None else old - new for new, old in enumerate(old_indices)]):
        end = first + len(list(run))
        yield first, end, shift
        first = end
