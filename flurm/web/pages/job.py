"""The job page. Only users who may fetch the batch script see the script, paths, output and usage."""

import os
import time
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

from starlette.responses import Response, StreamingResponse

from flurm.bridge.authorization import nodes_hidden_from_caller
from flurm.bridge.context import Context
from flurm.bridge.jobs.will_run import explain_for_caller
from flurm.core.jobs.arrays import cancelled_placeholder, format_job_id, sorted_records
from flurm.core.jobs.lifecycle import OUT_OF_MEMORY
from flurm.core.jobs.targets import Target
from flurm.core.outcome import is_operator
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.gres import GPU_NAMES, gres_totals
from flurm.core.records.jobs import Job
from flurm.core.records.wait_status import describe_signal
from flurm.core.select.node_names import compress
from flurm.rest.tables.common import format_step_id
from flurm.slurm.provenance import Provenance
from flurm.slurm.step_ids import to_wire
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages import job_files, purged_jobs, results, rows, runs
from flurm.web.pages.charts import build_charts
from flurm.web.pages.job_dependencies import describe_dependencies
from flurm.web.pages.job_ids import parse_job_id
from flurm.web.pages.probes import NodeQueryError
from flurm.web.pages.request import PageError, PageRequest
from flurm.web.viewer import filter_visible_jobs
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import BatchScript, JobIdRequest, StepId

ALWAYS_REFRESH = True
MAX_SCRIPT_LENGTH = 64 << 10
"""The number of characters shown."""
ACCESS_RECHECK_S = 30.0
_EXPECTED_ERRORS = (Errno.ESLURM_JOB_SCRIPT_MISSING, Errno.ESLURM_USER_ID_MISSING, Errno.ESLURM_INVALID_JOB_ID)
"""In order: access is allowed but there is no script; access is denied; the job was just purged."""
_CAUSES = {
    JobState.TIMEOUT: "it reached its time limit",
    JobState.NODE_FAIL: "one of its nodes failed",
    JobState.PREEMPTED: "it was preempted",
    JobState.DEADLINE: "it missed its deadline",
    JobState.OUT_OF_MEMORY: "it ran out of memory",
}


class JobAccess(NamedTuple):
    """A cached check of whether the user may read a job's private data, with its script if it has one."""

    job_id: int
    may_read: bool
    script: str | None
    checked_s: float


async def gather(page: PageRequest) -> None:
    """Load the job in the URL for its web page, with its script, usage and output if permitted.

    Raises PageError.
    """
    job = await _find_job(page)
    page.gathered["tail"] = page.gathered["history"] = None
    page.gathered["gpu_samples"] = []
    table = await results.fetch_job_result(page, job)
    page.gathered["result"] = table.tasks[0] if table and table.tasks else None
    page.gathered["curves"] = await results.fetch_charts(page, (job.id, job.submit_s), table, is_overlay=False)
    if (await _check_access(page, job)).may_read:
        page.site.usage_sampler.watch(job)
        await page.site.usage_sampler.wait_for_history(job)
        if _may_have_used_gpus(job):
            page.gathered["gpu_samples"] = await page.site.usage_sampler.gpu_samples(job)
        page.gathered["history"] = await runs.fetch_history(page, job)
        page.gathered["copies"] = await job_files.fetch_copies(page, job)
        page.gathered["listing"] = await job_files.fetch_listing(page, job)
        if _has_output(job):
            third_party = _is_third_party(page, job)
            page.gathered["tail"] = await page.site.probes.tail(
                job, _selected_stream(page), for_third_party=third_party
            )


def _may_have_used_gpus(job: Job) -> bool:
    """Return whether a job holds GPUs or shares of them. A record from accounting has no allocation to tell."""
    return job.allocation is None or any(grant.name in GPU_NAMES for grant in job.allocation.gres)


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the job page. Raises PageError."""
    context, job, access = page.context, page.gathered["job"], page.gathered["access"]
    row, steps = rows.JobRow(job, context), context.cluster.steps.get(job.id)
    samples = page.site.usage_sampler.samples(job) if access.may_read else []
    return {
        **job_files.view(page, job),
        "job": job,
        "row": row,
        "task": _pending_task_name(page, job),
        "explanation": explain_for_caller(job, context) if _is_waiting(job) or _is_warned(job) else "",
        "cause": _describe_end_cause(job),
        "exit_text": _describe_exit_status(job),
        "gres": gres_totals(job.allocation.gres) if job.allocation else {},
        "dependencies": describe_dependencies(job),
        "planned_nodes": compress(context.cluster.names_in(job.planned_nodes & ~nodes_hidden_from_caller(context))),
        "steps": [
            (step, format_step_id(to_wire(job.id, step.id)), compress([share.node for share in step.shares]))
            for step in (steps.running if steps else ())
        ],
        "finished": page.gathered.get("finished"),
        "history": page.gathered["history"],
        "runs": runs.run_rows(page.gathered["history"]),
        "result": page.gathered["result"],
        "curves": page.gathered["curves"],
        "access": access,
        "origin": Provenance.parse(job.script.submit_line),
        "script": (access.script or "")[:MAX_SCRIPT_LENGTH],
        "tail": page.gathered["tail"],
        "streams": ("stdout",) if job.script.std_err in (None, job.script.std_out) else ("stdout", "stderr"),
        "stream": _selected_stream(page),
        "charts": build_charts(samples, page.gathered["gpu_samples"], row),
    }


async def download_output(page: PageRequest) -> Response:
    """Stream a job's latest output file, or the output of the query's `run`, as a download. Raises PageError."""
    job, stream, probes = await _find_job(page), _selected_stream(page), page.site.probes
    page.require_user()
    if not (await _check_access(page, job)).may_read:
        raise PageError(403, "Only the job's owner and operators can read its output")
    if "run" in page.query:
        return await runs.send_output(page, job, stream)
    if not _has_output(job):
        raise PageError(404, "This job has no output")
    try:
        first = await probes.read_chunk(job, stream, 0, for_third_party=_is_third_party(page, job))
    except NodeQueryError as error:
        raise PageError(404, "The job's output is not available", str(error)) from None

    async def read_chunks() -> AsyncIterator[bytes]:
        """Yield the job's output file from the start, fetching further chunks from its node."""
        chunk, offset = first, 0
        while chunk:
            yield chunk
            offset += len(chunk)
            chunk = await probes.read_chunk(job, stream, offset, for_third_party=_is_third_party(page, job))

    disposition = f'attachment; filename="job-{format_job_id(job)}.{stream.removeprefix("std")}"'
    return StreamingResponse(read_chunks(), media_type="text/plain", headers={"Content-Disposition": disposition})


async def download_files(page: PageRequest) -> Response:
    """Stream files from a job's directory to its owner. Raises PageError."""
    page.require_user()
    return await job_files.send_archive(page, await _find_job(page))


async def _find_job(page: PageRequest) -> Job:
    """Return the job named in the URL, from the controller or, for a logged-in user, from accounting.

    Raises the same PageError for a hidden job as for one that does not exist.
    """
    context, user, gathered = page.context, page.user, page.gathered
    records: list[Job] = []
    if target := await page.compute(lambda: parse_job_id(page.request.path_params["job"], context.cluster)):
        records = await page.compute(lambda: _matching_records(context, target))
        if not records and not page.site.system.env.listener.is_open:
            raise PageError(
                503,
                "The controller is temporarily unavailable",
                "The controller is starting or cannot reach the other controllers.",
            )
        # Skip accounting for a page that is already open, so that it keeps the details only the controller had.
        if not records and user and "job" not in gathered:
            gathered["finished"] = await user.run_in_thread(lambda: purged_jobs.fetch_finished_job(user, target))
        if not records and gathered.get("finished"):
            records = [await runs.with_earlier_runs(page, gathered["finished"].job)]
        if not records and _was_cancelled_while_pending(context, target):
            raise PageError(404, "This array task was cancelled while pending", "No job record exists for it.")
    if (job := next(filter_visible_jobs(context, records), None)) is None:
        age_s = context.cluster.settings.min_job_age_s
        hint = f"Log in to see private jobs and jobs that ended more than {age_s} s ago."
        hints = [hint] if user is None else []
        raise PageError(404, "Job not found", *hints)
    gathered["job"] = job
    return job


def _was_cancelled_while_pending(context: Context, target: Target) -> bool:
    """Return whether `target` is a visible array task that was cancelled before it had its own record."""
    return any(
        rows.matches_target(job, target)
        for job in filter_visible_jobs(context, cancelled_placeholder(context.cluster, target.job_id))
    )


def _pending_task_name(page: PageRequest, job: Job) -> str | None:
    """Return the array task named in the URL if it shares a record with other pending tasks, or None.

    The page's buttons then apply only to that task.
    """
    name: str = page.request.path_params["job"]
    return name if "_" in name and job.array and job.array.task_id is None else None


def _matching_records(context: Context, target: Target) -> list[Job]:
    """Return the controller's records for a job ID, array tasks or a heterogeneous job component."""
    jobs = context.cluster.jobs
    if target.tasks is not None:
        return [job for job in sorted_records(context.cluster, target.job_id) if rows.matches_target(job, target)]
    if (job := jobs.get(target.job_id)) is None or target.component is None:
        return [job] if job else []
    return [
        jobs[job_id] for job_id in job.het_components if job_id in jobs and rows.matches_target(jobs[job_id], target)
    ]


async def _check_access(page: PageRequest, job: Job) -> JobAccess:
    """Return whether the user may read the job's private data, with its script. The result is cached."""
    access, user, now_s = page.gathered.get("access"), page.user, time.monotonic()
    if page.gathered.get("finished"):
        context = page.context
        may_read = context.owns(job) or is_operator(context.cluster, context.uid)
        access = page.gathered["access"] = JobAccess(job.id, may_read, None, now_s)
    elif access is None or access.job_id != job.id or now_s > access.checked_s + ACCESS_RECHECK_S:
        may_read, script = await user.run_in_thread(lambda: _fetch_script(user, job)) if user else (False, None)
        access = page.gathered["access"] = JobAccess(job.id, may_read, script, now_s)
    return access


def _fetch_script(user: HttpUser, job: Job) -> tuple[bool, str | None]:
    """Request the batch script as `user`, and return (access allowed, script or None)."""
    try:
        request = JobIdRequest(step_id=StepId(job_id=job.id))
        return True, user.fetch(BatchScript, MessageType.REQUEST_BATCH_SCRIPT, request).data
    except PersistentRpcError as error:
        if error.code not in _EXPECTED_ERRORS:
            raise
        return error.code == Errno.ESLURM_JOB_SCRIPT_MISSING, None


def _is_third_party(page: PageRequest, job: Job) -> bool:
    """Return whether the user is neither root nor the job's owner."""
    return page.context.uid not in (0, job.spec.user_id)


def _has_output(job: Job) -> bool:
    """Return whether the job is a batch job that has started, so it can have an output file."""
    return job.is_batch and job.batch_host is not None and job.state is not JobState.PENDING


def _selected_stream(page: PageRequest) -> str:
    """Return "stderr" if the URL's `stream` parameter asks for that job output, or else "stdout"."""
    return "stderr" if page.query.get("stream") == "stderr" else "stdout"


def _is_waiting(job: Job) -> bool:
    """Return whether the job is pending, suspended, stopped, being set up or staging out."""
    is_busy = job.flags & (JobFlag.CONFIGURING | JobFlag.STAGE_OUT) or job.prolog_nodes
    return job.state in (JobState.PENDING, JobState.SUSPENDED) or job.is_stopped or bool(is_busy)


def _is_warned(job: Job) -> bool:
    """Return whether the job will be ended if its GPUs stay idle."""
    return job.state is JobState.RUNNING and job.idle_gpus is not None


def _describe_end_cause(job: Job) -> str:
    """Describe what ended the job, such as its time limit, or return "" if there is no such cause."""
    if job.state is JobState.FAILED and job.runs and (evidence := job.runs[-1].idle_gpus):
        return str(evidence)
    is_io_error = job.exit_status == Errno.ESLURMD_IO_ERROR
    return "its input or output files could not be opened" if is_io_error else _CAUSES.get(job.state, "")


def _describe_exit_status(job: Job) -> str:
    """Describe the script's exit status or signal, or return "" if it is unknown."""
    is_unknown = job.state is JobState.NODE_FAIL or (not job.exit_status and job.state is not JobState.COMPLETED)
    if is_unknown or job.exit_status in (OUT_OF_MEMORY, Errno.ESLURMD_IO_ERROR):
        return ""
    if not job.state.is_finished or not job.node_names or not 0 <= job.exit_status <= 0xFFFF:
        return ""
    if number := job.exit_status & 0x7F:
        return f"signal {number} ({describe_signal(number)})"
    return f"exit status {os.WEXITSTATUS(job.exit_status)}"
