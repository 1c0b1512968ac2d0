"""A page for each job. Script, paths, output and usage are for those whom the controller gives the script."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

from starlette.responses import Response, StreamingResponse

from flurm.bridge.context import Context
from flurm.bridge.jobs.will_run import why_for
from flurm.bridge.rights import unlisted_nodes
from flurm.bridge.step_ids import to_wire
from flurm.core.jobs import dependencies
from flurm.core.jobs.arrays import cancelled_of, label, records_of
from flurm.core.jobs.lifecycle import OUT_OF_MEMORY
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.outcome import is_operator
from flurm.core.places.names import compress
from flurm.core.records.enums import JobFlag, JobState
from flurm.core.records.gres import totals
from flurm.core.records.jobs import Job
from flurm.core.records.statuses import signal_text
from flurm.rest.tables.common import step_name
from flurm.web.asking import Asker, TurnedDown
from flurm.web.pages import past, rows
from flurm.web.pages.charts import charts_of
from flurm.web.pages.probes import NotToBeHad
from flurm.web.pages.visit import Trouble, Visit
from flurm.web.viewer import listed
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import BatchScript, JobIdRequest, StepId

__all__ = ["gather", "view", "whole_output"]

IS_RESTLESS = True
LONGEST_SCRIPT = 64 << 10
"""Characters that are shown."""
ASKED_AGAIN_S = 30.0
_ANSWERS = (Errno.ESLURM_JOB_SCRIPT_MISSING, Errno.ESLURM_USER_ID_MISSING, Errno.ESLURM_INVALID_JOB_ID)
"""He may, but there is no script; he may not; the job has just gone."""
_CAUSES = {
    JobState.TIMEOUT: "it reached its time limit",
    JobState.NODE_FAIL: "one of its nodes failed",
    JobState.PREEMPTED: "it was preempted",
    JobState.DEADLINE: "it missed its deadline",
    JobState.OUT_OF_MEMORY: "it ran out of memory",
}


class Private(NamedTuple):
    """Whether the visitor may read what is private of a job, its script where it has one, and when that was asked."""

    job_id: int
    may_read: bool
    script: str | None
    asked_s: float


async def gather(visit: Visit) -> None:
    """The script; and of the nodes what they have told by now. Raises Trouble."""
    job = await _named(visit)
    visit.gathered["tail"] = None
    if (await _private(visit, job)).may_read:
        visit.site.meter.watch(job)
        await visit.site.meter.recalled(job)
        if _has_output(job):
            third_party = _is_third_party(visit, job)
            visit.gathered["tail"] = await visit.site.probes.tail(job, _stream(visit), for_third_party=third_party)


def view(visit: Visit) -> dict[str, Any]:
    """Raises Trouble."""
    context, job, private = visit.context, visit.gathered["job"], visit.gathered["private"]
    row, steps = rows.Row(job, context), context.cluster.steps.get(job.id)
    samples = visit.site.meter.samples(job) if private.may_read else []
    return {
        "job": job,
        "row": row,
        "task": _one_among_others(visit, job),
        "why": why_for(job, context) if _waits(job) else "",
        "cause": _cause(job),
        "ending": _ending(job),
        "gres": totals(job.allocation.gres) if job.allocation else {},
        "dependencies": dependencies.describe(job.dependencies),
        "planned": compress(context.cluster.names_in(job.planned_nodes & ~unlisted_nodes(context))),
        "steps": [
            (step, step_name(to_wire(job.id, step.id)), compress([each.node for each in step.shares]))
            for step in (steps.running if steps else ())
        ],
        "past": visit.gathered.get("past"),
        "private": private,
        "script": (private.script or "")[:LONGEST_SCRIPT],
        "tail": visit.gathered["tail"],
        "stream": _stream(visit),
        "charts": charts_of(samples, row),
    }


async def whole_output(visit: Visit) -> Response:
    """All that a job has written, piece by piece from its node, as a file to be saved. Raises Trouble."""
    job, stream, probes = await _named(visit), _stream(visit), visit.site.probes
    visit.user()
    if not (await _private(visit, job)).may_read:
        raise Trouble(403, "Only the job's owner and operators can read its output")
    if not _has_output(job):
        raise Trouble(404, "This job has no output")
    try:
        first = await probes.piece(job, stream, 0, for_third_party=_is_third_party(visit, job))
    except NotToBeHad as error:
        raise Trouble(404, "The job's output is not available", str(error)) from None

    async def pieces() -> AsyncIterator[bytes]:
        piece, offset = first, 0
        while piece:
            yield piece
            offset += len(piece)
            piece = await probes.piece(job, stream, offset, for_third_party=_is_third_party(visit, job))

    saved_as = f'attachment; filename="job-{label(job)}.{stream.removeprefix("std")}"'
    return StreamingResponse(pieces(), media_type="text/plain", headers={"Content-Disposition": saved_as})


async def _named(visit: Visit) -> Job:
    """The job of the address: the controller's, else for who has logged in the accounts'. One that is kept from the
    visitor is like one that is not there. Raises Trouble."""
    context, asker, gathered = visit.context, visit.asker, visit.gathered
    found: list[Job] = []
    if target := parse_target(visit.request.path_params["job"]):
        found = _records(context, target)
        if not found and not visit.site.system.env.listener.is_open:
            raise Trouble(
                503,
                "The controller is temporarily unavailable",
                "The controller is starting or cannot reach the other controllers.",
            )
        if not found and asker and "job" not in gathered:  # a page that is open keeps what only the controller had
            gathered["past"] = await asker.in_turn(lambda: past.remembered(asker, target))
        if not found and gathered.get("past"):
            found = [gathered["past"].job]
        if not found and _was_cancelled_among_others(context, target):
            raise Trouble(404, "This array task was cancelled while pending", "No job record exists for it.")
    if (job := next(listed(context, found), None)) is None:
        age_s = context.cluster.settings.min_job_age_s
        hint = f"Log in to see private jobs and jobs that ended more than {age_s} s ago."
        raise Trouble(404, "Job not found", *[hint] * (asker is None))
    gathered["job"] = job
    return job


def _was_cancelled_among_others(context: Context, target: Target) -> bool:
    return any(rows.is_meant(job, target) for job in listed(context, cancelled_of(context.cluster, target.job_id)))


def _one_among_others(visit: Visit, job: Job) -> str | None:
    """The task of the address, where it shares its record with others that wait: the buttons are for it alone."""
    named: str = visit.request.path_params["job"]
    return named if "_" in named and job.array and job.array.task_id is None else None


def _records(context: Context, target: Target) -> list[Job]:
    jobs = context.cluster.jobs
    if target.tasks is not None:
        return [job for job in records_of(context.cluster, target.job_id) if rows.is_meant(job, target)]
    if (job := jobs.get(target.job_id)) is None or target.part is None:
        return [job] if job else []
    return [jobs[each] for each in job.parts if each in jobs and rows.is_meant(jobs[each], target)]


async def _private(visit: Visit, job: Job) -> Private:
    known, asker, now_s = visit.gathered.get("private"), visit.asker, time.monotonic()
    if visit.gathered.get("past"):
        context = visit.context
        may_read = job.spec.user_id == context.uid or is_operator(context.cluster, context.uid)
        known = visit.gathered["private"] = Private(job.id, may_read, None, now_s)
    elif known is None or known.job_id != job.id or now_s > known.asked_s + ASKED_AGAIN_S:
        may_read, script = await asker.in_turn(lambda: _script(asker, job)) if asker else (False, None)
        known = visit.gathered["private"] = Private(job.id, may_read, script, now_s)
    return known


def _script(asker: Asker, job: Job) -> tuple[bool, str | None]:
    try:
        asked = JobIdRequest(step_id=StepId(job_id=job.id))
        return True, asker.fetch(BatchScript, MessageType.REQUEST_BATCH_SCRIPT, asked).data
    except TurnedDown as refusal:
        if refusal.number not in _ANSWERS:
            raise
        return refusal.number == Errno.ESLURM_JOB_SCRIPT_MISSING, None


def _is_third_party(visit: Visit, job: Job) -> bool:
    return visit.context.uid not in (0, job.spec.user_id)


def _has_output(job: Job) -> bool:
    return job.is_batch and job.batch_host is not None and job.state is not JobState.PENDING


def _stream(visit: Visit) -> str:
    return "stderr" if visit.query.get("stream") == "stderr" else "stdout"


def _waits(job: Job) -> bool:
    is_busy = job.flags & (JobFlag.CONFIGURING | JobFlag.STAGE_OUT) or job.preparing
    return job.state in (JobState.PENDING, JobState.SUSPENDED) or job.is_stopped or bool(is_busy)


def _cause(job: Job) -> str:
    """What has ended it, if not its script."""
    is_unopened = job.exit_status == Errno.ESLURMD_IO_ERROR
    return "its input or output files could not be opened" if is_unopened else _CAUSES.get(job.state, "")


def _ending(job: Job) -> str:
    """How its script has ended, where that is known."""
    is_untold = job.state is JobState.NODE_FAIL or (not job.exit_status and job.state is not JobState.COMPLETED)
    if is_untold or job.exit_status in (OUT_OF_MEMORY, Errno.ESLURMD_IO_ERROR):
        return ""
    if not job.state.is_finished or not job.node_names or not 0 <= job.exit_status <= 0xFFFF:
        return ""
    if number := job.exit_status & 0x7F:
        return f"signal {number} ({signal_text(number)})"
    return f"exit status {os.WEXITSTATUS(job.exit_status)}"
