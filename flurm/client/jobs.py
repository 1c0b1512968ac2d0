"""What commands say about a job beyond its bare fields: its id as people write it, its reason, its times and counts."""

from __future__ import annotations

import os
import re

from flurm.bridge.task_lists import as_written, ranges, task_ids
from flurm.client.texts import amount
from protocol.constants import INFINITE, MEM_PER_CPU, NO_VAL, JobReason, JobShared, JobState, JobStateFlag
from protocol.hostlist import expand
from protocol.messages import JobInfo

__all__ = [
    "base",
    "first_node",
    "ids_in",
    "is_over",
    "is_pending",
    "job_id_text",
    "minimum_memory",
    "node_count",
    "ranges",
    "reason",
    "reason_or_nodes",
    "reason_word",
    "seconds_left",
    "seconds_used",
    "share_word",
    "task_ids",
    "task_text",
]

_REASON_IN_PLACE_OF_NODES = {
    JobState.PENDING,
    JobState.FAILED,
    JobState.TIMEOUT,
    JobState.OOM,
    JobState.DEADLINE,
}
_REASONS = {int(each): each.text for each in JobReason}
_SHARING = {int(JobShared.NONE): "NO", int(JobShared.OK): "YES", int(JobShared.USER): "USER", int(JobShared.MCS): "MCS"}
_TASK_TEXT_LIMIT = 64


def base(job: JobInfo) -> int:
    """The base state."""
    return job.job_state & 0xFF


def is_pending(job: JobInfo) -> bool:
    """Whether the job waits."""
    return base(job) == JobState.PENDING


def is_over(job: JobInfo) -> bool:
    """Whether it has ended, and nothing of it is left on its nodes."""
    return base(job) > JobState.SUSPENDED and not job.job_state & JobStateFlag.COMPLETING


def ids_in(text: str) -> list[str]:
    """Those of `17,18_[1,3]`. A list of tasks that is cut off stays one word: its numbers are no jobs."""
    return re.findall(r"(?:\[[^]]*\]?|[^,\[])+", text)


def job_id_text(job: JobInfo) -> str:
    """`17`, `17_3` for an array's task, `17_[4-9%2]` for what is left of an array, `17+1` for part of a group."""
    if job.array_task_str:
        return f"{job.array_job_id}_[{task_text(job)}]"
    if job.array_task_id != NO_VAL:
        return f"{job.array_job_id}_{job.array_task_id}"
    if job.het_job_id:
        return f"{job.het_job_id}+{job.het_job_offset}"
    return str(job.job_id)


def task_text(job: JobInfo) -> str:
    """What is left of an array as it is shown: `0-9`, `0-90:10%4`, cut off after 64 characters with `...`."""
    text = as_written(job.array_task_str or "")
    longest = _task_text_limit()
    if longest and len(text) >= longest:
        text = text[: max(longest - 4, 0)] + "..."[: longest - 1]
    return f"{text}%{job.array_max_tasks}" if job.array_max_tasks and "%" not in text else text


def _task_text_limit() -> int:
    """How long it may become with its end; 0: as long as it is."""
    given = os.environ.get("SLURM_BITSTR_LEN")
    if given is None or given.startswith("-"):
        return _TASK_TEXT_LIMIT
    return int(given) if given.isdecimal() else 0


def reason(job: JobInfo) -> str:
    """Why the job waits or how it ended."""
    return job.state_desc or reason_word(job.state_reason, "InvalidReason")


def reason_word(number: int, absent: str = "") -> str:
    """The name of a reason."""
    return _REASONS.get(number, absent)


def share_word(shared: int) -> str:
    """Whether a job shares its nodes."""
    return _SHARING.get(shared, "OK")


def reason_or_nodes(job: JobInfo) -> str:
    """The nodes of a job that has some to speak of, else the reason in parentheses."""
    has_none = base(job) in _REASON_IN_PLACE_OF_NODES and not job.job_state & JobStateFlag.COMPLETING
    return f"({reason(job)})" if has_none else job.nodes or ""


def first_node(nodes: str | None) -> tuple[str, int] | None:
    """What a job or step is sorted by that has these nodes: the first one's name, by its number; None for no nodes."""
    if not nodes:
        return None
    name = expand(nodes)[0]
    prefix = name.rstrip("0123456789")
    return prefix, int(name[len(prefix) :] or 0)


def node_count(job: JobInfo) -> int:
    """The nodes that the job has, or at least wants: all that it names, unless these are to choose from."""
    named = len(set(expand(job.req_nodes))) if is_pending(job) else 0
    return job.num_nodes if 0 < job.max_nodes < named else max(job.num_nodes, named)


def minimum_memory(job: JobInfo) -> str:
    """The memory asked for, by CPU or by node."""
    return amount(job.pn_min_memory & ~MEM_PER_CPU, "M")


def seconds_used(job: JobInfo, now_s: float) -> int:
    """How long the job has run, without the time that it was suspended."""
    if not job.start_time or is_pending(job):
        return 0
    if base(job) == JobState.SUSPENDED:
        return job.pre_sus_time
    end_s = now_s if base(job) == JobState.RUNNING or not job.end_time else job.end_time
    if job.suspend_time:
        return int(end_s - job.suspend_time) + job.pre_sus_time
    return int(end_s - job.start_time)


def seconds_left(job: JobInfo, now_s: float) -> int | None:
    """How long the job may still run; None where nothing limits it."""
    if job.time_limit in (INFINITE, NO_VAL):
        return None
    return job.time_limit * 60 - seconds_used(job, now_s)


def on_node(nodes: str | None, wanted: set[str]) -> bool:
    """Whether a host list has one of the wanted nodes."""
    return bool(nodes) and not wanted.isdisjoint(expand(nodes))
