"""Cancel, hold, release and requeue: the requests that scancel and scontrol make, in the visitor's name."""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Iterator

import msgspec
from starlette.responses import RedirectResponse, Response

from flurm.client.scontrol.update import empty_job_change
from flurm.core.records.cluster import Cluster
from flurm.web.asking import Asker, TurnedDown
from flurm.web.pages.answers import Form
from flurm.web.pages.visit import Trouble, Visit, local_path
from protocol.constants import INFINITE, NO_VAL, MessageType
from protocol.errno import errno_text
from protocol.errors import EncodeError
from protocol.job_ids import JOB_ID
from protocol.messages import JobArrayErrors, KillStep, RequeueJob, StepId
from protocol.schema import Record

__all__ = ["ACTIONS", "carry_out"]

_NO_STEP = StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
ACTIONS: dict[str, tuple[MessageType, Callable[[str], Record]]] = {
    "cancel": (
        MessageType.REQUEST_KILL_JOB,
        lambda job: KillStep(step_id=_NO_STEP, sjob_id=job, signal=signal.SIGKILL),
    ),
    "hold": (MessageType.REQUEST_UPDATE_JOB, lambda job: _with_priority(job, 0)),
    "release": (MessageType.REQUEST_UPDATE_JOB, lambda job: _with_priority(job, INFINITE)),
    "requeue": (MessageType.REQUEST_JOB_REQUEUE, lambda job: RequeueJob(job_id=NO_VAL, job_id_str=job, flags=0)),
}


async def carry_out(visit: Visit, form: Form) -> Response:
    """Do `action` with each `job`, and go `back`. Raises Trouble with what was refused."""
    asker, action, jobs = visit.user(), form.get("action", ""), form.getlist("job")
    if action not in ACTIONS or not jobs:
        raise Trouble(400, "No jobs were changed", f"Select at least one job and an action: {', '.join(ACTIONS)}.")
    jobs = _without_parts(visit.context.cluster, jobs)
    await asker.throttle("web UI action")
    refused = await asker.in_turn(lambda: [list(_refusals(asker, action, job)) for job in jobs])
    if lines := [line for of_one in refused for line in of_one]:
        others = ["The action succeeded for the other selected jobs."] if not all(refused) else []
        raise Trouble(409, f"Could not {action} these jobs", *lines, *others)
    return RedirectResponse(local_path(form.get("back")), 303)


def _without_parts(cluster: Cluster, names: list[str]) -> list[str]:
    """What is done with the first part of a heterogeneous job is done with the others, too."""
    known = (cluster.jobs.get(int(name)) for name in names if re.fullmatch(JOB_ID, name))
    others = {str(part) for job in known if job and job.parts[:1] == (job.id,) for part in job.parts[1:]}
    return [name for name in names if name not in others]


def _refusals(asker: Asker, action: str, job: str) -> Iterator[str]:
    msg_type, request = ACTIONS[action]
    try:
        answer = asker.ask(msg_type, request(job))
    except (TurnedDown, EncodeError) as refusal:
        yield f"Job {job[:80]}: {refusal}."
        return
    for each in answer.job_array if isinstance(answer, JobArrayErrors) else ():
        if each.error_code:
            yield f"Job {each.job_array_id}: {each.err_msg or errno_text(each.error_code)}."


def _with_priority(job: str, priority: int) -> Record:
    return msgspec.structs.replace(empty_job_change(job), priority=priority, alloc_sid=0)
