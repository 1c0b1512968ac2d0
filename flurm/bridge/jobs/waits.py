"""The condition of an `AwaitJob`, and its reply. `flurm.controller.rpc.job_waits` does the waiting."""

from collections.abc import Iterable

from flurm.bridge.authorization import may_see_job
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse
from flurm.bridge.info.jobs import reason_code
from flurm.bridge.jobs.queries import job_info_single
from flurm.core.effects import Rejected
from flurm.core.jobs.arrays import iter_array_records, records_for_tasks
from flurm.core.jobs.targets import MAX_ARRAY_TASKS
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Refusal
from flurm.core.records.jobs import Job
from protocol import messages as wire
from protocol.constants import JobReason, ShowFlag
from protocol.job_waits import AwaitJob
from protocol.versions import NEWEST


def handle_request(request: AwaitJob, context: Context) -> RpcResponse | Action:
    """Return the request if it has to wait, and otherwise its reply. A hidden job is like one that does not exist."""
    if context.cluster.federation is not None:  # The job may run on a sibling.
        return Rejected(Refusal.NOT_SUPPORTED)
    job = next(iter(_select(context.cluster, request)), None)
    must_wait = job is not None and may_see_job(context, job) and not is_over(context.cluster, request)
    return request if must_wait else build_reply(request, context)


def is_over(cluster: Cluster, request: AwaitJob) -> bool:
    """Return whether what a request waits for has happened."""
    return not any(_is_awaited(job, request) for job in _select(cluster, request))


def build_reply(request: AwaitJob, context: Context) -> RpcResponse:
    """Return the job's records, including those of array tasks that were cancelled while pending."""
    flags = int(ShowFlag.ALL | ShowFlag.STRUCK_OUT)
    return job_info_single(wire.JobIdRequest(job_id=request.job_id, show_flags=flags), context)


def _select(cluster: Cluster, request: AwaitJob) -> Iterable[Job]:
    if request.task_id is not None:
        return records_for_tasks(cluster, request.job_id, 1 << min(request.task_id, MAX_ARRAY_TASKS))
    if request.job_id in cluster.arrays:
        return iter_array_records(cluster, request.job_id)
    return cluster.components_of(job) if (job := cluster.jobs.get(request.job_id)) else ()


def _is_awaited(job: Job, request: AwaitJob) -> bool:
    if request.run not in (None, job.restarts):
        return False
    if job.state.is_finished:
        return job.is_completing
    if request.until == "end" or job.state is JobState.PENDING:
        return True
    return bool(job.flags & JobFlag.CONFIGURING) or reason_code(job, NEWEST) == JobReason.PROLOG
