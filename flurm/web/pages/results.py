"""The parameters, metrics and curves of a job or of an array's tasks, read with the code of `flurm results`."""

from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import NamedTuple

from flurm.client.errors import CommandError, RpcError
from flurm.client.sweeps.curves import CurveReader
from flurm.client.sweeps.results import ResultTable, fetch_latest_table, fetch_table
from flurm.core.records.jobs import Job
from flurm.web.auth import PersistentRpcError
from flurm.web.pages import job_files
from flurm.web.pages.curve_charts import CurveChart, build_curve_charts
from flurm.web.pages.request import PageRequest
from flurm.web.pages.user_client import UserClient
from protocol.constants import NO_VAL
from protocol.curve_summary import AXES
from protocol.curves import MAX_BUCKETS, MAX_CURVES, MAX_DIRECTORIES, ReadCurves
from protocol.messages import JobInfo

TABLE_TTL_S, TABLE_WAIT_S, CURVES_TTL_S, CURVES_WAIT_S = 5.0, 1.5, 2.0, 0.2
MAX_OVERLAID_TASKS, MAX_OVERLAYS, OVERLAY_POINTS = MAX_DIRECTORIES, 6, 6400
"""The tasks of an overlay share `OVERLAY_POINTS`."""
_ERRORS = (CommandError, RpcError, PersistentRpcError)


class Charts(NamedTuple):
    """The charts of some jobs, the names of all their numeric metrics, and how many files are still being read."""

    charts: list[CurveChart]
    names: list[str]
    unread: int


def may_see_results(page: PageRequest, job: Job) -> bool:
    """Return whether the user is the job's owner or root."""
    return page.user is not None and (page.user.uid == 0 or page.context.owns(job))


def to_job_info(job: Job, task: int | None) -> JobInfo:
    """Return as much of the record of a job, or of one of its array tasks, as the table of results needs."""
    return JobInfo(
        job_id=job.id, user_id=job.spec.user_id, job_state=job.state, batch_flag=1, batch_host=job.batch_host,
        array_job_id=job.array.job_id if job.array else 0, array_task_id=NO_VAL if task is None else task,
        work_dir=job.script.work_dir, submit_time=job.submit_s, restart_cnt=job.restarts,
    )  # fmt: skip


async def fetch_results(
    page: PageRequest, key: Hashable, records: Sequence[JobInfo], *, follows_retries: bool
) -> ResultTable | None:
    """Return the cached table of `flurm results`, or None until there is one. It waits for no long file."""
    client, fetch = UserClient(page.require_user()), fetch_latest_table if follows_retries else fetch_table

    def read(reader: CurveReader, previous: ResultTable | None) -> ResultTable:
        try:
            return fetch(records, client, partial(reader.read, wanted=ReadCurves([], "", work_s=0.1)))
        except _ERRORS as error:
            return (previous or ResultTable([], [], [], []))._replace(notes=[f"cannot read the results: {error}"])

    return await _read_cached(page, ("table", key), read, TABLE_TTL_S, TABLE_WAIT_S)


async def fetch_job_result(page: PageRequest, job: Job) -> ResultTable | None:
    """Return the table with a job's own row, if the user may see it and it could have any values."""
    task = job.array.task_id if job.array else None
    if not may_see_results(page, job) or (task is None and (job.array or not job_files.directory_of(job))):
        return None
    key = job.id, job.submit_s, job.restarts, job.state
    return await fetch_results(page, key, [to_job_info(job, task)], follows_retries=False)


def list_hidden_tasks(page: PageRequest) -> list[str]:
    """Return the numbers of the tasks that `?hide=` leaves out of the charts."""
    return sorted({task for task in page.query.get("hide", "").split(",")[:MAX_OVERLAID_TASKS] if task.isdecimal()})


def task_number(name: str) -> str:
    """Return the "3" of "12_3", which a task shares with its retries."""
    return name.rpartition("_")[2]


async def fetch_charts(
    page: PageRequest, key: Hashable, table: ResultTable | None, *, is_overlay: bool
) -> Charts | None:
    """Return the cached charts of a table's first rows, or None if there are none yet.

    They obey `?scale=log`, and an overlay also `?metric=` and `?hide=`.
    """
    if table is None or not table.curve_files:
        return None
    hidden, is_log = list_hidden_tasks(page) if is_overlay else [], page.query.get("scale") == "log"
    shown = (row.task for row in table.tasks[:MAX_OVERLAID_TASKS] if task_number(row.task) not in hidden)
    files = {name: table.curve_files[name] for name in shown if name in table.curve_files}
    wanted = ReadCurves([], "", MAX_BUCKETS)
    if is_overlay:
        wanted.max_buckets = min(MAX_BUCKETS, max(32, OVERLAY_POINTS // len(table.curve_files)))
        wanted.max_curves, wanted.only = MAX_OVERLAYS, page.query.get("metric", "")[:1000]

    def read(reader: CurveReader, previous: Charts | None) -> Charts:
        found = reader.read(list(files.values()), wanted)
        contents = {label: found[file.job_id].content for label, file in files.items() if file.job_id in found}
        values = (item for content in contents.values() for item in content.values.items())
        names = dict.fromkeys(name for name, value in values if type(value) in (int, float) and name not in AXES)
        charts = build_curve_charts(contents, has_bands=not is_overlay, is_log=is_log)[: wanted.max_curves]
        return Charts(charts, list(names)[:MAX_CURVES], sum(not content.is_complete for content in contents.values()))

    return await _read_cached(page, ("charts", key, wanted.only, is_log, *hidden), read, CURVES_TTL_S, CURVES_WAIT_S)


async def _read_cached[T](
    page: PageRequest, key: Hashable, read: Callable[[CurveReader, T | None], T], ttl_s: float, max_wait_s: float
) -> T | None:
    """Call `read` in the background, each time with the same reader and its previous result."""
    user = page.require_user()

    async def fetch(previous: tuple[CurveReader, T | None] | None) -> tuple[CurveReader, T | None]:
        reader, value = previous or (CurveReader(UserClient(user)), None)
        try:
            return reader, await user.run_in_thread(lambda: read(reader, value))
        except _ERRORS:  # The user has too many requests in progress, or the controller has no leader.
            return reader, value

    cached: tuple[CurveReader, T | None] | None = await page.site.results.get((user.uid, key), fetch, ttl_s, max_wait_s)
    return cached[1] if cached else None
