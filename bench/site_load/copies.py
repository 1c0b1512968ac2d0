"""Multiplies the backlog in a stopped FLURM controller's state, which is far quicker than submitting the jobs."""

import contextlib
import functools
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.site_load.site import FIRST_UID, Site
from flurm.core import snapshot
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.tables import put_new_jobs
from flurm.storage.layout import Store
from flurm.storage.state import load_latest_state

_USER_STRIDE = 53


def copy_backlog(site: Site, state_directory: Path, job_ids: Sequence[int]) -> list[int]:
    """Write a snapshot in which the site's backlog has `options.copies` times these jobs. Return the new IDs."""
    with contextlib.closing(Store(state_directory)) as store:
        latest = load_latest_state(store)
        cluster, span = latest.cluster, latest.cluster.next_job_id
        originals = [cluster.jobs[job_id] for job_id in job_ids]
        jobs = [job for number in range(1, site.options.copies) for job in _copy(site, originals, number, span)]
        cluster = put_new_jobs(cluster, jobs).with_(next_job_id=span * site.options.copies)
        store.take_snapshot(latest.index, latest.term, snapshot.dump_chunks(cluster), None)
    return [job.id for job in jobs]


def _copy(site: Site, jobs: Sequence[Job], number: int, span: int) -> Iterator[Job]:
    """Yield the jobs with other IDs and owners, so that the scheduler cannot group them with the originals."""

    @functools.cache
    def with_other_owner(spec: JobSpec) -> JobSpec:
        user = spec.user_id - FIRST_UID
        other = (user + number * _USER_STRIDE) % site.options.users
        account = site.accounts_of(other)[site.accounts_of(user).index(spec.account or "")]
        return spec.with_(user_id=FIRST_UID + other, user_name=f"u{other}", account=account)

    offset = number * span
    for job in jobs:
        yield job.with_(
            id=job.id + offset,
            spec=with_other_owner(job.spec),
            script=job.script.with_(name=f"{job.script.name}-{number}"),
            array=job.array and job.array.with_(job_id=job.array.job_id + offset),
            dependencies=tuple(each.with_(job_id=each.job_id + offset) for each in job.dependencies),
        )
