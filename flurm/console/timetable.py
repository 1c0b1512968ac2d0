"""What the next days would bring if no job came and each ran to its time limit (`flurm plan`)."""

from __future__ import annotations

import time
from collections.abc import Iterable
from datetime import datetime
from itertools import takewhile

from flurm.bridge.users import groups_of
from flurm.core.jobs.arrays import shown_id
from flurm.core.places.names import compress
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Job
from flurm.sched.calendars import windows
from flurm.sched.policies import Policy
from flurm.sched.replay import NO_END_S, Replay, end_of
from flurm.sched.timeline import is_endless

MOST_WORK_S = 10.0
"""The controller has other things to do."""
_ENDLESS_S = NO_END_S - 1
_NO_ENDS = {NO_END_S: "suspended", _ENDLESS_S: "none"}


def timetable(
    cluster: Cluster, now_s: int, days: float, policies: Iterable[Policy], dampening: int = 1
) -> dict[str, object]:
    """Runs and reservations by their starts, how far that goes, how many jobs still wait then, and which would
    miss their deadlines."""
    replay, until_s = Replay(cluster, now_s, policies, groups_of, dampening), now_s + int(days * 24 * 3600)
    enough_s, is_cut = time.monotonic() + MOST_WORK_S, False
    for moment_s in replay.moments(until_s=until_s):
        if is_cut := time.monotonic() > enough_s:
            until_s = moment_s
            break
    jobs = (*replay.runs, *map(replay.cluster.jobs.__getitem__, replay.cluster.active))
    rows = [
        (job.start_s, _end_s(job), shown_id(job), job.script.name, job.spec.user_name or "", job.node_names)
        for job in jobs
    ]
    for each in (each.at(now_s) for each in cluster.reservations.values()):
        for window in takewhile(lambda window: window[0] < until_s, windows(each, now_s)):
            rows.append(
                (*window, "reserved", each.name, ",".join(each.users + each.groups + each.accounts), each.nodes)
            )
    shown = [
        {"start": _stamp(start_s), "end": _NO_ENDS.get(end_s) or _stamp(end_s), "job": job,
         "name": name, "user": user, "nodes": compress(nodes)}
        for start_s, end_s, job, name, user, nodes in sorted(rows)
    ]  # fmt: skip
    waiting = sum(not replay.cluster.jobs[each].flags & JobFlag.REVOKED for each in replay.cluster.pending)
    too_late = [shown_id(job) for job in replay.too_late]
    return {"rows": shown, "until": _stamp(until_s), "is_cut": is_cut, "waiting": waiting, "too_late": too_late}


def _end_s(job: Job) -> int:
    end_s = end_of(job)
    return _ENDLESS_S if end_s != NO_END_S and is_endless(job) else end_s


def _stamp(moment_s: int) -> str:
    """With its offset: the reader may be in another zone."""
    return datetime.fromtimestamp(moment_s).astimezone().isoformat(" ", "minutes")
