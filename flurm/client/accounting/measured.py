"""Columns of what the tasks of a step have used: sstat shows them while it runs, sacct when it has ended."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from flurm.accounting.tres import amounts
from flurm.bridge.times import full_span
from flurm.client.accounting.amounts import amount
from flurm.client.accounting.table import Column
from flurm.client.job_fields.layout import speed_text
from flurm.core.records.registry import CPU, DISK, MEMORY, PAGES, VIRTUAL_MEMORY
from protocol import hostlist
from protocol.constants import NO_VAL
from protocol.messages import DbStep

__all__ = ["MEASURED", "SPEEDS", "disks"]

Written = Callable[[int], object] | None
"""None stands for a size, in the unit that was asked for."""
_SIZES = (MEMORY, VIRTUAL_MEMORY, PAGES, DISK)


class Line(Protocol):
    """What these columns are shown of."""

    @property
    def step(self) -> DbStep | None:
        """None on the line of a job, where they are empty."""

    @property
    def unit(self) -> str:
        """Of sizes."""

    @property
    def tres_names(self) -> Mapping[int, str]:
        """By id."""


def _found(line: Line, field: str) -> dict[int, int]:
    told = amounts(getattr(line.step.stats, f"tres_usage_{field}")) if line.step else {}
    return {kind: found for kind, found in told.items() if found >= 0}


def _place(line: Line, field: str, number: int) -> object:
    """A task, or the name of one of the step's nodes."""
    is_node = line.step and field.endswith("nodeid")
    return "".join(hostlist.expand(line.step.nodes)[number : number + 1]) if line.step and is_node else number


def _one(title: str, width: int, field: str, kind: int, written: Written) -> Column:
    def value(line: Line) -> object:
        if (found := _found(line, field).get(kind)) is None:
            return None
        if field.endswith("id"):
            return _place(line, field, found)
        return written(found) if written else amount(found, "", line.unit)

    return Column(title, width, value)


def _extremes(name: str, widths: tuple[int, int, int, int], field: str, kind: int, written: Written) -> list[Column]:
    way, _, which = field.partition("_")
    return [
        _one(f"{which.title()}{name}", widths[0], field, kind, written),
        _one(f"{which.title()}{name}Node", widths[1], f"{field}_nodeid", kind, None),
        _one(f"{which.title()}{name}Task", widths[2], f"{field}_taskid", kind, None),
        _one(f"Ave{name}", widths[3], f"{way}_ave", kind, written),
    ]


def _all(way: str, which: str, width: int) -> Column:
    """`cpu=00:00:01,mem=8K`."""
    field = f"{way}_{which}".lower().replace("node", "_nodeid").replace("task", "_taskid")

    def written(line: Line, kind: int, found: int) -> object:
        if field.endswith("id"):
            return _place(line, field, found)
        return _time(found) if kind == CPU else amount(found, "", line.unit) if kind in _SIZES else found

    def value(line: Line) -> str:
        found = _found(line, field).items()
        return ",".join(sorted(f"{line.tres_names.get(kind, kind)}={written(line, kind, n)}" for kind, n in found))

    return Column(f"TRESUsage{way}{which}", width + len(way), value)


def _time(milliseconds: int) -> str:
    return full_span(milliseconds // 1000)


def _speed(title: str, width: int, which: str) -> Column:
    def value(line: Line) -> str:
        speed = getattr(line.step, f"req_cpufreq_{which}", NO_VAL)
        return "Unknown" if speed == NO_VAL else speed_text(speed)

    return Column(title, width, value)


def disks(written: Written) -> list[Column]:
    """Those of bytes read and written, which the two commands write differently."""
    return [
        *_extremes("DiskRead", (12, 15, 15, 14), "in_max", DISK, written),
        *_extremes("DiskWrite", (12, 16, 16, 14), "out_max", DISK, written),
    ]


MEASURED = (
    *_extremes("CPU", (10, 10, 10, 10), "in_min", CPU, _time),
    *_extremes("RSS", (10, 10, 10, 10), "in_max", MEMORY, None),
    *_extremes("VMSize", (10, 14, 14, 10), "in_max", VIRTUAL_MEMORY, None),
    *_extremes("Pages", (8, 12, 14, 10), "in_max", PAGES, None),
    *(
        _all(way, which, 16 if len(which) > 3 else 12)
        for way in ("In", "Out")
        for which in ("Ave", "Max", "MaxNode", "MaxTask", "Min", "MinNode", "MinTask", "Tot")
    ),
)
SPEEDS = (
    Column("AveCPUFreq", 10, lambda line: line.step and speed_text(int(line.step.stats.act_cpufreq))),
    _speed("ReqCPUFreq", 10, "max"),
    _speed("ReqCPUFreqGov", 13, "gov"),
    _speed("ReqCPUFreqMax", 13, "max"),
    _speed("ReqCPUFreqMin", 13, "min"),
)
