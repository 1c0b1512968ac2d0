"""Columns for a step's measured resource usage, shown by sstat while it runs and by sacct afterwards."""

from collections.abc import Callable, Mapping
from typing import Protocol

from flurm.client.accounting.table import Column
from flurm.client.accounting.units import format_size
from flurm.client.job_fields.task_layout import format_cpu_freq
from flurm.core.records.registry import CPU, DISK, MEMORY, PAGES, VIRTUAL_MEMORY
from flurm.slurm.times import format_full_duration
from flurm.slurm.tres import parse_amounts
from protocol import hostlist
from protocol.constants import NO_VAL
from protocol.messages.dbd_jobs import DbStep

Formatter = Callable[[int], object] | None
"""None formats the value as a size in the selected display unit."""
_SIZE_TRES = (MEMORY, VIRTUAL_MEMORY, PAGES, DISK)


class UsageRow(Protocol):
    """An output row of sacct or sstat, as needed by usage columns such as MaxRSS."""

    @property
    def step(self) -> DbStep | None:
        """The row's step, or None on a job's row, where the usage columns are empty."""

    @property
    def unit(self) -> str:
        """The display unit for sizes."""

    @property
    def tres_names(self) -> Mapping[int, str]:
        """TRES names by id."""


def _usage_by_tres(row: UsageRow, field: str) -> dict[int, int]:
    """Return the measured values of the step's `tres_usage_<field>` statistic by TRES id."""
    parsed = parse_amounts(getattr(row.step.stats, f"tres_usage_{field}")) if row.step else {}
    return {tres_id: usage for tres_id, usage in parsed.items() if usage >= 0}


def _node_or_task(row: UsageRow, field: str, index: int) -> object:
    """Return the name of the step's node at `index` for a node field, otherwise the task id `index`."""
    is_node = row.step and field.endswith("nodeid")
    return "".join(hostlist.expand(row.step.nodes)[index : index + 1]) if row.step and is_node else index


def _single_tres_column(title: str, width: int, field: str, tres_id: int, formatter: Formatter) -> Column:
    """Return a sacct or sstat column for the `tres_usage_<field>` statistic of one TRES.

    Without a `formatter`, the value is shown as a size.
    """

    def format_cell(row: UsageRow) -> object:
        """Return the row's usage value, node or task for this TRES, or None if it was not measured."""
        if (usage := _usage_by_tres(row, field).get(tres_id)) is None:
            return None
        if field.endswith("id"):
            return _node_or_task(row, field, usage)
        return formatter(usage) if formatter else format_size(usage, "", row.unit)

    return Column(title, width, format_cell)


def _statistic_columns(
    name: str, widths: tuple[int, int, int, int], field: str, tres_id: int, formatter: Formatter
) -> list[Column]:
    """Return four columns for a TRES: its maximum or minimum, the node and task that had it, and the average."""
    direction, _, statistic = field.partition("_")
    return [
        _single_tres_column(f"{statistic.title()}{name}", widths[0], field, tres_id, formatter),
        _single_tres_column(f"{statistic.title()}{name}Node", widths[1], f"{field}_nodeid", tres_id, None),
        _single_tres_column(f"{statistic.title()}{name}Task", widths[2], f"{field}_taskid", tres_id, None),
        _single_tres_column(f"Ave{name}", widths[3], f"{direction}_ave", tres_id, formatter),
    ]


def _all_tres_column(direction: str, statistic: str, width: int) -> Column:
    """Return a TRESUsage column that shows one statistic for every TRES, such as `cpu=00:00:01,mem=8K`."""
    field = f"{direction}_{statistic}".lower().replace("node", "_nodeid").replace("task", "_taskid")

    def format_usage(row: UsageRow, tres_id: int, usage: int) -> object:
        """Format one TRES's statistic as a node, task ID, CPU time, size or plain number."""
        if field.endswith("id"):
            return _node_or_task(row, field, usage)
        return (
            _format_cpu_time(usage)
            if tres_id == CPU
            else format_size(usage, "", row.unit)
            if tres_id in _SIZE_TRES or row.tres_names.get(tres_id) == "gres/gpumem"
            else usage
        )

    def format_cell(row: UsageRow) -> str:
        """Return the row's statistic for every measured TRES as sorted `name=value` pairs."""
        usage = _usage_by_tres(row, field).items()
        return ",".join(
            sorted(f"{row.tres_names.get(tres_id, tres_id)}={format_usage(row, tres_id, n)}" for tres_id, n in usage)
        )

    return Column(f"TRESUsage{direction}{statistic}", width + len(direction), format_cell)


def _format_cpu_time(milliseconds: int) -> str:
    """Format CPU time as `[days-]HH:MM:SS`, dropping fractions of a second."""
    return format_full_duration(milliseconds // 1000)


def _cpu_freq_column(title: str, width: int, suffix: str) -> Column:
    """Return a column for a step's requested CPU frequency. `suffix` is "min", "max" or "gov"."""

    def format_cell(row: UsageRow) -> str:
        """Return the step's requested CPU frequency or governor, or `Unknown` if there is none."""
        frequency = getattr(row.step, f"req_cpufreq_{suffix}", NO_VAL)
        return "Unknown" if frequency == NO_VAL else format_cpu_freq(frequency)

    return Column(title, width, format_cell)


def disk_columns(formatter: Formatter) -> list[Column]:
    """Return the disk read and write columns, which sacct and sstat format differently."""
    return [
        *_statistic_columns("DiskRead", (12, 15, 15, 14), "in_max", DISK, formatter),
        *_statistic_columns("DiskWrite", (12, 16, 16, 14), "out_max", DISK, formatter),
    ]


USAGE_COLUMNS = (
    *_statistic_columns("CPU", (10, 10, 10, 10), "in_min", CPU, _format_cpu_time),
    *_statistic_columns("RSS", (10, 10, 10, 10), "in_max", MEMORY, None),
    *_statistic_columns("VMSize", (10, 14, 14, 10), "in_max", VIRTUAL_MEMORY, None),
    *_statistic_columns("Pages", (8, 12, 14, 10), "in_max", PAGES, None),
    *(
        _all_tres_column(direction, statistic, 16 if len(statistic) > 3 else 12)
        for direction in ("In", "Out")
        for statistic in ("Ave", "Max", "MaxNode", "MaxTask", "Min", "MinNode", "MinTask", "Tot")
    ),
)
CPU_FREQ_COLUMNS = (
    Column("AveCPUFreq", 10, lambda row: row.step and format_cpu_freq(int(row.step.stats.act_cpufreq))),
    _cpu_freq_column("ReqCPUFreq", 10, "max"),
    _cpu_freq_column("ReqCPUFreqGov", 13, "gov"),
    _cpu_freq_column("ReqCPUFreqMax", 13, "max"),
    _cpu_freq_column("ReqCPUFreqMin", 13, "min"),
)
