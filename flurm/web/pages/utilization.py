"""The page with the cluster's allocated GPUs, CPUs and memory over time, from the hourly sums that sreport uses."""

from collections import defaultdict
from collections.abc import Callable
from typing import Any, NamedTuple

from flurm.config.accounting import accounting_backend
from flurm.core.records.gres import GPU, MILLIGPU, MILLIGPUS_PER_GPU
from flurm.slurm.periods import HOUR_S, hour_start
from flurm.web.pages import filters, purged_jobs
from flurm.web.pages.charts import Chart, build_chart, format_decimal
from flurm.web.pages.nodes import Utilization
from flurm.web.pages.request import PageRequest
from protocol.constants import DbdMessageType
from protocol.messages import DbClusterAccounting, DbClusterCond


class Period(NamedTuple):
    """A time span, and the hours that one step of its charts averages."""

    hours: int
    step_hours: int


PERIODS = {"day": Period(24, 1), "week": Period(7 * 24, 1), "month": Period(30 * 24, 6)}
"""The allowed values of the `period` query parameter."""
_RESOURCES: dict[tuple[str, str], tuple[str, Callable[[float], str]]] = {
    ("gres", GPU): ("GPUs", lambda count: filters.format_gpus(round(count, 2))),
    ("cpu", ""): ("CPUs", format_decimal),
    ("mem", ""): ("Memory", filters.format_memory),
}
"""The name and the format of each TRES that has a chart."""


async def gather(page: PageRequest) -> None:
    """Fetch the period's hourly usage as the logged-in user. Raises PageError."""
    user, end_s = page.user, hour_start(page.context.now_s)
    if "hours" in page.gathered or user is None:
        return
    # With one more hour, the span never consists of whole days, for which the reply would have daily sums.
    start_s = end_s - (PERIODS[_selected_period(page)].hours + 1) * HOUR_S

    def build_filter(name: str) -> DbClusterCond:
        return DbClusterCond(cluster_list=[name], usage_start=start_s, usage_end=end_s, with_usage=1)

    clusters = await user.run_in_thread(
        lambda: purged_jobs.query_accounting(user, DbdMessageType.DBD_GET_CLUSTERS, build_filter)
    )
    page.gathered["hours"] = [hour for cluster in clusters for hour in cluster.accounting_list or ()]


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the page."""
    name = _selected_period(page)
    return {
        "load": Utilization(page.viewer.nodes(page.context)),
        "period": name,
        "periods": PERIODS,
        "charts": build_usage_charts(page.gathered.get("hours", []), PERIODS[name], hour_start(page.context.now_s)),
        "has_accounting": accounting_backend(page.context.config) != "nobody",
    }


def build_usage_charts(hours: list[DbClusterAccounting], period: Period, end_s: int) -> list[Chart]:
    """Return a chart of each resource that the cluster had in the period. The mean starts with its first record."""
    start_s, step_s, charts = end_s - period.hours * HOUR_S, period.step_hours * HOUR_S, []
    by_tres = defaultdict[tuple[str, str], list[DbClusterAccounting]](list)
    for row in hours:
        if start_s <= row.period_start < end_s:
            by_tres[row.tres_rec.type or "", row.tres_rec.name or ""].append(row)
    for key, (name, format_amount) in _RESOURCES.items():
        rows = by_tres[key]
        if not any(row.tres_rec.count or row.alloc_secs for row in rows):
            continue
        means = dict.fromkeys(range(start_s, end_s, step_s), 0.0)
        held = [(row.period_start, float(row.alloc_secs)) for row in rows]
        if key == ("gres", GPU):
            held += [(row.period_start, row.alloc_secs / MILLIGPUS_PER_GPU) for row in by_tres["gres", MILLIGPU]]
        for hour_s, held_s in held:
            means[hour_s - (hour_s - start_s) % step_s] += held_s / step_s
        points = [(float(time_s), mean) for from_s, mean in means.items() for time_s in (from_s, from_s + step_s)]
        total = max(rows, key=lambda row: row.period_start).tres_rec.count
        mean = sum(held_s for _, held_s in held) / (end_s - min(row.period_start for row in rows))
        charts.append(build_chart(name, points, total, format_amount)._replace(last=format_amount(mean)))
    return charts


def _selected_period(page: PageRequest) -> str:
    return page.query["period"] if page.query.get("period") in PERIODS else "day"
