"""The files that the patterns of a job's streams stand for, as far as a client can know."""

from __future__ import annotations

from pathlib import Path

from flurm.client.texts import user_name
from flurm.node import filenames
from flurm.node.spec import LaunchSpec
from protocol.hostlist import expand
from protocol.messages import DbJob, JobInfo

__all__ = ["file_of", "file_of_past"]


def file_of(job: JobInfo, pattern: str | None, host: str | None) -> Path:
    """Without a pattern, that of the output. What is not known yet stays as written: the host, or which task."""
    names = LaunchSpec(
        job_id=job.job_id, uid=job.user_id, gid=job.group_id, script=b"", array_job_id=job.array_job_id,
        array_task_id=job.array_task_id, user_name=user_name(job.user_id), job_name=job.name or "",
        restart_count=job.restart_cnt, std_out=pattern or "",
    )  # fmt: skip
    if job.array_task_str:
        written, kept = pattern or filenames.usual_output(is_of_array=True), "abjJN"
    else:
        written, kept = filenames.stdout_pattern(names), "" if host else "N"
    return Path(job.work_dir or "", filenames.expand(written, names, host or "", kept=kept))


def file_of_past(job: DbJob, pattern: str) -> Path:
    """The same for a job of the history, whose script is taken to have run on the first of its nodes."""
    known = JobInfo(
        job_id=job.jobid, user_id=job.uid, name=job.jobname, work_dir=job.work_dir, restart_cnt=job.restart_cnt,
        array_job_id=job.array_job_id, array_task_id=job.array_task_id, array_task_str=job.array_task_str,
    )  # fmt: skip
    return file_of(known, pattern, expand(job.nodes)[0] if job.nodes and " " not in job.nodes else None)
