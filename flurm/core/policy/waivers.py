"""What an operator sets in a job holds though its user could not have asked for it: that is how a site makes an
exception for one job. It lasts until somebody else changes what it was made for."""

from collections.abc import Collection

from flurm.core.places.wanted import Wanted
from flurm.core.policy.limits import Bound, Measure
from flurm.core.policy.tres import WALL
from flurm.core.records.jobs import JobSpec
from flurm.core.records.registry import CPU, MEMORY

TIME, QOS = "time", "qos"
_WHOSE = frozenset({"account", "qos", "partitions"})
_SIZE = _WHOSE | {*Wanted._fields} - {"time_limit_min"}
_WAIVERS = (
    # its name, the fields by which an operator makes it, those by which anybody else ends it
    (TIME, {"time_limit_min"}, _WHOSE | {"time_limit_min"}),
    ("cpu", {"min_cpus", "num_tasks"}, _SIZE),
    ("mem", {"memory_per_cpu_mib", "memory_per_node_mib"}, _SIZE),
    (QOS, {"qos"}, frozenset({"account", "qos"})),
)
_AMOUNTS = Measure.SIZE, Measure.SIZE_ON_A_NODE, Measure.LEAST_SIZE, Measure.HELD


def after_a_change(spec: JobSpec, fields: Collection[str], *, by_operator: bool) -> JobSpec:
    """The job with the waivers that it has once these fields were changed."""
    if by_operator:
        names = (name for name, making, _ in _WAIVERS if name in spec.waivers or not making.isdisjoint(fields))
    else:
        names = (name for name, _, ending in _WAIVERS if name in spec.waivers and ending.isdisjoint(fields))
    return spec.with_(waivers=tuple(names))


def is_waived(bound: Bound, waivers: tuple[str, ...]) -> bool:
    """Whether a limit does not hold for a job. Those on the minutes of a TRES and on numbers of jobs always do."""
    if bound.tres == WALL:
        return TIME in waivers and bound.limit.measure is Measure.MINUTES
    return {CPU: "cpu", MEMORY: "mem"}.get(bound.tres) in waivers and bound.limit.measure in _AMOUNTS
