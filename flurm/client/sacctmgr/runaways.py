"""`sacctmgr list runawayjobs`: jobs that have not ended in the history, and that their controller does not know.

They come of a state that was lost, and count as running in every report until somebody ends them.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

from flurm.bridge import states
from flurm.client import texts
from flurm.client.accounting import table
from flurm.client.accounting.asking import Accounts
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.sacctmgr.books import Book, field, read
from flurm.core.records.case import lowered
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType, ShowFlag
from protocol.dbd_constants import DbJobFlag, JobCondFlag

__all__ = ["end", "show"]

_YOUNG_S = 60
"""A job that is younger may not have reached the controller that is asked."""
_COLUMNS = (
    field("ID", -12, "jobid"),
    field("Name", 10, "jobname"),
    field("Partition", 10, "partition"),
    field("Cluster", 10, "cluster"),
    field("State", 10, "state", states.job_state),
    field("TimeSubmit", 19, "submit", texts.moment),
    field("TimeStart", 19, "start", texts.moment),
    field("TimeEnd", 19, "end", texts.moment),
)
_UNENDED = Book(
    Dbd.DBD_GET_JOBS_COND,
    lambda asked: wire.DbJobCond(
        cluster_list=[asked.cluster], db_flags=DbJobFlag.NOTSET, flags=JobCondFlag.RUNAWAY | JobCondFlag.NO_TRUNC
    ),
    {"cluster": ("cluster_list", lambda text: lowered(text).split(","))},
    lambda _: _COLUMNS,
    "all",
)


def show(words: list[str], asked: Accounts, home: Controller, options: Mapping[str, str | None]) -> list[wire.DbJob]:
    """Print those of one cluster, and give them. Raises ValueError."""
    cond, wanted = read(_UNENDED, words, asked)
    columns = table.chosen(wanted or _UNENDED.usual, _COLUMNS, submit="TimeSubmit", start="TimeStart", end="TimeEnd")
    cluster, *others = cond.cluster_list
    if others:
        raise ValueError("runaway jobs can be listed for only one cluster at a time")
    jobs, known = asked.items(_UNENDED.request, cond), _known_on(cluster, asked, home)
    until_s = time.time() - _YOUNG_S  # an id may have been given again since: its older records are runaways too
    found = [each for each in jobs if each.submit < min(until_s, known.get(each.jobid, until_s))]
    found.sort(key=lambda each: each.submit)
    if found:
        print(
            "NOTE: the controller has no record of these jobs. Committing sets each job's end time to its "
            "start time, so no usage is charged."
        )
        table.show(columns, found, options)
    else:
        print(f"Runaway Jobs: No runaway jobs found on cluster {cluster}")
    return found


def end(jobs: list[wire.DbJob], asked: Accounts) -> None:
    """Ask for it without a commit. Raises TurnedDown."""
    asked.ask(Dbd.DBD_FIX_RUNAWAY_JOB, wire.DbdJobs(jobs))


def _known_on(cluster: str, asked: Accounts, home: Controller) -> dict[int, int]:
    """When its jobs were submitted, by id. Raises ValueError."""
    records = asked.items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(0, [cluster]))
    if not (there := [each for each in records if each.name == cluster and each.control_port]):
        raise ValueError(f"cluster '{cluster}' has no registered controller")
    request = wire.JobInfoRequest(show_flags=int(ShowFlag.ALL | ShowFlag.LOCAL))
    try:
        listed = home.of_cluster(there[0]).fetch(wire.JobInfoResponse, MessageType.REQUEST_JOB_INFO, request)
    except Refused as error:
        raise ValueError(f"cannot get the job list from the controller of cluster '{cluster}': {error}") from error
    return {each.job_id: each.submit_time for each in listed.jobs}
