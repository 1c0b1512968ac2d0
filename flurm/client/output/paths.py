"""Client-side expansion of the filename patterns of a job's standard streams."""

from pathlib import Path

from flurm.client.formatting import user_name
from flurm.slurm.launch import filenames
from flurm.slurm.launch.spec import LaunchSpec
from protocol.hostlist import expand
from protocol.messages.dbd_jobs import DbJob
from protocol.messages.job_info import JobInfo

STREAMS = ("stdout", "stderr")


def expand_job_path(job: JobInfo, pattern: str | None, host: str | None) -> Path:
    """Expand a job's filename pattern, or the default output pattern if `pattern` is None.

    Placeholders that are not yet known, such as the host or array task, are left unexpanded.
    """
    spec = LaunchSpec(
        job_id=job.job_id, uid=job.user_id, gid=job.group_id, script=b"", array_job_id=job.array_job_id,
        array_task_id=job.array_task_id, user_name=user_name(job.user_id, job.user_name),
        job_name=job.name or "",
        restart_count=job.restart_cnt, std_out=pattern or "",
    )  # fmt: skip
    if job.array_task_str:
        template, unexpanded = pattern or filenames.default_output_pattern(is_array_task=True), "abjJN"
    else:
        template, unexpanded = filenames.stdout_pattern(spec), "" if host else "N"
    return Path(job.work_dir or "", filenames.expand_filename(template, spec, host or "", skip_letters=unexpanded))


def expand_db_job_path(job: DbJob, pattern: str) -> Path:
    """Expand a filename pattern for an accounting record, assuming the script ran on its first node."""
    info = JobInfo(
        job_id=job.jobid, user_id=job.uid, name=job.jobname, work_dir=job.work_dir, restart_cnt=job.restart_cnt,
        array_job_id=job.array_job_id, array_task_id=job.array_task_id, array_task_str=job.array_task_str,
    )  # fmt: skip
    return expand_job_path(info, pattern, expand(job.nodes)[0] if job.nodes and " " not in job.nodes else None)


def job_streams(job: JobInfo) -> tuple[str, ...]:
    """Return the names of the job's streams that have a file of their own."""
    return STREAMS[: 1 if job.std_err in (None, job.std_out) else 2]


def stream_path(job: JobInfo, stream: str) -> Path:
    """Return the path of a job's "stdout" or "stderr"."""
    return expand_job_path(job, job.std_err if stream == "stderr" else job.std_out, job.batch_host)
