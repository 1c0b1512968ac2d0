"""The actions on jobs, sent as the user with the requests of `flurm pause`, `flurm continue`, scontrol and scancel."""

import re
import signal
from collections import defaultdict
from collections.abc import Callable, Iterator

import msgspec
from starlette.responses import RedirectResponse, Response

from flurm.bridge.context import Context
from flurm.client.scontrol.update import empty_job_update
from flurm.core.jobs.arrays import array_task_mask, resolve_target
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages.handlers import Form
from flurm.web.pages.job_ids import parse_job_id
from flurm.web.pages.request import PageError, PageRequest, safe_redirect_path
from flurm.web.pages.rows import is_paused
from protocol.constants import INFINITE, NO_VAL, MessageType
from protocol.errno import Errno, errno_text
from protocol.errors import EncodeError
from protocol.extensions import encode_request
from protocol.job_ids import JOB_ID_PATTERN
from protocol.messages import JobArrayErrors, KillStep, RequeueJob, StepId
from protocol.pauses import Continue, Pause
from protocol.schema import Record

_NO_STEP = StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
ACTIONS: dict[str, tuple[MessageType, Callable[[str], Record]]] = {
    "pause": (MessageType.REQUEST_FORWARD_DATA, lambda job: encode_request(Pause(job))),
    "continue": (MessageType.REQUEST_FORWARD_DATA, lambda job: encode_request(Continue(job))),
    "hold": (MessageType.REQUEST_UPDATE_JOB, lambda job: _priority_update(job, 0)),
    "release": (MessageType.REQUEST_UPDATE_JOB, lambda job: _priority_update(job, INFINITE)),
    "requeue": (MessageType.REQUEST_JOB_REQUEUE, lambda job: RequeueJob(job_id=NO_VAL, job_id_str=job, flags=0)),
    "cancel": (
        MessageType.REQUEST_KILL_JOB,
        lambda job: KillStep(step_id=_NO_STEP, sjob_id=job, signal=signal.SIGKILL),
    ),
}


async def apply_action(page: PageRequest, form: Form) -> Response:
    """Apply a web form's `action` to each of its `job` fields.

    Redirect to the form's `back` path. Raises PageError for failures.
    """
    user, action, jobs = page.require_user(), form.get("action", ""), form.getlist("job")
    if action not in ACTIONS or not jobs:
        raise PageError(400, "No jobs were changed", f"Select at least one job and an action: {', '.join(ACTIONS)}.")
    context = page.context
    jobs = _omit_implied_components(context.cluster, jobs)

    def act() -> list[list[str]]:
        parts = (part for job in jobs for part in _split_by_obstacle(context, action, job))
        return [[f"Job {job[:80]} {why}."] if why else list(_send_action(user, action, job)) for job, why in parts]

    await user.throttle("web UI action")
    errors = await user.run_in_thread(act)
    if lines := [line for job_errors in errors for line in job_errors]:
        others = ["The action succeeded for the other selected jobs."] if not all(errors) else []
        raise PageError(409, f"Could not {action} these jobs", *lines, *others)
    return RedirectResponse(safe_redirect_path(form.get("back")), 303)


def _omit_implied_components(cluster: Cluster, names: list[str]) -> list[str]:
    """Remove heterogeneous job components whose first component is listed, since it acts on them all."""
    jobs = (cluster.jobs.get(int(name)) for name in names if re.fullmatch(JOB_ID_PATTERN, name))
    implied = {
        str(component)
        for job in jobs
        if job and job.het_components[:1] == (job.id,)
        for component in job.het_components[1:]
    }
    return [name for name in names if name not in implied]


def _split_by_obstacle(context: Context, action: str, name: str) -> list[tuple[str, str]]:
    """Return the parts of a selected job or array, each with the reason to leave it alone, or "" for none."""
    target = parse_job_id(name, context.cluster) if action in ("hold", "release") else None
    jobs = resolve_target(context.cluster, target) if target else []
    if not (target and jobs and context.may_modify(jobs[0])):
        return [(name, "")]  # The controller refuses what it cannot do.
    if (array := jobs[0].array) is None:
        return [(name, _find_obstacle(action, jobs[0]))]
    tasks = defaultdict[str, int](int)
    for job in jobs:
        mask = array_task_mask(job)
        tasks[_find_obstacle(action, job)] |= mask & (target.tasks or mask)
    return [(str(Target(array.job_id, mask)), why) for why, mask in tasks.items() if mask] or [(name, "")]


def _find_obstacle(action: str, job: Job) -> str:
    """Return why a job is not to be held or released. As in Slurm, the controller would change its priority anyway."""
    if is_paused(job):
        return "is paused"
    if action == "release":
        return "is not held" if job.priority else ""
    return "" if job.is_pending else "has ended" if job.state.is_finished else "has already started"


def _send_action(user: HttpUser, action: str, job: str) -> Iterator[str]:
    """Send the request for an action on a job, and yield a message for each error."""
    msg_type, request = ACTIONS[action]
    try:
        response = user.ask(msg_type, request(job))
    except PersistentRpcError as error:
        yield f"Job {job[:80]}: {_explain(action, error.code, error.text)}."
        return
    except EncodeError as error:
        yield f"Job {job[:80]}: {error}."
        return
    for result in response.job_array if isinstance(response, JobArrayErrors) else ():
        if result.error_code:
            yield f"Job {result.job_array_id}: {_explain(action, result.error_code, result.err_msg)}."


def _explain(action: str, code: int, text: str | None) -> str:
    """Return the text of an error. A refusal says who may take the action."""
    if code not in (Errno.ESLURM_USER_ID_MISSING, Errno.ESLURM_ACCESS_DENIED):
        return text or errno_text(code)
    exception = "; its owner cannot release a hold that an operator has placed" if action == "release" else ""
    return f"only its owner, a coordinator of its account or an operator may {action} it{exception}"


def _priority_update(job: str, priority: int) -> Record:
    """Build a job update request that sets only the priority."""
    return msgspec.structs.replace(empty_job_update(job), priority=priority, alloc_sid=0)
