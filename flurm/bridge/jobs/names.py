"""The search for the caller's jobs of one name, which spares a command the listing of all of them."""

import heapq

from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.core.records.jobs import Job
from protocol.extensions import FindNamedJobs, NamedJobs, encode_reply

MAX_IDS = 20


def find_named_jobs(request: FindNamedJobs, context: Context) -> RpcResponse:
    """Reply with the `NamedJobs`."""
    name, uid = request.name, context.uid
    named = [job for job in context.cluster.jobs.values() if job.script.name == name and job.spec.user_id == uid]
    unfinished = {_listed_id(job) for job in named if not job.state.is_finished}
    finished = {*map(_listed_id, named)} - unfinished
    return encode_reply(NamedJobs(heapq.nlargest(MAX_IDS, unfinished), heapq.nlargest(MAX_IDS, finished)))


def _listed_id(job: Job) -> int:
    if job.array:
        return job.array.job_id
    return job.het_components[0] if job.het_components else job.id
