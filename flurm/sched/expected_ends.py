"""The times at which active jobs are expected to release their resources.

A running job releases them at its time limit, or soon if that has passed or it is preemptible. A job suspended for
another one resumes when all its cores are free, and ends correspondingly later. Until then, its cores are available
only to jobs that need not wait for it.
"""

from collections.abc import Container, Iterable
from typing import NamedTuple

from flurm.core.policy.active_job_index import ActiveJobIndex
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.gres import Grants
from flurm.core.records.jobs import Allocation, Job, NodeShare

_SUSPENDED = JobState.SUSPENDED


class Release(NamedTuple):
    """The resources that a job holds on one node until `end_s`. `cores` is -1 for the whole node."""

    end_s: int
    cores: int
    memory_mib: int = 0
    gres: Grants = ()
    shared_in: str | None = None
    counted_in: str | None = None


def release_of(allocation: Allocation, share: NodeShare, end_s: int, counted_in: str | None) -> Release:
    """Return the release of one node's share of an allocation."""
    cores = -1 if allocation.whole_nodes else share.cores
    # The constructor of a named tuple is a Python function, and would double the cost.
    return tuple.__new__(Release, (end_s, cores, share.held.memory_mib, share.gres, allocation.shared_in, counted_in))


def running_releases(
    active_jobs: ActiveJobIndex, node: int, soon_s: int, limited: Container[str], yielding_qos: Container[str | None]
) -> list[Release]:
    """Return the releases of a node's jobs that are not suspended. Overdue jobs are taken to end at `soon_s`.

    `limited` contains the names of the partitions that have CPU limits. Jobs in `yielding_qos` count as overdue.
    """
    releases = []
    for job_id, share in active_jobs.shares_on(node).items():
        job = active_jobs.jobs[job_id]
        if job.state is not _SUSPENDED:
            end_s = job.end_s if job.end_s > soon_s and job.spec.qos not in yielding_qos else soon_s
            releases.append(_job_release(job, share, end_s, limited))
    return releases


def suspended_releases(
    cluster: Cluster,
    active_jobs: ActiveJobIndex,
    now_s: int,
    soon_s: int,
    limited: Container[str],
    ignored: Container[int],
) -> dict[int, list[Release]]:
    """Return the releases of all suspended jobs by node index. Unlike those of running jobs, they move with `now_s`.

    A job whose ID is in `ignored` does not take over the cores that other jobs vacate.
    """
    releases: dict[int, list[Release]] = {}
    core_uses: dict[int, list[tuple[int, int]]] = {}
    for job in _in_resume_order(cluster, active_jobs.group_by(is_suspended).get(True, {}).values()):
        shares = job.allocation.shares if job.allocation else ()
        if not is_waiting_to_resume(job):
            for share in shares:
                release = _job_release(job, share, max(job.expected_end_s(now_s), soon_s), limited)
                releases.setdefault(share.node, []).append(release)
            continue
        for share in shares:
            if share.node not in core_uses:
                core_uses[share.node] = _core_uses_on(active_jobs, share.node, now_s, soon_s)
        ends_s = (end_s for share in shares for end_s, cores in core_uses[share.node] if cores & share.cores)
        resume_s = max(ends_s, default=now_s)
        end_s = max(job.expected_end_s(resume_s), resume_s + 1, soon_s)
        for share in shares:
            on_node, kept = releases.setdefault(share.node, []), int(share.cores)
            for vacated_s, cores in sorted(core_uses[share.node]) if job.id in ignored else ():
                if kept & cores:
                    on_node.append(Release(vacated_s, kept & cores))
                    kept &= ~cores
            on_node.append(Release(end_s, kept, share.held.memory_mib, share.gres))
            core_uses[share.node].append((end_s, share.cores))
    return releases


def _job_release(job: Job, share: NodeShare, end_s: int, limited: Container[str]) -> Release:
    assert job.allocation is not None
    if job.allocation.is_idle:
        return Release(end_s, 0, share.held.memory_mib, share.gres)
    return release_of(job.allocation, share, end_s, job.partition if job.partition in limited else None)


def _in_resume_order(cluster: Cluster, jobs: Iterable[Job]) -> list[Job]:
    tiers = {name: partition.priority_tier for name, partition in cluster.partitions.items()}
    return sorted(jobs, key=lambda job: (-tiers.get(job.partition, 0), job.suspension.since_s, job.id))


def _core_uses_on(active_jobs: ActiveJobIndex, node: int, now_s: int, soon_s: int) -> list[tuple[int, int]]:
    """Return (expected end, core mask) for each job that is using cores on a node."""
    return [
        (max(job.expected_end_s(now_s), soon_s), share.cores)
        for job_id, share in active_jobs.shares_on(node).items()
        if (job := active_jobs.jobs[job_id]).allocation is not None and not job.allocation.is_idle
    ]


def is_suspended(job: Job) -> bool:
    """Return whether a job is suspended, so that its expected end moves with the clock."""
    return job.state is _SUSPENDED


def is_waiting_to_resume(job: Job) -> bool:
    """Return whether a job is suspended and will resume automatically once its cores are free."""
    if job.state is not _SUSPENDED:
        return False
    return job.allocation is not None and job.allocation.is_idle and not job.suspension.is_manual
