"""The events that keep purged jobs for `flurm show`, `retry` and `rerun` (`job_retention`).

A job's last record, its script and its environment become rows of the history's `texts`
table. They are derived when the job is purged, so they cost nothing at its submission or its end.
`flurm.accounting.history.retained_jobs` reads and expires them.
"""

import contextlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from flurm.accounting.event_types import AccountingEvent, FlurmEventType, JobText
from flurm.core.change_set import ChangeSet
from flurm.core.records import encoding
from flurm.core.records.jobs import Job
from flurm.storage.errors import StorageError

KEY_PREFIX = "retained/"
"""No digest starts like this, so sacct cannot reach these rows."""
MAX_TEXT_BYTES_PER_PURGE = 32 << 20
"""The scripts and environments of one user that one command may queue in memory."""


def row_key(uid: int, name: int | str) -> str:
    """Return the key of a user's job record or text, given the job ID or digest. The user's part has a fixed length."""
    return f"{KEY_PREFIX}{uid:010}/{name}"


def retention_events(
    change: ChangeSet, ids: Iterable[int], read_blob: Callable[[str], bytes]
) -> Iterator[AccountingEvent]:
    """Yield the rows of those of the jobs `ids` that a command has purged."""
    before, after, encoder = change.before, change.outcome.cluster, encoding.make_encoder()
    if not after.job_retention_s or after.accounting.backend != "controllers" or "nojobs" in after.accounting.enforced:
        return
    texts: dict[tuple[int, str], None] = {}
    for job_id in ids:
        if (job := before.jobs.get(job_id)) is not None and job_id not in after.jobs:
            yield FlurmEventType.TEXT, JobText(row_key(job.spec.user_id, job.id), encoder.encode(job), False)
            texts |= {(job.spec.user_id, digest): None for digest in retry_digests(job)}
    sizes = Counter[int]()
    for uid, digest in texts:
        # On log replay, the job may have been purged long ago.
        with contextlib.suppress(StorageError):
            if sizes[uid] < MAX_TEXT_BYTES_PER_PURGE:
                sizes[uid] += len(content := read_blob(digest))
                yield FlurmEventType.TEXT, JobText(row_key(uid, digest), content, False)


def retry_digests(job: Job) -> list[str]:
    """Return the digests of the script and environment, which `flurm retry` and `flurm rerun` need."""
    return [digest for digest in (job.script.digest, job.script.environment_digest) if digest]
