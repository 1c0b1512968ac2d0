"""The JSON of `flurm show`, and the links between a job and those that retry or continue it."""

from typing import TYPE_CHECKING

from flurm.cli import job_commands
from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_targets import array_task_ids
from flurm.client.squeue.gpu_column import count_job_gpus
from flurm.client.sync.expiry import directory_of
from flurm.client.users import find_name
from flurm.slurm.provenance import RETRIES, Link, Provenance
from flurm.slurm.state_names import format_job_state
from protocol.constants import INFINITE, NO_VAL
from protocol.errno import Errno
from protocol.hostlist import expand
from protocol.messages import JobInfo
from protocol.versions import Version

if TYPE_CHECKING:
    from flurm.client.history.later_jobs import LaterJob

_LINK_LABELS = {
    "continues": "Continues",
    "continued_by": "ContinuedBy",
    "retry_of": "RetryOf",
    "retried_by": "RetriedBy",
}


def fetch_origin(job: JobInfo, controller: ControllerClient) -> Provenance:
    """Return what a job's submit line says, which only its owner gets. Records that are fetched later lack `job_id`."""
    controller.prefer_version(Version.V25_11)  # Earlier versions of a job's record lack the submit line.
    try:
        records = job_monitor.fetch_with_history(str(job.array_job_id or job.job_id), controller)
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
        return Provenance("")
    return Provenance.parse(records[0].submit_line)


def format_links(job: JobInfo, link: Link | None, controller: ControllerClient) -> str:
    """Return a line such as `Continues=12 ContinuedBy=19`, or "". `link` is that of the job's submit line."""
    links = _find_links(next(iter(array_task_ids(job)), None), link, _find_later(job, controller))
    return " ".join(f"{_LINK_LABELS[key]}={','.join(ids)}" for key, ids in links.items() if ids)


def to_json(name: str, controller: ControllerClient) -> list[dict[str, object]]:
    """Return an object for a job, or for each task of an array. Raises CommandError or RpcError."""
    records = job_monitor.fetch_all_tasks(name, controller)
    later = _find_later(min(records, key=lambda job: (not jobs.is_finished(job), job.submit_time)), controller)
    origin = fetch_origin(records[0], controller)
    documents: list[dict[str, object]] = []
    for job in sorted(records, key=array_task_ids):
        facts = _describe(job, origin)
        tasks: list[int | None] = [*array_task_ids(job)]
        for task in tasks or [None]:
            ids = {"job_id": job.job_id if task is None else job.array_job_id, "task_id": task}
            documents.append({**ids, **facts, **_find_links(task, origin.link, later)})
    return documents


def _describe(job: JobInfo, origin: Provenance) -> dict[str, object]:
    has_started, has_ended = bool(job.nodes) and not jobs.is_pending(job), jobs.is_finished(job)
    reason = jobs.format_reason(job)
    return {
        "name": job.name,
        "user": job.user_name or find_name(job.user_id),
        "partition": job.partition,
        "state": format_job_state(jobs.base_state(job)),
        "reason": None if reason == "None" else reason,
        "exit_code": job_monitor.job_exit_status(job) if has_ended else None,
        "restarts": job.restart_cnt,
        "nodes": [*expand(job.nodes)] if has_started else [],
        "cpus": job.num_cpus,
        "gpus": count_job_gpus(job),
        "time_limit_s": None if job.time_limit in (INFINITE, NO_VAL) else 60 * job.time_limit,
        "submit_s": job.submit_time,
        "start_s": job.start_time if has_started else None,
        "end_s": job.end_time if has_ended else None,
        "work_dir": job.work_dir,
        "job_dir": directory_of(job),
        "command": origin.command or None,
        "git": origin.git._asdict() if origin.git else None,
    }


def _find_later(job: JobInfo, controller: ControllerClient) -> list[LaterJob]:
    if not jobs.is_finished(job) or controller.uid not in (0, job.user_id):
        return []
    from flurm.client.history.later_jobs import find_later_jobs  # Slow to import.

    try:
        return find_later_jobs(job, controller)
    except CommandError as error:
        job_commands.print_notice(f"cannot look for jobs that retry or continue this one: {error}")
        return []


def _find_links(task: int | None, link: Link | None, later: list[LaterJob]) -> dict[str, list[str]]:
    """Return the IDs of the jobs before and after a job or task, by the keys of --json."""
    suffix = "" if task is None else f"_{task}"
    links: dict[str, list[str]] = {key: [] for key in _LINK_LABELS}
    if link is not None:
        links["retry_of" if link.kind == RETRIES else "continues"].append(f"{link.job_id}{suffix}")
    for job in later:
        if not suffix or task in job.tasks:
            links["retried_by" if job.kind == RETRIES else "continued_by"].append(f"{job.job_id}{suffix}")
    return links
