"""Import of job dependencies and pending reasons, which runs after all jobs have been imported.

The core treats a dependency on an unknown job as fulfilled unless it has already failed. The import holds such a job
instead.
"""

import re
from collections.abc import Iterable

from msgspec.structs import replace

from flurm.core.jobs import dependencies
from flurm.core.jobs.submission import assign_initial_priority, with_pending_reason
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Dependency, Job
from flurm.core.records.tables import put_job
from flurm.migrate.convert import job_state_file
from flurm.migrate.convert.jobs import job_id_of
from flurm.migrate.convert.snapshot import ImportNote, SlurmSnapshot
from protocol.messages import JobInfo

_CONDITION = re.compile(r"([^()]+)(?:\((\w+)\))?")


def import_dependencies(cluster: Cluster, infos: Iterable[JobInfo], now_s: int) -> tuple[Cluster, list[ImportNote]]:
    """Set the dependencies and reasons of imported pending jobs from slurmctld's records (`infos`).

    Returns the cluster and notes on the jobs that were held or released.
    """
    notes: list[ImportNote] = []
    for info in infos:
        job = cluster.jobs.get(job_id_of(info))
        if job is None or job.state is not JobState.PENDING:
            continue
        if info.dependency:
            job, unresolved = _with_dependencies(cluster, job, info.dependency)
            if unresolved:
                text = (
                    f"held because FLURM cannot evaluate its dependency {unresolved}; release it with "
                    f"`scontrol release {job.id}`"
                )
                notes.append(ImportNote(f"job {job.id}", text))
        if job.reason is Reason.BAD_CONSTRAINTS and job.hold == "user":
            cluster, priority = assign_initial_priority(cluster, job.spec, held=False)
            job = job.with_(priority=priority, hold=None)
            notes.append(
                ImportNote(
                    f"job {job.id}",
                    "no node satisfies its request; the job is not held and will start when a "
                    "suitable node is available",
                )
            )
        if not job.completing:
            job = with_pending_reason(cluster, job, now_s)
        cluster = put_job(cluster, job)
    return cluster, notes


def with_requeue_submit_times(snapshot: SlurmSnapshot) -> SlurmSnapshot:
    """Give each requeued job that is still COMPLETING a new submit time.

    slurmctld does this when the job stops completing, which may happen during its shutdown. With the old time, the next
    run would overwrite the accounting record of the previous one.
    """
    jobs, records = list(snapshot.jobs), dict(snapshot.saved)
    for index, info in enumerate(jobs):
        if info.job_state & 0xFF != JobState.PENDING or not info.job_state & JobFlag.COMPLETING:
            continue
        job_id, submit_s = job_id_of(info), max(snapshot.fetched_s, info.submit_time + 1)
        if (record := job_state_file.find_saved_job(records, job_id, info)) is not None:
            records[job_id] = replace(record, job_details=replace(record.job_details, details_submit_time=submit_s))
        elif job_id in records and records[job_id].job_details.details_submit_time > info.submit_time:
            submit_s = records[job_id].job_details.details_submit_time
        jobs[index] = replace(info, submit_time=submit_s)
    return replace(snapshot, jobs=tuple(jobs), saved=records)


def with_admin_hold(job: Job) -> Job:
    """Return the job with an administrator hold."""
    return job.with_(priority=0, hold="admin", reason=Reason.HELD_ADMIN, reason_text=None)


def _with_dependencies(cluster: Cluster, job: Job, text: str) -> tuple[Job, str]:
    """Parse slurmctld's dependency `text` into the job, holding it if any part cannot be resolved.

    Returns the job and the text of the unresolved parts.
    """
    conditions: list[Dependency] = []
    unresolved = []
    separator = "?" if "?" in text else ","
    for part in text.split(separator):
        match = _CONDITION.fullmatch(part.strip())
        parsed = dependencies.parse(match[1]) if match else None
        if match is None or not parsed:
            unresolved.append(part)
            continue
        state = match[2] or dependencies.UNFULFILLED
        resolved = [
            dep.with_(state=state, any_of=separator == "?") for dep in dependencies.mark_whole_arrays(cluster, parsed)
        ]
        conditions += [dep for dep in resolved if _can_evaluate(cluster, dep)]
        if not all(_can_evaluate(cluster, dep) for dep in resolved):
            unresolved.append(part)
    job = job.with_(dependencies=tuple(conditions))
    return (with_admin_hold(job) if unresolved else job), separator.join(unresolved)


def _can_evaluate(cluster: Cluster, condition: Dependency) -> bool:
    """Return whether a dependency is a singleton, is already decided, or names an imported job."""
    exists = condition.job_id in cluster.jobs or condition.job_id in cluster.arrays
    return condition.kind == "singleton" or exists or condition.state != dependencies.UNFULFILLED
