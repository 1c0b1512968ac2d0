"""GPU and CPU hours by user or account, as `flurm usage` and the usage page show them.

The hours are summed from the records of the jobs' runs, which accounting cuts at the edges of the range as it does for
`sacct --truncate --duplicates`. The hourly sums of sreport would lack the current hour.
"""

import time
from collections import Counter
from collections.abc import Iterator
from datetime import date
from typing import NamedTuple

from flurm.client.accounting.connection import AccountingClient
from flurm.client.formatting import user_name
from flurm.client.history.accounting import count_recorded_gpus
from flurm.core.records.registry import CPU
from flurm.slurm.periods import HOUR_S, day_start, month_start
from flurm.slurm.times import parse_timestamp
from flurm.slurm.tres import parse_amounts
from flurm.util.safe_csv import format_csv
from protocol.constants import DbdMessageType
from protocol.dbd_constants import JobCondFlag
from protocol.job_history import Fold, Selection, find_totals
from protocol.job_options import parse_duration_s
from protocol.messages import DbJob, DbJobCond

PERIODS = {"day": "Today", "week": "This week", "month": "This month"}
GROUPINGS = ("user", "account")
PRIVATE_NOTICE = "PrivateData leaves out the hours of jobs that you may not see"
MIN_SLICE_S, MAX_SLICES = 24 * HOUR_S, 31
"""A range is fetched in slices, so that not all of its records are in memory at once."""


class TimeRange(NamedTuple):
    """The seconds from `start_s` up to, but not including, `end_s`."""

    start_s: int
    end_s: int

    def describe(self) -> str:
        """Return the range in local time."""
        return " to ".join(time.strftime("%Y-%m-%d %H:%M", time.localtime(edge_s)) for edge_s in self)


class Hours(NamedTuple):
    """The hours allocated to a user or account. `gpu_hours` is None if accounting does not track GPUs."""

    name: str
    gpu_hours: float | None
    cpu_hours: float


class UsageReport(NamedTuple):
    """The hours of each user or account, with the most GPU hours first."""

    range: TimeRange
    by: str
    rows: list[Hours]
    total: Hours

    def to_csv(self) -> str:
        """Return the rows under a header. They have no total, which a spreadsheet would add to its own sum."""
        return format_csv([(self.by, "gpu_hours", "cpu_hours"), *self.rows])


def select_range(
    now_s: int, period: str | None = None, since: str | None = None, until: str | None = None
) -> TimeRange:
    """Return the current day, week or month up to now, or the range between two times. Raises ValueError."""
    if period and (since or until):
        raise ValueError("give either a day, week or month, or the start and end of a range")
    if until and not since:
        raise ValueError("a range with an end also needs a start")
    if since:
        start_s, end_s = _parse_time(since, now_s), min(now_s, _parse_time(until, now_s) if until else now_s)
        if start_s >= end_s:
            raise ValueError("the range must start in the past, and before its end")
        return TimeRange(start_s, end_s)
    monday_s = day_start(now_s, -date.fromtimestamp(now_s).weekday())
    starts = {"day": day_start(now_s), "week": monday_s, "month": month_start(now_s)}
    if (period := period or "month") not in starts:
        raise ValueError(f"the period must be one of {', '.join(starts)}")
    return TimeRange(starts[period], now_s)


def _parse_time(text: str, now_s: int) -> int:
    try:
        age_s = parse_duration_s(text[:100])
        return max(1, parse_timestamp(text[:100], now_s, past=True) if age_s is None else now_s - age_s)
    except ValueError, OverflowError:
        raise ValueError(f"invalid time {text[:40]!r}: write 2030-01-31, 2030-01-31T16:00, or an age as 30d") from None


def fetch_usage(client: AccountingClient, time_range: TimeRange, by: str, only_uid: int | None = None) -> UsageReport:
    """Sum the hours of the runs that the client may see, or those of one user. `by` is one of `GROUPINGS`."""
    tres_ids = {name: number for number, name in client.tres.items()}
    gpu_s, cpu_s = dict[str, float](), Counter[str]()
    for run, elapsed_s in _fetch_runs(client, time_range, only_uid):
        name = (run.user or user_name(run.uid, str(run.uid))) if by == "user" else (run.account or "")
        gpu_s[name] = gpu_s.get(name, 0) + elapsed_s * count_recorded_gpus(run.tres_alloc_str, tres_ids)
        cpu_s[name] += elapsed_s * parse_amounts(run.tres_alloc_str).get(CPU, 0)

    def to_hours(name: str, gpu_s: float, cpu_s: float) -> Hours:
        return Hours(name, round(gpu_s / HOUR_S, 4) if "gres/gpu" in tres_ids else None, round(cpu_s / HOUR_S, 4))

    names = sorted(cpu_s, key=lambda name: (-gpu_s[name], -cpu_s[name], name))
    rows = [to_hours(name, gpu_s[name], cpu_s[name]) for name in names]
    return UsageReport(time_range, by, rows, to_hours("total", sum(gpu_s.values()), cpu_s.total()))


def _fetch_runs(client: AccountingClient, time_range: TimeRange, only_uid: int | None) -> Iterator[tuple[DbJob, int]]:
    """Yield the records of the runs in each slice of the range, with the seconds there that each stands for."""
    start_s, end_s = time_range
    slice_s = usual_slice_s = max(MIN_SLICE_S, (end_s - start_s) // MAX_SLICES + 1)
    flags = JobCondFlag.DUP | JobCondFlag.NO_STEP | JobCondFlag.NO_DEFAULT_USAGE
    while end_s > start_s:
        cond = DbJobCond(cluster_list=[client.cluster], flags=flags, usage_start=max(start_s, end_s - slice_s))
        cond.usage_end, end_s = end_s, cond.usage_start
        cond.format_list = Selection(fold=Fold.USAGE).to_format_list()
        if only_uid is not None:
            cond.userid_list = [str(only_uid)]
        records = client.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond)
        slice_s = usual_slice_s if records else 2 * slice_s  # Each idle day would cost a request.
        for record in records:
            elapsed_s = record.elapsed
            if totals := find_totals(record):  # This server folds records, so that the rest needs no slices.
                elapsed_s, slice_s = totals.elapsed_s, time_range.end_s - start_s
            if elapsed_s and record.tres_alloc_str:
                yield record, elapsed_s
        del records  # The next slice needs the memory.
