"""The timetable: what runs, what is planned and what is reserved, as bars over the next hours."""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Any, NamedTuple

from flurm.core.jobs.arrays import shown_id
from flurm.core.places.names import compress
from flurm.core.records.jobs import Job
from flurm.sched.calendars import utc_offset_s, windows
from flurm.sched.replay import NO_END_S, end_of
from flurm.web.pages import rows
from flurm.web.pages.queue import PAGE, name_filter
from flurm.web.pages.visit import Visit
from flurm.web.viewer import listed

__all__ = ["gather", "view"]

HOUR_S = 3600
SPANS = {"1": 600, "6": HOUR_S, "24": 4 * HOUR_S, "72": 12 * HOUR_S, "168": 24 * HOUR_S}
"""What `hours` in the address may name -> seconds between the marks of the axis."""
MOST_WINDOWS = 50


class Line(NamedTuple):
    """A run of a job, or a reservation with all its times."""

    label: str
    url: str
    name: str
    user: str
    nodes: str
    tone: str
    windows: list[tuple[int, int]]


async def gather(visit: Visit) -> None:
    """What was last foreseen."""
    visit.gathered["foreseen"] = await visit.site.foresight.newest(visit.context.cluster, visit.context.now_s)


def view(visit: Visit) -> dict[str, Any]:
    """Of all jobs, or of the users, accounts and partitions that the address names."""
    context, foreseen, is_named = visit.context, visit.gathered["foreseen"], name_filter(visit.query)
    hours = visit.query["hours"] if visit.query.get("hours") in SPANS else "24"
    until_s = context.now_s + int(hours) * HOUR_S
    runs = [
        job
        for job in listed(context, foreseen.runs if foreseen else ())
        if job.start_s < until_s and end_of(job) > context.now_s and is_named(job)
    ]
    runs.sort(key=lambda job: job.end_s if _runs_now(visit, job) else 0)  # what is planned first, as it begins
    seen = {node.name for node in visit.viewer.nodes(context)}
    before = visit.before(len(runs), PAGE)
    return {
        "foreseen": foreseen,
        "lines": [
            *_reserved(visit, until_s, seen),
            *(_line(visit, job, seen, until_s) for job in runs[before : before + PAGE]),
        ],
        "before": before,
        "total": len(runs),
        "per_page": PAGE,
        "hours": hours,
        "spans": SPANS,
        "until_s": until_s,
        "marks": list(_marks(context.now_s, until_s, SPANS[hours])),
    }


def _runs_now(visit: Visit, job: Job) -> bool:
    cluster = visit.context.cluster
    return job.id in cluster.active and cluster.jobs[job.id].start_s == job.start_s


def _line(visit: Visit, job: Job, seen: set[str], until_s: int) -> Line:
    stands = end_of(job) == NO_END_S
    tone = "runs" if _runs_now(visit, job) and not stands else "waits"
    name, end_s = (f"(suspended) {job.script.name}", until_s) if stands else (job.script.name, job.end_s)
    nodes = compress([name for name in job.node_names if name in seen])
    return Line(shown_id(job), rows.url_of(job), name, rows.user_of(job), nodes, tone, [(job.start_s, end_s)])


def _reserved(visit: Visit, until_s: int, seen: set[str]) -> Iterator[Line]:
    for each in visit.viewer.reservations(visit.context):
        coming = takewhile(lambda window: window[0] < until_s, windows(each, visit.context.now_s))
        if shown := list(islice(coming, MOST_WINDOWS)):
            whose, nodes = ",".join(each.users + each.groups + each.accounts), [n for n in each.nodes if n in seen]
            yield Line("reserved", "/reservations", each.name, whose, compress(nodes), "kept", shown)


def _marks(now_s: int, until_s: int, step_s: int) -> Iterator[tuple[int, str]]:
    """Round times by the clock on the wall; midnight goes by its day."""
    first_s = now_s + step_s - (now_s + utc_offset_s(now_s)) % step_s
    for moment_s in range(first_s, until_s, step_s):
        when = time.localtime(moment_s)
        yield moment_s, time.strftime("%a" if when[3:5] == (0, 0) else "%H:%M", when)
