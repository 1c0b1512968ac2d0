"""A RESPONSE_JOB_INFO body divided by job page, so that the next body reuses the pages that have not changed.

A listing only refers to the records in `job_records`, so it takes 8 bytes per job.
"""

from collections.abc import Callable
from typing import NamedTuple

from flurm.bridge.info.job_pages import JobPage
from flurm.core.records.jobs import Job
from flurm.util.throttle import LargeDict, backing_off
from protocol.chunked_body import Body, Chunk, make_body
from protocol.job_listing import HEADER

encode_header = HEADER.pack


class JobListing(NamedTuple):
    """The encoded records of a job listing, in order."""

    pages: dict[int, tuple[Chunk, int]]
    """The records and their total size in bytes, by `JobPage.serial`."""
    job_count: int

    def body(self, now_s: int, backfill_s: int) -> Body:
        """Return the RESPONSE_JOB_INFO body with these update and last-backfill times."""
        header, pages = encode_header(self.job_count, now_s, backfill_s), self.pages.values()
        return make_body(header, [records for records, _ in pages], [size for _, size in pages])


def build_listing(
    pages: list[JobPage], encode: Callable[[list[Job]], Chunk], previous: JobListing | None = None
) -> JobListing:
    """List the jobs of `pages`. `encode` selects and encodes the jobs of each page that `previous` lacks."""
    known, encoded, job_count = previous.pages if previous else {}, LargeDict[int, tuple[Chunk, int]](), 0
    for page in backing_off(pages):
        if (entry := known.get(page.serial)) is None:
            records = encode(page.by_position)
            entry = records, sum(map(len, records))
        encoded[page.serial] = entry
        job_count += len(entry[0])
    return JobListing(encoded, job_count)
