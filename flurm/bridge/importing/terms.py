"""How a slurmctld's job stands to its limits: exceptions that operators made, a time that it left open, its QOS.

`job_state` says of a job's QOS, time and each TRES who has set it: its user, a limit, or an operator.
"""

from __future__ import annotations

from collections.abc import Iterable

from flurm.core.policy import waivers
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from protocol.constants import NO_VAL
from protocol.messages import DbQosWithUsage
from protocol.messages.stepmgr import JobRecord

__all__ = ["with_one_qos", "with_open_time", "with_waivers"]

_BY_A_LIMIT, _BY_AN_OPERATOR = 1, 0xFFFF


def with_waivers(job: Job, record: JobRecord) -> Job:
    """The job, exempt from the limits on what an operator has set in it."""
    by = record.limit_set
    setters = {"time_limit_min": by.time, "qos": by.qos}
    setters |= zip(("min_cpus", "memory_per_node_mib"), by.tres, strict=False)
    fields = [name for name, setter in setters.items() if setter == _BY_AN_OPERATOR]
    return job.with_(spec=waivers.after_a_change(job.spec, fields, by_operator=True))


def with_open_time(job: Job, record: JobRecord, first: Partition | None) -> Job:
    """A job that has named no time and got no DefaultTime is told with what its limits allow now: it follows them."""
    is_of_a_limit = record.limit_set.time == _BY_A_LIMIT and job.spec.time_min_min is None
    if first is None or first.default_time_min is not None or not (record.time_limit == NO_VAL or is_of_a_limit):
        return job
    allowed = job.spec.time_limit_min if job.is_pending and is_of_a_limit else None
    return job.with_(spec=job.spec.with_(time_limit_min=allowed, takes_max_time=True))


def with_one_qos(job: Job, known: Iterable[DbQosWithUsage]) -> Job:
    """Of `--qos=a,b` the one with the highest priority, which slurmctld tries first."""
    priorities = {each.qos.name: each.qos.priority for each in known}
    best = max((job.spec.qos or "").split(","), key=lambda name: priorities.get(name, 0))
    return job.with_(spec=job.spec.with_(qos=best))
