"""Finds and expires the purged jobs that `flurm.accounting.events.retained_jobs` has stored."""

from collections.abc import Iterator
from typing import Any

import msgspec
import sqlalchemy as sa

from flurm.accounting.events.retained_jobs import KEY_PREFIX, retry_digests, row_key
from flurm.accounting.history import schema as t
from flurm.accounting.history.database import Database
from flurm.accounting.history.pages import PAGE_ROWS
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.core.records import encoding
from flurm.core.records.jobs import Job

MAX_BYTES_PER_USER = 256 << 20
"""Beyond this, a user's oldest rows expire early."""
MAX_RECORDS, MAX_RECORD_BYTES = 10_000, 32 << 20
"""The limits on the tasks of an array that one query returns."""
FETCH_BATCH_SIZE = 100
IS_RETAINED = t.texts.c.digest.startswith(KEY_PREFIX)
_JOB_DECODER: msgspec.msgpack.Decoder[Job] = encoding.make_decoder(Job)


class RetainedJobs(msgspec.Struct):
    """The encoded records of a job, and its script and environment by digest. They may belong to any user."""

    records: list[bytes] = []
    texts: dict[str, bytes] = {}

    def jobs(self) -> list[Job]:
        """Decode the records."""
        return [_JOB_DECODER.decode(record) for record in self.records]


def find_retained_jobs(
    argument: tuple[str, int, bool], txn: RegistryTransaction, connection: sa.Connection
) -> RetainedJobs:
    """Return the records of a job, array or heterogeneous job, or only one record with its script and environment.

    `argument` is (cluster name, job ID, whether the texts are wanted). The caller checks permissions.
    """
    (cluster, job_id, wants_texts), job = argument, t.jobs.c
    latest = sa.select(job.uid).where(job.jobid == job_id, job.cluster == cluster).order_by(job.submit.desc())
    if (uid := connection.scalar(latest.limit(1))) is None:
        return RetainedJobs()
    ids = [job_id]
    for column in () if wants_texts else (job.array_job_id, job.het_job_id):
        others = sa.select(job.jobid).where(column == job_id, job.jobid != job_id, job.cluster == cluster).distinct()
        ids += connection.scalars(others.order_by(job.jobid).limit(MAX_RECORDS - 1))
    found, size = RetainedJobs(), 0
    for first in range(0, len(ids), FETCH_BATCH_SIZE):
        if size < MAX_RECORD_BYTES:
            records = _fetch(connection, cluster, uid, ids[first : first + FETCH_BATCH_SIZE]).values()
            found.records += records
            size += sum(map(len, records))
    if wants_texts and found.records:
        found.texts = _fetch(connection, cluster, uid, retry_digests(found.jobs()[0]))
    return found


def _fetch(connection: sa.Connection, cluster: str, uid: int, names: list[Any]) -> dict[Any, bytes]:
    """Return the content of those of a user's rows that exist, by job ID or digest."""
    keys, text = {row_key(uid, name): name for name in names}, t.texts.c
    query = sa.select(text.digest, text.content).where(text.digest.in_(keys), text.cluster == cluster)
    contents = {key: bytes(content) for key, content in connection.execute(query)}
    return {name: contents[key] for key, name in keys.items() if key in contents}


def expire(database: Database, cluster: str, until_s: int) -> Iterator[bool]:
    """Delete the rows stored up to `until_s`, and each user's oldest ones beyond the limit.

    Yields True after each batch, so that the caller can write new records in between.
    """
    text = t.texts.c
    rows, size = IS_RETAINED & (text.cluster == cluster), sa.func.sum(sa.func.length(text.content))
    yield from _delete(database, cluster, rows & (text.time <= until_s))
    # With bound numbers, PostgreSQL would not see that the selected and the grouped expression are the same.
    user = sa.func.substr(text.digest, sa.literal_column("1"), sa.literal_column(str(len(row_key(0, "")))))
    with database.reading() as connection:
        prefixes = connection.scalars(
            sa.select(user).where(rows).group_by(user).having(size > MAX_BYTES_PER_USER)
        ).all()
    for prefix in prefixes:
        own, total = rows & text.digest.startswith(prefix), 0
        with database.reading() as connection:
            by_time = sa.select(text.time, size).where(own).group_by(text.time).order_by(text.time.desc())
            sizes = connection.execute(by_time).all()
        for time_s, stored_bytes in sizes:
            if (total := total + stored_bytes) > MAX_BYTES_PER_USER:
                yield from _delete(database, cluster, own & (text.time <= time_s))
                break
    database.erase_journal()


def _delete(database: Database, cluster: str, condition: Any) -> Iterator[bool]:
    text = t.texts.c
    while True:
        with database.reading() as connection:
            keys = connection.scalars(sa.select(text.digest).where(condition).limit(PAGE_ROWS)).all()
        if not keys:
            return
        with database.writing() as connection:  # The condition spares a text that another job has renewed meanwhile.
            connection.execute(t.texts.delete().where(text.digest.in_(keys), text.cluster == cluster, condition))
        yield True
