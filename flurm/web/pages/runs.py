"""The run history on the job page, which is the query of `flurm why` made as the logged-in user."""

from collections.abc import AsyncIterator, Iterator
from itertools import chain
from typing import NamedTuple

import anyio.from_thread
from starlette.responses import Response, StreamingResponse

from flurm.client.history.query import fetch_runs, job_history
from flurm.client.history.report import JobHistory, RunInfo, describe_usage
from flurm.client.output.sources import NODE_UNREACHABLE, SourceError, Sources
from flurm.client.output.spans import Position, Span
from flurm.client.output.tail import locate_run
from flurm.core.jobs.arrays import format_job_id
from flurm.core.records.fault_tolerance import RunCause
from flurm.core.records.jobs import Job
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages import purged_jobs
from flurm.web.pages.probes import NodeProbes, NodeQueryError
from flurm.web.pages.request import PageError, PageRequest
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.dbd_constants import JobCondFlag
from protocol.errno import Errno
from protocol.hostlist import fold
from protocol.schema import Record

RECENT_TTL_S, TTL_S = 5.0, 60.0
"""Accounting and the nodes may still add to the history of a job that has just changed."""


class RunRow(NamedTuple):
    """A run with the texts that the job page shows for it."""

    run: RunInfo
    nodes: str
    usage: str
    css_class: str


def run_rows(history: JobHistory | None) -> list[RunRow]:
    """Return the rows of the job page's list of runs."""
    return [
        RunRow(run, fold(run.nodes), describe_usage(run), _css_class(RunCause(run.cause)))
        for run in (history.runs if history else ())
    ]


def _css_class(cause: RunCause) -> str:
    return "bad" if cause.is_failure else "good" if cause is RunCause.COMPLETED else "waits"


async def with_earlier_runs(page: PageRequest, job: Job) -> Job:
    """Add the runs to the record from accounting of a job that ended between two runs, which names no node."""
    if job.node_names or not job.restarts:
        return job
    if "earlier runs" not in page.gathered:
        source = WebSource(user := page.require_user(), page.site.probes, job)
        known = (await user.run_in_thread(lambda: fetch_runs(source, job.id, _task_id(job)))).get(job.id)
        page.gathered["earlier runs"] = known.runs if known else ()
    return job.with_(runs=page.gathered["earlier runs"])


async def fetch_history(page: PageRequest, job: Job) -> JobHistory | None:
    """Return the job's cached history, or None if it has none or the query is still in progress."""
    if (user := page.user) is None or not (job.restarts or (job.state.is_finished and job.node_names)):
        return None
    source, task_id = WebSource(user, page.site.probes, job), _task_id(job)

    async def fetch(previous: JobHistory | None) -> JobHistory | None:
        try:  # The page already shows the output of a job's only run.
            return await user.run_in_thread(lambda: job_history(source, job.id, task_id, output=job.restarts > 0))
        except PersistentRpcError:  # The user has too many requests in progress.
            return previous

    changed_s = job.end_s if job.state.is_finished else max(job.queued_s, 0 if job.is_pending else job.start_s)
    ttl_s = RECENT_TTL_S if page.context.now_s < changed_s + TTL_S else TTL_S
    key = user.uid, job.id, job.submit_s, job.restarts, job.state
    history: JobHistory | None = await page.site.histories.get(key, fetch, ttl_s)
    return history


async def send_output(page: PageRequest, job: Job, stream: str) -> Response:
    """Stream all output of the ended run in the query, from its own node or a copy. Raises PageError."""
    user, number = page.require_user(), page.query["run"]
    if user.uid != 0 and not page.context.owns(job):
        raise PageError(403, "Only the job's owner and root can read the output of each run")
    source = WebSource(user, page.site.probes, job)

    def start_reading() -> Iterator[bytes]:
        known = fetch_runs(source, job.id, _task_id(job)).get(job.id)
        run = next((run for run in known.runs if str(run.number + 1) == number), None) if known else None
        if known is None or run is None or not known.is_batch:
            raise PageError(404, "The job has no such run")
        if isinstance(found := locate_run(source.output, known, run, stream), str):
            raise PageError(404, "The run's output is not available", found)
        chunks = Span(found.file, Position(found.start), found.end).read_new(lambda: None)
        try:
            return chain([next(chunks, b"")], chunks)
        except SourceError as error:
            reason = NodeQueryError(found.file.part.host, error.number)
            raise PageError(404, "The run's output is not available", str(reason)) from None

    chunks = await user.run_in_thread(start_reading)

    async def read_chunks() -> AsyncIterator[bytes]:
        while (chunk := await user.run_in_thread(lambda: next(chunks, None))) is not None:
            yield chunk

    disposition = f'attachment; filename="job-{format_job_id(job)}-run-{number}.{stream.removeprefix("std")}"'
    return StreamingResponse(read_chunks(), media_type="text/plain", headers={"Content-Disposition": disposition})


def _task_id(job: Job) -> int | None:
    """Return the task ID that narrows a query for the task that has its array's job ID."""
    return job.array.task_id if job.array and job.array.job_id == job.id else None


class WebSource:
    """The `HistorySource` of a logged-in user, for use on a worker thread."""

    def __init__(self, user: HttpUser, probes: NodeProbes, job: Job) -> None:
        """Sign the requests to nodes as the owner of `job`, if the user is that owner or root."""
        self.uid, self._user, self._probes, self._job = user.uid, user, probes, job
        self.tres_ids = {name: row.id for name, row in user.system.env.published.cluster.registry.tres.items()}
        self.output = Sources(self._call_node, find_holders=probes.find_holders)

    def ask_controller(self, request: wire.ForwardData) -> str | None:
        """Return the controller's JSON reply, or None if it refuses."""
        try:
            return self._user.fetch(wire.BatchScript, MessageType.REQUEST_FORWARD_DATA, request).data
        except PersistentRpcError:
            return None

    def ask_accounting(self, selector: wire.SelectedStep, flags: JobCondFlag) -> list[wire.DbJob]:
        """Return the matching job records, or none if accounting is unavailable."""
        try:
            return purged_jobs.query_jobs(self._user, flags, step_list=[selector])
        except PageError:
            return []

    def _call_node(self, name: str, msg_type: int, request: Record) -> Record | int:
        if self.uid not in (0, self._job.spec.user_id):  # The request is signed as the job's owner.
            return Errno.ESLURM_USER_ID_MISSING
        node = self._user.system.env.published.cluster.nodes.get(name)
        if node is None or not node.is_up:
            return NODE_UNREACHABLE
        return anyio.from_thread.run(self._probes.query, name, msg_type, request, self._job)
