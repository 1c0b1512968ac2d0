"""The page of an array or a sweep. Only its owner and root see the parameters and metrics, or retry its tasks."""

from functools import partial, reduce
from itertools import islice
from operator import or_
from typing import Any, NamedTuple

from starlette.responses import RedirectResponse, Response

from flurm.client.errors import CommandError, RpcError
from flurm.client.rerun.submission import Submission, fetch_submission_text
from flurm.client.sweeps.parameters import Sweep
from flurm.client.sweeps.results import ResultTable, build_table, format_value
from flurm.client.sweeps.summary import STATES
from flurm.client.sweeps.task_result import TaskResult
from flurm.client.sync.upload import confirm_snapshot
from flurm.core.records.bits import bit_indexes
from flurm.slurm.provenance import RETRIES, Link, Provenance, with_link
from flurm.web.pages import results, rows
from flurm.web.pages.array_failures import fetch_last_lines
from flurm.web.pages.array_retries import find_retries
from flurm.web.pages.array_tasks import ArrayTasks, load_array, task_ids
from flurm.web.pages.handlers import Form
from flurm.web.pages.request import PageError, PageRequest
from flurm.web.pages.submit import wait_for_job
from flurm.web.pages.user_client import UserClient
from protocol.constants import MessageType
from protocol.messages import JobInfo, SubmitResponse

ALWAYS_REFRESH = True
PAGE_SIZE = 100
MAX_SORTED = 2000
"""Sorting needs the metrics of all selected tasks. Of more than these, only the visible ones are read."""
MAX_CAUSES = 20
_CSS_CLASSES = dict(zip(STATES, ("runs", "waits", "waits", "good", "bad", "calm"), strict=True))


class _Selection(NamedTuple):
    """The number of tasks that match the filters, and records for those whose results are needed."""

    total: int
    offset: int
    records: list[JobInfo]

    @property
    def is_sortable(self) -> bool:
        return self.total <= MAX_SORTED


async def gather(page: PageRequest) -> None:
    """Load the array in the URL, and for its owner the results of the selected tasks. Raises PageError."""
    array, retries = await load_array(page), {}
    if (is_owner := results.may_see_results(page, array.records[0])) and array.summary.select("failed"):
        retries, lines = await find_retries(page, array), await fetch_last_lines(page, array)
        array = array._replace(summary=await page.compute(partial(array.summary.split_failures, lines)))
    page.gathered |= {"array": array, "retries": retries}
    selection = page.gathered["selection"] = await page.compute(lambda: _select_tasks(page, array))
    page.gathered["results"] = page.gathered["curves"] = None
    if is_owner:
        await _fetch_results(page, array, selection)


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the array page."""
    array, selection, cached = (page.gathered[name] for name in ("array", "selection", "results"))
    summary, job = array.summary, array.records[0]
    table = _with_results(build_table(selection.records, Sweep(), {}), cached)
    if selection.is_sortable:
        table = _sort(table, page.query.get("sort", "task"))
        table = table._replace(tasks=table.tasks[selection.offset : selection.offset + PAGE_SIZE])
    has_notes = any(row.note for row in table.tasks)
    task_rows = [[*map(format_value, table.cells(row)[:-1]), row.note] for row in table.tasks]
    is_owner = results.may_see_results(page, array.records[0])
    paused = filter(rows.is_paused, array.records)
    loading_notes = ["Loading the results …"] if is_owner else []
    return {
        "array": array,
        "job": job,
        "owner": rows.owner_name(job),
        "counts": summary.counts,
        "size": summary.select().bit_count(),
        "css_classes": _CSS_CLASSES,
        "causes": {
            state: [group for group in summary.groups if group.state == state][:MAX_CAUSES]
            for state in ("failed", "pending")
        },
        "retries": {job_id: tasks.bit_count() for job_id, tasks in page.gathered["retries"].items()},
        "retryable": _select_retryable(array, page.gathered["retries"]).bit_count() if is_owner else 0,
        "link": Provenance.parse(job.script.submit_line).link if is_owner else None,
        "can_pause": any(rows.can_pause(record, page.context.cluster) for record in array.records),
        "can_continue": any("continue" in rows.JobRow(task, page.context).actions for task in islice(paused, 1)),
        "may_cancel": page.user is not None and page.context.may_modify(job),
        "is_owner": is_owner,
        "notes": cached.notes if cached else loading_notes,
        "columns": table.columns if has_notes else table.columns[:-1],
        "rows": task_rows if has_notes else [cells[:-1] for cells in task_rows],
        "curves": page.gathered["curves"],
        "hidden": results.list_hidden_tasks(page),
        "max_overlaid": results.MAX_OVERLAID_TASKS,
        "selection": selection,
        "per_page": PAGE_SIZE,
    }


async def retry_failed(page: PageRequest, form: Form) -> Response:
    """Submit an array's failed tasks as a new array, as `flurm retry` does, and go to its page. Raises PageError."""
    user, array = page.require_user(), await load_array(page)
    if not results.may_see_results(page, array.records[0]):
        raise PageError(403, "Only the array's owner and root can retry its tasks", "Nothing was submitted.")
    if not array.summary.select("failed"):
        raise PageError(409, "No task of this array has failed", "Nothing was submitted.")
    retries = await find_retries(page, array)
    if not (failed := _select_retryable(array, retries)):  # The button was on a page that is out of date.
        return RedirectResponse(f"/arrays/{max(retries)}", 303)

    def submit() -> SubmitResponse:
        client = UserClient(user)
        if (text := fetch_submission_text(array.id, client)) is None:
            raise CommandError("its script is no longer stored")
        request = Submission.parse(text).build_request(list(bit_indexes(failed)))
        request.submit_line = with_link(request.submit_line, Link(RETRIES, array.id))
        confirm_snapshot(request, client)
        return client.fetch(SubmitResponse, MessageType.REQUEST_SUBMIT_BATCH_JOB, request)

    try:
        job_id = await wait_for_job(page, await user.run_in_thread(submit))
    except (CommandError, RpcError) as error:
        raise PageError(409, "Could not retry the failed tasks", f"Array {array.id}: {_explain(error)}.") from None
    return RedirectResponse(f"/arrays/{job_id}", 303)


def _select_retryable(array: ArrayTasks, retries: dict[int, int]) -> int:
    """Return the failed tasks that no retry has."""
    return array.summary.select("failed") & ~reduce(or_, retries.values(), 0)


def _explain(error: CommandError | RpcError) -> str:
    return (isinstance(error, RpcError) and error.message) or str(error)


def _select_tasks(page: PageRequest, array: ArrayTasks) -> _Selection:
    """Apply the `state`, `cause` and `page` query parameters."""
    tasks = array.summary.select(page.query.get("state", ""), page.query.get("cause", ""))
    offset = page.list_offset(total := tasks.bit_count(), PAGE_SIZE)
    ids = bit_indexes(tasks)
    wanted = set(ids if total <= MAX_SORTED else islice(ids, offset, offset + PAGE_SIZE))
    # The controller's records come first, and replace those of accounting.
    by_task = {task: job for job in reversed(array.records) for task in task_ids(job) if task in wanted}
    records = [results.to_job_info(by_task[task], task) for task in sorted(by_task)]
    return _Selection(total, offset, records)


async def _fetch_results(page: PageRequest, array: ArrayTasks, selection: _Selection) -> None:
    """Store the table of `flurm results` and the charts for the selected tasks, as far as they have arrived."""
    filters = page.query.get("state"), page.query.get("cause"), 0 if selection.is_sortable else selection.offset
    key = array.id, filters, not array.summary.unfinished
    table: ResultTable | None = ResultTable([], [], [], [])
    if selection.records:
        table = await results.fetch_results(page, key, selection.records, follows_retries=True)
    page.gathered["results"] = table
    page.gathered["curves"] = await results.fetch_charts(page, key, table, is_overlay=True)


def _with_results(table: ResultTable, cached: ResultTable | None) -> ResultTable:
    """Add the cached parameters and metrics to the current tasks and states, which the counts must match."""
    if cached is None:
        return table
    by_number = {results.task_number(row.task): row for row in cached.tasks}

    def complete(row: TaskResult) -> TaskResult:
        known = by_number.get(results.task_number(row.task), row)
        is_retry = known.task != row.task
        return known if is_retry else known._replace(state=row.state)

    return cached._replace(tasks=[*map(complete, table.tasks)])


def _sort(table: ResultTable, sort: str) -> ResultTable:
    """Order the table by a column, or in reverse after a "-". A column may not have been reported yet."""
    column = sort if sort in table.columns else sort.removeprefix("-")
    return table.sorted_by(column, descending=column != sort) if column in table.columns else table
