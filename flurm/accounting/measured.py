"""What tasks have used (`flurm.core.records.used`), as nodes tell it and as it is reported on."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from flurm.core.records.registry import ENERGY, STANDARD_TRES
from flurm.core.records.used import MOST, NOTHING_USED, Gauge, Used
from protocol.constants import INFINITE64, NO_VAL64
from protocol.messages import DbStepStats, JobAccounting

__all__ = ["from_wire", "pad", "stats_of", "to_wire"]

_PARTS = ("tot", "max", "max_nodeid", "max_taskid", "min", "min_nodeid", "min_taskid")
_FIELDS = {way: [f"tres_usage_{way}_{part}" for part in _PARTS] for way in ("in", "out")}
_IDS = range(1, len(STANDARD_TRES) + 1)


def from_wire(told: JobAccounting) -> Used:
    """Of the standard TRES, those that were measured."""
    gauges = {
        (tres, way): Gauge(tres, way, total, (most, *places[:2]), tuple(places[2:]))
        for way, names in _FIELDS.items()
        for tres, total, most, *places in zip(told.tres_ids, *(getattr(told, name) for name in names), strict=False)
        if total < MOST and tres in _IDS
    }
    user_us, system_us = told.user_cpu_sec * 10**6 + told.user_cpu_usec, told.sys_cpu_sec * 10**6 + told.sys_cpu_usec
    return Used(min(user_us, MOST), min(system_us, MOST), tuple(gauges.values()))


def stats_of(told: JobAccounting, tasks: int) -> DbStepStats:
    """As sacct and sstat show it, with the means of so many tasks."""

    def text(amounts: list[int], by: int = 1) -> str:
        return ",".join([f"{i}={n // by}" for i, n in zip(told.tres_ids, amounts, strict=False) if n < NO_VAL64])

    tasks = max(tasks, 1)
    return DbStepStats(
        told.act_cpufreq / tasks,
        told.energy_consumed_energy,
        tres_usage_in_ave=text(told.tres_usage_in_tot, tasks),
        tres_usage_out_ave=text(told.tres_usage_out_tot, tasks),
        **{name: text(getattr(told, name)) for names in _FIELDS.values() for name in names},
    )


def to_wire(used: Used) -> JobAccounting:
    """An empty record where nothing was measured."""
    if used == NOTHING_USED:
        return JobAccounting()
    told = JobAccounting(1, *divmod(used.user_us, 10**6), *divmod(used.system_us, 10**6), tres_ids=list(_IDS))
    for name in (*_FIELDS["in"], *_FIELDS["out"]):
        setattr(told, name, [INFINITE64] * len(_IDS))
    for each in used.gauges:
        for name, amount in zip(_FIELDS[each.way], (each.total, *each.most, *each.least), strict=True):
            getattr(told, name)[each.tres - 1] = amount
        if (each.tres, each.way) == (ENERGY, "in"):
            told.energy_consumed_energy = each.total
    return told


def pad(usage: JobAccounting, tres_ids: Iterable[int]) -> JobAccounting:
    """Add a "not measured" entry for each of these TRES that the usage arrays lack.

    Slurm adds up the usage of several nodes by position, and assumes that each array covers all of the cluster's TRES.
    """
    missing = [each for each in tres_ids if each not in usage.tres_ids]
    if not (usage.tres_ids and missing):
        return usage
    arrays = {name: getattr(usage, name) + [INFINITE64] * len(missing) for names in _FIELDS.values() for name in names}
    return replace(usage, tres_ids=usage.tres_ids + missing, **arrays)
