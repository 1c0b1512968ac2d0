"""Operator overrides of limits for a single job.

A value that an operator sets applies even if the job's owner could not have requested it. The override lasts until a
non-operator changes a related field.
"""

from collections.abc import Collection

from flurm.core.policy.assoc_qos_limits import AppliedLimit, Measure
from flurm.core.policy.tres import WALL
from flurm.core.records.jobs import JobSpec
from flurm.core.records.registry import CPU, MEMORY
from flurm.core.select.request import ResourceRequest

TIME, QOS = "time", "qos"
_LIMIT_KEY_FIELDS = frozenset({"account", "qos", "partitions"})
_SIZE_FIELDS = _LIMIT_KEY_FIELDS | {*ResourceRequest._fields} - {"time_limit_min"}
_OVERRIDES = (
    # (name, fields whose change by an operator creates it, fields whose change by anyone else ends it)
    (TIME, {"time_limit_min"}, _LIMIT_KEY_FIELDS | {"time_limit_min"}),
    ("cpu", {"min_cpus", "num_tasks"}, _SIZE_FIELDS),
    ("mem", {"memory_per_cpu_mib", "memory_per_node_mib"}, _SIZE_FIELDS),
    (QOS, {"qos"}, frozenset({"account", "qos"})),
)
_AMOUNT_MEASURES = Measure.SIZE, Measure.SIZE_PER_NODE, Measure.MIN_SIZE, Measure.HELD


def update_overrides(spec: JobSpec, fields: Collection[str], *, by_operator: bool) -> JobSpec:
    """Update which limits a job is exempt from after an update has changed these `fields`.

    An operator who sets the time, CPUs, memory or QOS creates an exemption. A related change by anyone else ends it.
    """
    if by_operator:
        names = (
            name for name, creating, _ in _OVERRIDES if name in spec.limit_overrides or not creating.isdisjoint(fields)
        )
    else:
        names = (name for name, _, ending in _OVERRIDES if name in spec.limit_overrides and ending.isdisjoint(fields))
    return spec.with_(limit_overrides=tuple(names))


def is_overridden(bound: AppliedLimit, overrides: tuple[str, ...]) -> bool:
    """Return whether values that an operator set exempt a job from an association or QOS limit.

    `overrides` names those values, such as "time", "cpu" or "mem". TRES-minute and job count limits always apply.
    """
    if bound.tres == WALL:
        return TIME in overrides and bound.limit.measure is Measure.MINUTES
    return {CPU: "cpu", MEMORY: "mem"}.get(bound.tres) in overrides and bound.limit.measure in _AMOUNT_MEASURES
