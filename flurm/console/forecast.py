"""The schedule forecast of `flurm plan`, assuming no new jobs and that all jobs run to their time limits."""

import time
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import takewhile

from flurm.console.views import PlanRow, describe_plan, list_unknown
from flurm.core.jobs.arrays import format_squeue_id
from flurm.core.jobs.unknown_times import OpenRun, is_start_unknown
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Job
from flurm.core.select.node_names import compress
from flurm.sched.diagnostics.pending_reason import has_unknown_end
from flurm.sched.diagnostics.what_if import NO_END_S, WhatIfSimulation, run_end_s
from flurm.sched.local_time import local_windows
from flurm.sched.policies import Policy
from flurm.sched.timeline import has_unlimited_time
from flurm.slurm.name_service import groups_of

MAX_COMPUTE_S = 10.0
"""Limits how long a forecast competes with the controller's other work."""


def forecast_schedule(
    cluster: Cluster, now_s: int, days: float, policies: Iterable[Policy], dampening: int = 1
) -> dict[str, object]:
    """Simulate the schedule for the next `days`, and return the result of `describe_plan`."""
    replay, horizon_s = WhatIfSimulation(cluster, now_s, policies, groups_of, dampening), now_s + int(days * 24 * 3600)
    deadline_s = time.monotonic() + MAX_COMPUTE_S
    cut_s = replay.run_until(horizon_s, lambda: time.monotonic() > deadline_s)
    until_s = horizon_s if cut_s is None else cut_s
    runs = replay.started_runs()
    open_runs = [OpenRun(job.end_s, job.node_names) for job in runs if has_unknown_end(job)]
    first_end_s = min((run.end_s for run in open_runs), default=NO_END_S)
    rows = [_job_row(job, open_runs if job.start_s >= first_end_s else []) for job in runs]
    rows += _reservation_rows(cluster, now_s, until_s)
    # The simulation records no reasons, so these are the present ones.
    pending = (
        cluster.jobs.get(item) or replay.cluster.jobs[item]
        for item in replay.cluster.pending
        if not replay.cluster.jobs[item].flags & JobFlag.REVOKED
    )
    waiting = Counter(str(job.reason) for job in pending)
    too_late = map(format_squeue_id, replay.missed_deadline)
    return describe_plan(rows, until_s, waiting, too_late=too_late, is_cut=cut_s is not None)


def _job_row(job: Job, open_runs: list[OpenRun]) -> PlanRow:
    end: int | str = run_end_s(job)
    if end == NO_END_S:
        end = "suspended"
    elif has_unlimited_time(job):
        end = "none"
    unknown = list_unknown(
        is_start_unknown(job.start_s, job.node_names, open_runs), isinstance(end, int) and has_unknown_end(job)
    )
    user = job.spec.user_name or ""
    return PlanRow(job.start_s, end, format_squeue_id(job), job.script.name, user, compress(job.node_names), unknown)


def _reservation_rows(cluster: Cluster, now_s: int, until_s: int) -> Iterator[PlanRow]:
    """Yield each occurrence of a reservation that starts before `until_s`."""
    for item in (item.as_of(now_s) for item in cluster.reservations.values()):
        owners = ",".join(item.users + item.groups + item.accounts)
        for start_s, end_s in takewhile(lambda window: window[0] < until_s, local_windows(item, now_s)):
            yield PlanRow(start_s, end_s, "reserved", item.name, owners, compress(item.nodes))
