"""Import of a job's limit overrides, implicit time limit and QOS.

For a job's QOS, time limit and each TRES, `job_state` records whether the user, a limit or an operator set it.
"""

from collections.abc import Iterable

from flurm.core.policy import admin_overrides
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Partition
from protocol.constants import NO_VAL
from protocol.messages import DbQosWithUsage
from protocol.messages.stepmgr import JobRecord

_SET_BY_LIMIT, _SET_BY_OPERATOR = 1, 0xFFFF


def with_limit_overrides(job: Job, record: JobRecord) -> Job:
    """Return the job with the values that an operator set marked as exempt from limits."""
    set_by = record.limit_set
    setters = {"time_limit_min": set_by.time, "qos": set_by.qos}
    setters |= zip(("min_cpus", "memory_per_node_mib"), set_by.tres, strict=False)
    fields = [name for name, setter in setters.items() if setter == _SET_BY_OPERATOR]
    return job.with_(spec=admin_overrides.update_overrides(job.spec, fields, by_operator=True))


def with_implicit_time_limit(job: Job, record: JobRecord, partition: Partition | None) -> Job:
    """Make a job that has neither --time nor a DefaultTime follow the maximum that its limits allow.

    slurmctld reports only the current value of that maximum. `partition` is the job's first partition.
    """
    is_from_limit = record.limit_set.time == _SET_BY_LIMIT and job.spec.time_min_min is None
    if (
        partition is None
        or partition.default_time_min is not None
        or not (record.time_limit == NO_VAL or is_from_limit)
    ):
        return job
    allowed = job.spec.time_limit_min if job.is_pending and is_from_limit else None
    return job.with_(spec=job.spec.with_(time_limit_min=allowed, takes_max_time=True))


def with_qos_choices(job: Job, qos_records: Iterable[DbQosWithUsage]) -> Job:
    """Split `--qos=a,b` into its QOS, highest priority first. A job with a single QOS is returned unchanged."""
    if len(names := (job.spec.qos or "").split(",")) < 2:
        return job
    priorities = {record.qos.name: record.qos.priority for record in qos_records}
    choices = tuple(sorted(map(ascii_lower, names), key=lambda name: -priorities.get(name, 0)))
    return job.with_(spec=job.spec.with_(qos=choices[0], qos_choices=choices))
