"""Values that commands derive from a JobInfo record: display ID, reason, times and counts."""

import os
import re

from flurm.client.formatting import format_quantity
from flurm.slurm.array_tasks import format_id_ranges, format_task_expression, parse_task_ids
from protocol.constants import INFINITE, MEM_PER_CPU, NO_VAL, JobReason, JobShared, JobState, JobStateFlag
from protocol.hostlist import expand
from protocol.messages.job_info import JobInfo

__all__ = [
    "base_state",
    "first_node_sort_key",
    "format_array_tasks",
    "format_id_ranges",
    "format_job_id",
    "format_min_memory",
    "format_oversubscribe",
    "format_reason",
    "is_configuring",
    "is_finished",
    "is_pending",
    "is_preparing_nodes",
    "node_count",
    "parse_task_ids",
    "reason_name",
    "reason_or_nodes",
    "seconds_left",
    "seconds_used",
    "split_job_ids",
]

_REASON_IN_PLACE_OF_NODES = {
    JobState.PENDING,
    JobState.FAILED,
    JobState.TIMEOUT,
    JobState.OOM,
    JobState.DEADLINE,
}
_REASONS = {int(reason): reason.text for reason in JobReason}
_OVERSUBSCRIBE_NAMES = {
    int(JobShared.NONE): "NO",
    int(JobShared.OK): "YES",
    int(JobShared.USER): "USER",
    int(JobShared.MCS): "MCS",
}
_TASK_TEXT_LIMIT = 64
ID_READS = "job_id array_job_id array_task_id array_task_str array_max_tasks het_job_id het_job_offset"
REASON_READS = "state_desc state_reason"
RUN_TIME_READS = "job_state start_time end_time suspend_time pre_sus_time"
"""The attributes that `format_job_id`, `format_reason` and `seconds_used` read."""


def base_state(job: JobInfo) -> int:
    """Return the job's state without its flags."""
    return job.job_state & 0xFF


def is_pending(job: JobInfo) -> bool:
    """Return whether the job is pending."""
    return base_state(job) == JobState.PENDING


def is_finished(job: JobInfo) -> bool:
    """Return whether the job has ended and is no longer completing."""
    return base_state(job) > JobState.SUSPENDED and not job.job_state & JobStateFlag.COMPLETING


def has_ended(job: JobInfo) -> bool:
    """Return whether the job has ended, although it may still be completing."""
    return base_state(job) > JobState.SUSPENDED


def is_configuring(job: JobInfo) -> bool:
    """Return whether the job has an allocation and is waiting for its nodes to boot."""
    return bool(job.job_state & JobStateFlag.CONFIGURING) and not is_finished(job)


def is_preparing_nodes(job: JobInfo) -> bool:
    """Return whether the job is configuring or running its Prolog."""
    return is_configuring(job) or (base_state(job) == JobState.RUNNING and job.state_reason == JobReason.PROLOG)


def split_job_ids(text: str) -> list[str]:
    """Split a list such as `17,18_[1,3]` into job IDs.

    A truncated task list stays in one piece so that its numbers are not mistaken for job IDs.
    """
    return re.findall(r"(?:\[[^]]*\]?|[^,\[])+", text)


def format_job_id(job: JobInfo) -> str:
    """Format a job ID as `17`, `17_3` (array task), `17_[4-9%2]` (pending tasks) or `17+1` (hetjob)."""
    if job.array_task_str:
        return f"{job.array_job_id}_[{format_array_tasks(job)}]"
    if job.array_task_id != NO_VAL:
        return f"{job.array_job_id}_{job.array_task_id}"
    if job.het_job_id:
        return f"{job.het_job_id}+{job.het_job_offset}"
    return str(job.job_id)


def format_array_tasks(job: JobInfo) -> str:
    """Format an array's remaining tasks, such as `0-90:10%4`, truncated to 64 characters by default."""
    text = format_task_expression(job.array_task_str or "")
    max_length = _task_text_limit()
    if max_length and len(text) >= max_length:
        text = text[: max(max_length - 4, 0)] + "..."[: max_length - 1]
    return f"{text}%{job.array_max_tasks}" if job.array_max_tasks and "%" not in text else text


def _task_text_limit() -> int:
    """Return the SLURM_BITSTR_LEN limit, which includes the string terminator. Zero means no limit."""
    setting = os.environ.get("SLURM_BITSTR_LEN")
    if setting is None or setting.startswith("-"):
        return _TASK_TEXT_LIMIT
    return int(setting) if setting.isdecimal() else 0


def format_reason(job: JobInfo) -> str:
    """Return the text that explains why the job is pending or how it ended."""
    return job.state_desc or reason_name(job.state_reason, "InvalidReason")


def reason_name(code: int, default: str = "") -> str:
    """Return Slurm's name for a job reason code."""
    return _REASONS.get(code, default)


def format_oversubscribe(shared: int) -> str:
    """Return the OverSubscribe text for a job's `shared` value."""
    return _OVERSUBSCRIBE_NAMES.get(shared, "OK")


def reason_or_nodes(job: JobInfo) -> str:
    """Return squeue's NODELIST(REASON) value: the nodes, or why a job is pending or has failed."""
    shows_reason = base_state(job) in _REASON_IN_PLACE_OF_NODES and not job.job_state & JobStateFlag.COMPLETING
    return f"({format_reason(job)})" if shows_reason else job.nodes or ""


def first_node_sort_key(nodes: str | None) -> tuple[str, int] | None:
    """Return the (prefix, number) of the first node in a hostlist, or None if it is empty."""
    if not nodes:
        return None
    name = expand(nodes)[0]
    prefix = name.rstrip("0123456789")
    return prefix, int(name[len(prefix) :] or 0)


def node_count(job: JobInfo) -> int:
    """Return the job's allocated node count, or its minimum if it is pending.

    The minimum includes all required nodes, unless there are more of them than `max_nodes`.
    """
    num_required = len(set(expand(job.req_nodes))) if is_pending(job) else 0
    return job.num_nodes if 0 < job.max_nodes < num_required else max(job.num_nodes, num_required)


def format_min_memory(job: JobInfo) -> str:
    """Format the requested memory per CPU or per node."""
    return format_quantity(job.pn_min_memory & ~MEM_PER_CPU, "M")


def seconds_used(job: JobInfo, now_s: float) -> int:
    """Return the job's run time, excluding time spent suspended."""
    if not job.start_time or is_pending(job):
        return 0
    if base_state(job) == JobState.SUSPENDED:
        return job.pre_sus_time
    end_s = now_s if base_state(job) == JobState.RUNNING or not job.end_time else job.end_time
    if job.suspend_time:
        return int(end_s - job.suspend_time) + job.pre_sus_time
    return int(end_s - job.start_time)


def seconds_left(job: JobInfo, now_s: float) -> int | None:
    """Return the seconds until the job's time limit, or None if it has no limit."""
    if job.time_limit in (INFINITE, NO_VAL):
        return None
    return job.time_limit * 60 - seconds_used(job, now_s)


def includes_any_node(nodes: str | None, names: set[str]) -> bool:
    """Return whether the hostlist `nodes` contains any of `names`."""
    return bool(nodes) and not names.isdisjoint(expand(nodes))


Run = tuple[int, int, int]


def run_of(job: JobInfo) -> Run:
    """Return what identifies an ended run of a job."""
    return job.job_id, job.restart_cnt, job.end_time
