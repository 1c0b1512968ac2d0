"""Immutable snapshots of jobs, nodes and files, with the same fields for FLURM and every Slurm release."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, fields
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from flurm.client import job_monitor, jobs
from flurm.client.formatting import user_name
from flurm.client.squeue.gpu_column import count_job_gpus
from flurm.core.records.wait_status import describe_signal
from flurm.slurm import state_names
from protocol import messages as wire
from protocol.constants import INFINITE, NO_VAL, JobReason, JobState
from protocol.hostlist import expand
from protocol.job_options import reported_options

__all__ = ["FileInfo", "JobInfo", "NodeInfo", "job_infos", "node_info"]

_UNITS = "KMGTPE"


@dataclass(frozen=True, slots=True)
class FileInfo:
    """An entry of a job's directory, from `Job.ls`.

    Attributes:
        name: The name without the directory.
        kind: `"file"`, `"directory"`, `"link"` or `"other"`.
        size: The size of a file in bytes, or `None` for the other kinds.
        modified: The time of the last change, or `None` if it is not known.
    """

    name: str
    kind: str
    size: int | None
    modified: datetime | None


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
        gpus: The number of GPUs allocated or requested, such as 2 or 0.25.
        time_limit: The time limit as a `timedelta`, or `None` if the job has none.
        submitted: The submission time, as a `datetime` in UTC.
        started: The start time, or `None` until the job starts.
        ended: The end time, or `None` until the job ends.
        work_dir: The job's working directory.
        restarts: The number of times that the job has been retried or requeued.
        fault_tolerance: The job's effective fault tolerance options, such as `"--retries=3 --fence"`, or `None`.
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
    gpus: float
    time_limit: timedelta | None
    submitted: datetime | None
    started: datetime | None
    ended: datetime | None
    work_dir: str
    restarts: int = 0
    fault_tolerance: str | None = None

    def __str__(self) -> str:
        """Return the job ID in Slurm's notation, such as `12` or `12_3`."""
        return str(self.id) if self.task_id is None else f"{self.id}_{self.task_id}"

    def __setstate__(self, state: list[object]) -> None:
        """Unpickle a JobInfo, using the defaults of fields that its release did not have."""
        for index, field in enumerate(fields(self)):
            object.__setattr__(self, field.name, state[index] if index < len(state) else field.default)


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
    """Yield a JobInfo for a wire record, or one for each pending array task that shares it.

    `only` restricts the result to that task.
    """
    record_task_id = None if job.array_task_id == NO_VAL or not job.array_job_id else job.array_task_id
    cpus, mem_mib = _cpus_and_memory(job.tres_alloc_str or job.tres_req_str or "")
    has_started, has_ended = bool(job.nodes) and not jobs.is_pending(job), jobs.is_finished(job)
    reason = _state_reason(job)
    for task_id in jobs.parse_task_ids(job.array_task_str) if job.array_task_str else [record_task_id]:
        if only not in (None, task_id):
            continue
        yield JobInfo(
            id=job.job_id if task_id is None else job.array_job_id,
            task_id=task_id,
            name=job.name or "",
            user=job.user_name or user_name(job.user_id),
            account=job.account or None,
            partition=job.partition or "",
            state=state_names.format_job_state(job.job_state),
            reason=None if reason == "None" else reason,
            exit_code=job_monitor.job_exit_status(job) if has_ended else None,
            nodes=tuple(expand(job.nodes)) if job.nodes and has_started else (),
            cpus=job.num_cpus if cpus is None else cpus,
            mem_mib=mem_mib,
            gpus=count_job_gpus(job),
            time_limit=None if job.time_limit in (INFINITE, NO_VAL) else timedelta(minutes=job.time_limit),
            submitted=_to_datetime(job.submit_time),
            started=_to_datetime(job.start_time) if has_started else None,
            ended=_to_datetime(job.end_time) if jobs.base_state(job) > JobState.SUSPENDED else None,
            work_dir=job.work_dir or "",
            restarts=job.restart_cnt,
            fault_tolerance=reported_options(job.system_comment),
        )


def node_info(node: wire.NodeInfo) -> NodeInfo:
    """Convert a node's wire record to a NodeInfo."""
    return NodeInfo(
        name=node.name or "",
        state=state_names.format_node_state(node.node_state).rstrip("*#%~!^@$+-"),
        flags=tuple(state_names.node_flag_names(node.node_state)),
        reason=node.reason or None,
        cpus=node.cpus_efctv or node.cpus,
        cpus_used=node.select_nodeinfo.alloc_cpus,
        mem_mib=node.real_memory,
        mem_used_mib=node.select_nodeinfo.alloc_memory,
        gpus=_count_gpus(node.gres),
        gpus_used=_count_gpus(node.gres_used),
        features=tuple(filter(None, (node.features or "").split(","))),
    )


def _state_reason(job: wire.JobInfo) -> str:
    """Return a job's state reason, with `RaisedSignal` for a script that a signal killed.

    The 22.05 protocol, which the API requests, reports that case as a launch failure.
    """
    signum = job.exit_code & 0x7F if job.exit_code <= 0xFF else 0
    if signum and (jobs.base_state(job), job.state_reason) == (JobState.FAILED, JobReason.FAIL_LAUNCH):
        return f"RaisedSignal:{signum}({describe_signal(signum)})"
    return jobs.format_reason(job)


def _to_datetime(since_epoch_s: int) -> datetime | None:
    """Convert a Unix timestamp to a UTC datetime, or to None if it is 0."""
    return datetime.fromtimestamp(since_epoch_s, UTC) if since_epoch_s else None


@lru_cache(maxsize=1024)
def _cpus_and_memory(text: str) -> tuple[int | None, int]:
    """Return the CPUs, if any, and the MiB in a TRES string."""
    tres = dict(item.partition("=")[::2] for item in text.split(","))
    return int(tres["cpu"]) if tres.get("cpu") else None, _parse_mib(tres.get("mem", "0"))


def _parse_mib(amount: str) -> int:
    """Convert a memory size such as `500M` or `1.50G` to MiB."""
    number = amount.rstrip(_UNITS)
    return round(float(number) * 1024.0 ** (_UNITS.index(amount[len(number) :] or "M") - 1))


def _count_gpus(gres: str | None) -> int:
    """Count the GPUs in a GRES string such as `gpu:a100:2(S:0-1),gpu:v100:1,shard:8` or `gres/gpu:2`.

    An entry without a count is one GPU.
    """
    items = (re.split("[:=]", entry) for entry in re.sub(r"\(.*?\)|gres[:/]", "", gres or "").split(","))
    return sum(int(fields[-1]) if fields[-1].isdecimal() else 1 for fields in items if fields[0] == "gpu")
