"""The schedule page, which shows running jobs, planned jobs and reservations on a timeline."""

import time
from collections import defaultdict
from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Any, NamedTuple

from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.records.bits import as_mask
from flurm.core.records.jobs import Job
from flurm.core.select.node_names import compress
from flurm.sched.diagnostics.pending_reason import has_unknown_end
from flurm.sched.diagnostics.what_if import NO_END_S, run_end_s
from flurm.sched.local_time import local_windows, utc_offset_s
from flurm.web.pages import rows
from flurm.web.pages.queue import PAGE_SIZE, name_filter
from flurm.web.pages.request import PageRequest
from flurm.web.viewer import filter_visible_jobs

HOUR_S = 3600
SPANS = {"1": 600, "6": HOUR_S, "24": 4 * HOUR_S, "72": 12 * HOUR_S, "168": 24 * HOUR_S}
"""Maps each allowed value of the `hours` query parameter to the seconds between axis ticks."""
MAX_WINDOWS, MAX_UNPLANNED = 50, 50


class ScheduleRow(NamedTuple):
    """A timeline row: one run of a job, or a reservation with all its time windows."""

    label: str
    url: str
    name: str
    user: str
    nodes: str
    css_class: str
    windows: list[tuple[int, int]]
    is_end_unknown: bool = False


async def gather(page: PageRequest) -> None:
    """Store the latest schedule forecast in the request, for the timeline page."""
    page.gathered["forecast"] = await page.site.forecasts.get_latest(page.context.cluster, page.context.now_s)


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the timeline, optionally filtered by user, account and partition."""
    context, forecast, matches_names = page.context, page.gathered["forecast"], name_filter(page.query)
    hours = page.query["hours"] if page.query.get("hours") in SPANS else "24"
    until_s = context.now_s + int(hours) * HOUR_S
    runs = [
        job
        for job in filter_visible_jobs(context, forecast.runs if forecast else ())
        if job.start_s < until_s and run_end_s(job) > context.now_s and matches_names(job)
    ]
    # Planned jobs come first, in order of start time.
    runs.sort(key=lambda job: job.end_s if _is_current_run(page, job) else 0)
    unplanned = list(islice(_unplanned_jobs(page, runs), MAX_UNPLANNED + 1)) if forecast else []
    visible_nodes = {node.name for node in page.viewer.nodes(context)}
    offset = page.list_offset(len(runs), PAGE_SIZE)
    return {
        "forecast": forecast,
        "unplanned": [rows.JobRow(job, context) for job in unplanned[:MAX_UNPLANNED]],
        "has_more_unplanned": len(unplanned) > MAX_UNPLANNED,
        "rows": [
            *_reservation_rows(page, until_s, visible_nodes),
            *(_job_row(page, job, visible_nodes, until_s) for job in runs[offset : offset + PAGE_SIZE]),
        ],
        "offset": offset,
        "total": len(runs),
        "per_page": PAGE_SIZE,
        "hours": hours,
        "hour_options": SPANS,
        "until_s": until_s,
        "ticks": list(_axis_ticks(context.now_s, until_s, SPANS[hours])),
    }


def _unplanned_jobs(page: PageRequest, runs: list[Job]) -> Iterator[Job]:
    """Yield the pending jobs that have no run on the timeline, such as those that a quota or a hold blocks."""
    matches_names, planned = name_filter(page.query), {job.id for job in runs}
    planned_tasks = defaultdict[int, int](int)
    for array in (job.array for job in runs if job.array):
        planned_tasks[array.job_id] |= 1 << (array.task_id or 0)
    groups = page.site.job_groups.visible_groups(page.context)
    pending = (job for first, jobs, _ in groups if first.is_pending and matches_names(first) for job in jobs)
    for job in (job for job in pending if job.id not in planned):
        if job.array is None:
            yield job
        else:
            waiting = as_mask(job.array.waiting & ~planned_tasks[job.array.job_id])
            yield job.with_(array=job.array.with_(waiting=waiting))


def _is_current_run(page: PageRequest, job: Job) -> bool:
    """Return whether a forecast run is the job's present run instead of a predicted one."""
    cluster = page.context.cluster
    return job.id in cluster.active and cluster.jobs[job.id].start_s == job.start_s


def _job_row(page: PageRequest, job: Job, visible_nodes: set[str], until_s: int) -> ScheduleRow:
    """Build the schedule timeline's row for a running or planned job, naming only visible nodes.

    A suspended job extends to `until_s`, the end of the timeline.
    """
    is_suspended = run_end_s(job) == NO_END_S
    css_class = "runs" if _is_current_run(page, job) and not is_suspended else "waits"
    name, end_s = (f"(suspended) {job.script.name}", until_s) if is_suspended else (job.script.name, job.end_s)
    nodes = compress([name for name in job.node_names if name in visible_nodes])
    return ScheduleRow(
        format_squeue_id(job),
        rows.job_url(job),
        name,
        rows.owner_name(job),
        nodes,
        css_class,
        [(job.start_s, end_s)],
        is_suspended or has_unknown_end(job),
    )


def _reservation_rows(page: PageRequest, until_s: int, visible_nodes: set[str]) -> Iterator[ScheduleRow]:
    """Yield a schedule timeline row for each visible reservation with a window before `until_s`."""
    for reservation in page.viewer.reservations(page.context):
        upcoming = takewhile(lambda window: window[0] < until_s, local_windows(reservation, page.context.now_s))
        if shown := list(islice(upcoming, MAX_WINDOWS)):
            owners, nodes = (
                ",".join(reservation.users + reservation.groups + reservation.accounts),
                [n for n in reservation.nodes if n in visible_nodes],
            )
            yield ScheduleRow("reserved", "/reservations", reservation.name, owners, compress(nodes), "kept", shown)


def _axis_ticks(now_s: int, until_s: int, step_s: int) -> Iterator[tuple[int, str]]:
    """Yield (time, label) at round local times. Midnight is labelled with the weekday."""
    first_s = now_s + step_s - (now_s + utc_offset_s(now_s)) % step_s
    for time_s in range(first_s, until_s, step_s):
        local_time = time.localtime(time_s)
        yield time_s, time.strftime("%a" if local_time[3:5] == (0, 0) else "%H:%M", local_time)
