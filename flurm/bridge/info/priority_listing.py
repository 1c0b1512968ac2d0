"""A cache of the encoded priority factors of all jobs, for `sprio`.

The factors depend only on the job and on the last periodic calculation, so they are kept until either changes.
"""

from collections.abc import Callable
from itertools import chain
from math import inf
from operator import attrgetter
from typing import NamedTuple

from flurm.bridge.info.job_pages import JobPage
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.util.throttle import LargeDict, backing_off
from protocol.chunked_body import Body, Chunk, make_body

_INPUTS = attrgetter(
    *("machine_version", "settings", "scheduling", "partitions", "registry"),
    *(f"priority_state.{name}" for name in ("calculated_s", "fair_shares", "highest", "totals")),
)


class _EncodedPage(NamedTuple):
    """The encoded factors of one page of jobs."""

    page: JobPage
    by_job: tuple[Chunk, ...]
    records: Chunk
    size: int
    from_s: int
    until_s: float
    """The period in which the same jobs are past their begin times."""


class PriorityListing:
    """The last unfiltered RESPONSE_PRIORITY_FACTORS of one protocol version. Callers serialize access."""

    def __init__(self) -> None:
        """Start with no cached factors."""
        self._inputs: object = None
        self._pages: dict[int, _EncodedPage] = {}
        self.idle_sweeps = 0

    def is_valid_for(self, cluster: Cluster) -> bool:
        """Return whether unchanged jobs still have the cached factors."""
        return _INPUTS(cluster) == self._inputs

    def build(self, cluster: Cluster, pages: list[JobPage], now_s: int, encode: Callable[[Job], Chunk]) -> Body:
        """Return the body for all `pages`. `encode` returns a job's records, or none if it is not listed at `now_s`."""
        if not self.is_valid_for(cluster):
            self._pages = {}
        self._inputs, self.idle_sweeps = _INPUTS(cluster), 0
        self._pages = LargeDict(
            (page.number, _update(self._pages.get(page.number), page, now_s, encode)) for page in backing_off(pages)
        )
        encoded = self._pages.values()
        return factors_body([page.records for page in encoded], [page.size for page in encoded])


def factors_body(chunks: list[Chunk], sizes: list[int]) -> Body:
    """Return a RESPONSE_PRIORITY_FACTORS body, given groups of encoded records and their sizes."""
    return make_body(sum(map(len, chunks)).to_bytes(4), chunks, sizes)


def _update(old: _EncodedPage | None, page: JobPage, now_s: int, encode: Callable[[Job], Chunk]) -> _EncodedPage:
    """Encode a page, reusing the records of the jobs that `old` also has."""
    known: dict[int, Chunk] = {}
    if old is not None and old.from_s <= now_s < old.until_s:
        if old.page is page:
            return old
        known = dict(zip(map(id, old.page.by_id), old.by_job, strict=True))
    by_job = [encode(job) if (cached := known.get(id(job))) is None else cached for job in page.by_id]
    records, begin_times = tuple(chain.from_iterable(by_job)), {job.spec.begin_s for job in page.by_id}
    from_s = max((begin_s for begin_s in begin_times if begin_s <= now_s), default=0)
    until_s = min((begin_s for begin_s in begin_times if begin_s > now_s), default=inf)
    return _EncodedPage(page, tuple(by_job), records, sum(map(len, records)), from_s, until_s)
