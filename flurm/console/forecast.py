"""The schedule forecast of `flurm plan`, assuming no new jobs and that all jobs run to their time limits."""

from __future__ import annotations

import time
from collections.abc import Iterable
from datetime import datetime
from itertools import takewhile

from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Job
from flurm.core.select.node_names import compress
from flurm.sched.diagnostics.what_if import NO_END_S, WhatIfSimulation, run_end_s
from flurm.sched.local_time import local_windows
from flurm.sched.policies import Policy
from flurm.sched.timeline import has_unlimited_time
from flurm.slurm.name_service import groups_of

MAX_COMPUTE_S = 10.0
"""Limits how long a forecast competes with the controller's other work."""
_ENDLESS_S = NO_END_S - 1
_END_LABELS = {NO_END_S: "suspended", _ENDLESS_S: "none"}


def forecast_schedule(
    cluster: Cluster, now_s: int, days: float, policies: Iterable[Policy], dampening: int = 1
) -> dict[str, object]:
    """Simulate the schedule for the next `days` and return it as JSON-compatible data.

    `rows` lists job runs and reservations by start time, up to `until`. `is_cut` means that the computation timed out.
    `waiting` counts the jobs still pending then, and `too_late` lists those that would miss their deadlines.
    """
    replay, until_s = WhatIfSimulation(cluster, now_s, policies, groups_of, dampening), now_s + int(days * 24 * 3600)
    deadline_s, is_truncated = time.monotonic() + MAX_COMPUTE_S, False
    for time_s in replay.iter_event_times(until_s=until_s):
        if is_truncated := time.monotonic() > deadline_s:
            until_s = time_s
            break
    jobs = (*replay.runs, *map(replay.cluster.jobs.__getitem__, replay.cluster.active))
    rows = [
        (job.start_s, _end_s(job), format_squeue_id(job), job.script.name, job.spec.user_name or "", job.node_names)
        for job in jobs
    ]
    for item in (item.as_of(now_s) for item in cluster.reservations.values()):
        for window in takewhile(lambda window: window[0] < until_s, local_windows(item, now_s)):
            rows.append(
                (*window, "reserved", item.name, ",".join(item.users + item.groups + item.accounts), item.nodes)
            )
    formatted = [
        {"start": _format_timestamp(start_s), "end": _END_LABELS.get(end_s) or _format_timestamp(end_s), "job": job,
         "name": name, "user": user, "nodes": compress(nodes)}
        for start_s, end_s, job, name, user, nodes in sorted(rows)
    ]  # fmt: skip
    waiting = sum(not replay.cluster.jobs[item].flags & JobFlag.REVOKED for item in replay.cluster.pending)
    too_late = [format_squeue_id(job) for job in replay.missed_deadline]
    return {
        "rows": formatted,
        "until": _format_timestamp(until_s),
        "is_cut": is_truncated,
        "waiting": waiting,
        "too_late": too_late,
    }


def _end_s(job: Job) -> int:
    """Return the job's forecast end time, or a sentinel if it is suspended or has no time limit.

    The two sentinels are far in the future, and `_END_LABELS` maps them to display text.
    """
    end_s = run_end_s(job)
    return _ENDLESS_S if end_s != NO_END_S and has_unlimited_time(job) else end_s


def _format_timestamp(time_s: int) -> str:
    """Format a time with its UTC offset, because the client may be in another time zone."""
    return datetime.fromtimestamp(time_s).astimezone().isoformat(" ", "minutes")
