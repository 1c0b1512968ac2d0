"""Jobs and nodes as they were when one asked: plain values, the same of FLURM and of every release of Slurm."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from flurm.bridge import states
from flurm.client import following, jobs
from flurm.client.texts import user_name
from flurm.core.records.statuses import signal_text
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, JobReason, JobState
from protocol.hostlist import expand

__all__ = ["JobInfo", "NodeInfo", "job_infos", "node_info"]

_UNITS = "KMGTPE"


@dataclass(frozen=True, slots=True)
class JobInfo:
    """An immutable snapshot of a job or array task. `str(info)` is its ID, such as `12` or `12_3`.

    Attributes:
        id: The job ID. For an array task, this is the ID of the array.
        task_id: The array index, or `None` for a job that is not an array task.
        name: The job name.
        user: The name of the job's owner.
        account: The account that is charged for the job, or `None`.
        partition: The partition name.
        state: The state as `squeue` prints it, such as `"PENDING"`, `"RUNNING"` or `"COMPLETED"`.
        reason: The reason why the job is pending or has ended, or `None`.
        exit_code: The exit code, or `None` until the job ends. It is 128 plus the signal number if a signal killed the
            job, and 1 if the job failed without an exit code or signal.
        nodes: A tuple of the allocated nodes' names, which is empty until the job starts.
        cpus: The number of CPUs allocated, or requested if the job has not started.
        mem_mib: The memory allocated or requested, in MiB.
        gpus: The number of GPUs allocated or requested.
        time_limit: The time limit as a `timedelta`, or `None` if the job has none.
        submitted: The submission time, as a `datetime` in UTC.
        started: The start time, or `None` until the job starts.
        ended: The end time, or `None` until the job ends.
        work_dir: The job's working directory.
    """

    id: int
    task_id: int | None
    name: str
    user: str
    account: str | None
    partition: str
    state: str
    reason: str | None
    exit_code: int | None
    nodes: tuple[str, ...]
    cpus: int
    mem_mib: int
    gpus: int
    time_limit: timedelta | None
    submitted: datetime | None
    started: datetime | None
    ended: datetime | None
    work_dir: str

    def __str__(self) -> str:
        return str(self.id) if self.task_id is None else f"{self.id}_{self.task_id}"


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """An immutable snapshot of a compute node.

    Attributes:
        name: The node name.
        state: The node state, such as `"IDLE"`, `"MIXED"`, `"ALLOCATED"`, `"DRAINED"` or `"DOWN"`.
        flags: A tuple of state flags, such as `"DRAIN"` and `"NOT_RESPONDING"`.
        reason: The reason why the node is out of service, or `None`.
        cpus: The number of CPUs that jobs can use.
        cpus_used: The number of CPUs allocated to jobs.
        mem_mib: The node's memory, in MiB.
        mem_used_mib: The memory allocated to jobs, in MiB.
        gpus: The number of GPUs.
        gpus_used: The number of GPUs allocated to jobs.
        features: A tuple of the feature names that jobs can request with `constraint`.
    """

    name: str
    state: str
    flags: tuple[str, ...]
    reason: str | None
    cpus: int
    cpus_used: int
    mem_mib: int
    mem_used_mib: int
    gpus: int
    gpus_used: int
    features: tuple[str, ...]


def job_infos(job: wire.JobInfo, only: int | None = None) -> Iterator[JobInfo]:
    """The job; of an array's tasks that have not begun, which share a record, each, or `only` this one."""
    own = None if job.array_task_id == NO_VAL or not job.array_job_id else job.array_task_id
    has = dict(each.partition("=")[::2] for each in (job.tres_alloc_str or job.tres_req_str or "").split(","))
    has_begun, is_over = bool(job.nodes) and not jobs.is_pending(job), jobs.is_over(job)
    reason = _reason(job)
    for task_id in jobs.task_ids(job.array_task_str) if job.array_task_str else [own]:
        if only not in (None, task_id):
            continue
        yield JobInfo(
            id=job.job_id if task_id is None else job.array_job_id,
            task_id=task_id,
            name=job.name or "",
            user=job.user_name or user_name(job.user_id),
            account=job.account or None,
            partition=job.partition or "",
            state=states.job_state(job.job_state),
            reason=None if reason == "None" else reason,
            exit_code=following.status_of(job) if is_over else None,
            nodes=tuple(expand(job.nodes)) if job.nodes and has_begun else (),
            cpus=int(has.get("cpu") or job.num_cpus),
            mem_mib=_mib(has.get("mem", "0")),
            gpus=int(has.get("gres/gpu") or _gpus(job.tres_per_job) or _gpus(job.tres_per_node) * job.num_nodes),
            time_limit=None if job.time_limit in (INFINITE, NO_VAL) else timedelta(minutes=job.time_limit),
            submitted=_moment(job.submit_time),
            started=_moment(job.start_time) if has_begun else None,
            ended=_moment(job.end_time) if jobs.base(job) > JobState.SUSPENDED else None,
            work_dir=job.work_dir or "",
        )


def node_info(node: wire.NodeInfo) -> NodeInfo:
    """The node."""
    return NodeInfo(
        name=node.name or "",
        state=states.node_state(node.node_state).rstrip("*#%~!^@$+-"),
        flags=tuple(states.node_flag_words(node.node_state)),
        reason=node.reason or None,
        cpus=node.cpus_efctv or node.cpus,
        cpus_used=node.select_nodeinfo.alloc_cpus,
        mem_mib=node.real_memory,
        mem_used_mib=node.select_nodeinfo.alloc_memory,
        gpus=_gpus(node.gres),
        gpus_used=_gpus(node.gres_used),
        features=tuple(filter(None, (node.features or "").split(","))),
    )


def _reason(job: wire.JobInfo) -> str:
    """In the words of 22.05, which are asked for, a script that a signal has killed could not be launched."""
    number = job.exit_code & 0x7F if job.exit_code <= 0xFF else 0
    if number and (jobs.base(job), job.state_reason) == (JobState.FAILED, JobReason.FAIL_LAUNCH):
        return f"RaisedSignal:{number}({signal_text(number)})"
    return jobs.reason(job)


def _moment(since_epoch_s: int) -> datetime | None:
    return datetime.fromtimestamp(since_epoch_s, UTC) if since_epoch_s else None


def _mib(amount: str) -> int:
    """Of `500M`, `1.50G`."""
    number = amount.rstrip(_UNITS)
    return round(float(number) * 1024.0 ** (_UNITS.index(amount[len(number) :] or "M") - 1))


def _gpus(gres: str | None) -> int:
    """How many there are in `gpu:a100:2(S:0-1),gpu:v100:1,shard:8`, or in `gres/gpu:2`; a kind alone is one."""
    items = (re.split("[:=]", each) for each in re.sub(r"\(.*?\)|gres[:/]", "", gres or "").split(","))
    return sum(int(words[-1]) if words[-1].isdecimal() else 1 for words in items if words[0] == "gpu")
