"""Converts the measured resource usage of steps between core records and Slurm's jobacct records."""

from collections.abc import Container, Iterable

from msgspec.structs import replace

from flurm.core.records.registry import ENERGY, STANDARD_TRES, Tres
from flurm.core.records.step_usage import MAX_USAGE, NO_USAGE, StepUsage, TresUsage
from protocol import messages as wire
from protocol.constants import INFINITE64, NO_VAL64
from protocol.messages import DbStepStats, JobAccounting

_STATISTICS = ("tot", "max", "max_nodeid", "max_taskid", "min", "min_nodeid", "min_taskid")
_FIELDS = {direction: [f"tres_usage_{direction}_{part}" for part in _STATISTICS] for direction in ("in", "out")}
_STANDARD_TRES_IDS = range(1, len(STANDARD_TRES) + 1)


def from_wire(jobacct: JobAccounting, other_ids: Container[int] = ()) -> StepUsage:
    """Convert a jobacct record to a step's usage, keeping the measured TRES that are standard or in `other_ids`."""
    gauges = {
        (tres, direction): TresUsage(tres, direction, total, (maximum, *rest[:2]), tuple(rest[2:]))
        for direction, names in _FIELDS.items()
        for tres, total, maximum, *rest in zip(
            jobacct.tres_ids, *(getattr(jobacct, name) for name in names), strict=False
        )
        if total < MAX_USAGE and (tres in _STANDARD_TRES_IDS or tres in other_ids)
    }
    user_us, system_us = (
        jobacct.user_cpu_sec * 10**6 + jobacct.user_cpu_usec,
        jobacct.sys_cpu_sec * 10**6 + jobacct.sys_cpu_usec,
    )
    return StepUsage(min(user_us, MAX_USAGE), min(system_us, MAX_USAGE), tuple(gauges.values()))


def to_step_stats(jobacct: JobAccounting, tasks: int) -> DbStepStats:
    """Return the step statistics that sacct and sstat show, with averages taken over `tasks`."""

    def format_amounts(amounts: list[int], divisor: int = 1) -> str:
        """Format the measured amounts, each divided by `divisor`, as a TRES string."""
        return ",".join(
            [f"{i}={n // divisor}" for i, n in zip(jobacct.tres_ids, amounts, strict=False) if n < NO_VAL64]
        )

    tasks = max(tasks, 1)
    return DbStepStats(
        jobacct.act_cpufreq / tasks,
        jobacct.energy_consumed_energy,
        tres_usage_in_ave=format_amounts(jobacct.tres_usage_in_tot, tasks),
        tres_usage_out_ave=format_amounts(jobacct.tres_usage_out_tot, tasks),
        **{name: format_amounts(getattr(jobacct, name)) for names in _FIELDS.values() for name in names},
    )


def to_wire(used: StepUsage) -> JobAccounting:
    """Convert a step's usage to a jobacct record, which is empty if nothing was measured."""
    if used == NO_USAGE:
        return JobAccounting()
    tres_ids = list(dict.fromkeys([*_STANDARD_TRES_IDS, *[gauge.tres for gauge in used.gauges]]))
    jobacct = JobAccounting(1, *divmod(used.user_us, 10**6), *divmod(used.system_us, 10**6), tres_ids=tres_ids)
    for name in (*_FIELDS["in"], *_FIELDS["out"]):
        setattr(jobacct, name, [INFINITE64] * len(tres_ids))
    for gauge in used.gauges:
        position = tres_ids.index(gauge.tres)
        for name, amount in zip(_FIELDS[gauge.direction], (gauge.total, *gauge.maximum, *gauge.minimum), strict=True):
            getattr(jobacct, name)[position] = amount
        if (gauge.tres, gauge.direction) == (ENERGY, "in"):
            jobacct.energy_consumed_energy = gauge.total
    return jobacct


def pad_tres_arrays(usage: JobAccounting, tres_ids: Iterable[int]) -> JobAccounting:
    """Add a "not measured" entry for each of these TRES that the usage arrays lack.

    Slurm adds up the usage of several nodes by position, and assumes that each array covers all of the cluster's TRES.
    """
    missing = [tres_id for tres_id in tres_ids if tres_id not in usage.tres_ids]
    if not (usage.tres_ids and missing):
        return usage
    arrays = {name: getattr(usage, name) + [INFINITE64] * len(missing) for names in _FIELDS.values() for name in names}
    return replace(usage, tres_ids=usage.tres_ids + missing, **arrays)


def tres_record(row: Tres, count: int = 0, seconds: int = 0) -> wire.DbTresNoalloc:
    """Return the wire record of a TRES with the given count and allocated seconds."""
    kind, _, name = row.name.partition("/")
    return wire.DbTresNoalloc(seconds, count, row.id, name or None, kind)
