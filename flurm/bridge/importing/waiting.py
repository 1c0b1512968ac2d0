"""Dependencies of a slurmctld's jobs, once all jobs are there that they may name; and why jobs wait.

What a dependency names and nobody knows any more counts for the core as fulfilled, unless it has failed. So does none
here: the job is held.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec.structs import replace

from flurm.bridge.importing import saved
from flurm.bridge.importing.answers import Answers, Note
from flurm.bridge.importing.jobs import job_id_of
from flurm.core.jobs import dependencies
from flurm.core.jobs.submission import first_priority, waiting_reason
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.jobs import Dependency, Job
from flurm.core.records.tables import put
from protocol.messages import JobInfo

__all__ = ["held", "with_reasons", "with_requeues_timed"]


_CONDITION = re.compile(r"([^()]+)(?:\((\w+)\))?")


def with_reasons(cluster: Cluster, told: Iterable[JobInfo], now_s: int) -> tuple[Cluster, list[Note]]:
    """The cluster with the dependencies of its waiting jobs and what each waits for; and which of them are held."""
    notes: list[Note] = []
    for info in told:
        job = cluster.jobs.get(job_id_of(info))
        if job is None or job.state is not JobState.PENDING:
            continue
        if info.dependency:
            job, lost = _with_dependencies(cluster, job, info.dependency)
            if lost:
                text = (
                    f"held because FLURM cannot evaluate its dependency {lost}; release it with "
                    f"`scontrol release {job.id}`"
                )
                notes.append(Note(f"job {job.id}", text))
        if job.reason is Reason.BAD_CONSTRAINTS and job.hold == "user":
            cluster, priority = first_priority(cluster, job.spec, held=False)
            job = job.with_(priority=priority, hold=None)
            notes.append(
                Note(
                    f"job {job.id}",
                    "no node satisfies its request; the job is not held and will start when a "
                    "suitable node is available",
                )
            )
        if not job.completing:
            job = waiting_reason(cluster, job, now_s)
        cluster = put(cluster, job)
    return cluster, notes


def with_requeues_timed(answers: Answers) -> Answers:
    """A requeued job counts as submitted anew once it is COMPLETING no more, which slurmctld may come to as it ends.
    With its old time the next run would take the record of the last one in the history."""
    jobs, records = list(answers.jobs), dict(answers.saved)
    for place, info in enumerate(jobs):
        if info.job_state & 0xFF != JobState.PENDING or not info.job_state & JobFlag.COMPLETING:
            continue
        job_id, submit_s = job_id_of(info), max(answers.asked_s, info.submit_time + 1)
        if (record := saved.find(records, job_id, info)) is not None:
            records[job_id] = replace(record, job_details=replace(record.job_details, details_submit_time=submit_s))
        elif job_id in records and records[job_id].job_details.details_submit_time > info.submit_time:
            submit_s = records[job_id].job_details.details_submit_time
        jobs[place] = replace(info, submit_time=submit_s)
    return replace(answers, jobs=tuple(jobs), saved=records)


def held(job: Job) -> Job:
    """The job, held by the administrator."""
    return job.with_(priority=0, hold="admin", reason=Reason.HELD_ADMIN, reason_text=None)


def _with_dependencies(cluster: Cluster, job: Job, text: str) -> tuple[Job, str]:
    """The job with its conditions, and those for which it is held as they were told."""
    conditions: list[Dependency] = []
    lost = []
    joint = "?" if "?" in text else ","
    for part in text.split(joint):
        found = _CONDITION.fullmatch(part.strip())
        parsed = dependencies.parse(found[1]) if found else None
        if found is None or not parsed:
            lost.append(part)
            continue
        state = found[2] or dependencies.UNFULFILLED
        known = [each.with_(state=state, any_of=joint == "?") for each in dependencies.on(cluster, parsed)]
        conditions += [each for each in known if _can_be_tested(cluster, each)]
        if not all(_can_be_tested(cluster, each) for each in known):
            lost.append(part)
    job = job.with_(dependencies=tuple(conditions))
    return (held(job) if lost else job), joint.join(lost)


def _can_be_tested(cluster: Cluster, condition: Dependency) -> bool:
    known = condition.job_id in cluster.jobs or condition.job_id in cluster.arrays
    return condition.kind == "singleton" or known or condition.state != dependencies.UNFULFILLED
