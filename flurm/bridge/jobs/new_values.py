"""Values of `scontrol update job` that mean something only beside the job: its end, an array's throttle; and those
that would be taken and change nothing, or end it."""

from __future__ import annotations

import re

from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.jobs.arrays import each_record_of, tasks_of
from flurm.core.jobs.targets import Target
from flurm.core.outcome import may_touch
from flurm.core.places.asks import Ask, valid_asks_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Job, JobSpec
from protocol.constants import NO_VAL
from protocol.messages import JobDescription

__all__ = ["refusal", "refusal_of_devices", "throttle"]

_THROTTLE = re.compile(r"(?:.*%)?([0-9]{1,10})")
_MOST_TASKS = 0x7FFFFFFF


def refusal(record: JobDescription, target: Target, jobs: list[Job], context: Context) -> Rejected | None:
    """Of an update of these records. Who may not change them learns nothing here: he is refused for that."""
    if not may_touch(context.cluster, jobs[0], context.uid):
        return None
    if 0 < record.end_time < context.now_s and any(job.state is JobState.RUNNING for job in jobs):
        return Rejected(Refusal.INVALID_TIME_VALUE)
    if (record.end_time or record.time_limit != NO_VAL) and all(map(_is_giving_way, jobs)):
        return Rejected(Refusal.JOB_FINISHED, "the job is being preempted and will end when its grace time expires")
    if record.min_nodes == 0:
        return Rejected(Refusal.INVALID_NODE_COUNT)
    if record.cpus_per_task == 0:
        return Rejected(Refusal.INVALID_CPU_COUNT)
    if record.partition and not record.partition.strip(","):
        return Rejected(Refusal.INVALID_PARTITION_NAME)
    if throttle(record) is not None and not _is_all_that_waits(context.cluster, target, jobs[0]):
        return Rejected(
            Refusal.NOT_SUPPORTED,
            "ArrayTaskThrottle applies to a whole array; specify the array's job id without a task id",
        )
    return None


def refusal_of_devices(was: JobSpec, spec: JobSpec) -> Rejected | None:
    """Of new amounts that make a job one of another number of nodes: `Gres=gpu:1` does not replace `--gpus=4`, and
    the two together are four nodes."""
    for ask in valid_asks_of(spec):
        if ask not in valid_asks_of(was) and not _suits_nodes(ask, spec):
            text = f"a total of {ask.in_all} {ask.name} (TresPerJob) is inconsistent with the job's NumNodes and Gres"
            return Rejected(Refusal.INVALID_GRES, text)
    return None


def throttle(record: JobDescription) -> int | None:
    """How many tasks of an array are to run at a time, 0 for all; None where nothing is said."""
    found = _THROTTLE.fullmatch(record.array_inx or "")
    return min(int(found[1]), _MOST_TASKS) if found else None


def _suits_nodes(ask: Ask, spec: JobSpec) -> bool:
    if not ask.in_all or not ask.per_node:
        return not 0 < ask.in_all < spec.min_nodes
    return spec.min_nodes <= ask.in_all // ask.per_node <= (spec.max_nodes or max(spec.min_nodes, spec.num_tasks or 1))


def _is_giving_way(job: Job) -> bool:
    return job.state is JobState.RUNNING and bool(job.preempted_s)


def _is_all_that_waits(cluster: Cluster, target: Target, job: Job) -> bool:
    if job.array is None or job.array.job_id != target.job_id:
        return False
    waiting = (each for each in each_record_of(cluster, target.job_id) if each.is_pending)
    return target.tasks is None or not any(tasks_of(each) & ~target.tasks for each in waiting)
