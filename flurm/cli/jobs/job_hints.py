"""Hints from `flurm submit` and `flurm run`: the default time limit, and what the cluster has if a job is too large."""

import re
import sys
from collections.abc import Iterator

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.nodes import load_nodes
from flurm.client.work_directory import is_refusal
from flurm.slurm.times import format_full_duration
from flurm.util.terminal_text import inflect
from protocol.constants import INFINITE, NO_VAL, MessageType
from protocol.errno import Errno
from protocol.messages import JobDescription, JobInfo, PartitionInfoRequest, PartitionInfoResponse

_RESOURCE_ERRORS = (
    Errno.ESLURM_INVALID_CPU_COUNT,
    Errno.ESLURM_INVALID_GRES,
    Errno.ESLURM_INVALID_NODE_COUNT,
    Errno.ESLURM_INVALID_TASK_MEMORY,
    Errno.ESLURM_REQUESTED_NODE_CONFIG_UNAVAILABLE,
    Errno.ESLURM_TOO_MANY_REQUESTED_CPUS,
)
_GPU_COUNT = re.compile(r"(?:^|,)gpu(?::[^:,(]+)*:(\d+)(?=[,(]|$)")
_GPU_TYPE = re.compile(r"(?:^|,)gpu:([^:,(]+):\d")


def explain_rejection(error: RpcError, controller: ControllerClient) -> None:
    """Add the size of the cluster to the message of a job that was rejected for its resource request."""
    if error.number in _RESOURCE_ERRORS and not is_refusal(error) and (capacity := _describe_capacity(controller)):
        error.message = f"{error.message or error}\n{capacity}"
    elif error.number == Errno.ESLURM_INVALID_ARRAY and not error.message:
        error.message = f"{error}; indexes must be below the MaxArraySize in `flurm scontrol show config`"


def after_submission(job_id: int, request: JobDescription, controller: ControllerClient) -> Iterator[str]:
    """Fetch the record of an accepted job, and yield its hints."""
    try:
        job = job_monitor.fetch_job_records(str(job_id), controller)[0]
    except RpcError:  # The job is submitted, so a missing hint must not make the command fail.
        return
    yield from list_hints(job, request, controller)


def list_hints(job: JobInfo, request: JobDescription, controller: ControllerClient) -> Iterator[str]:
    """Yield a hint if a new job is too large for its partitions or got the default time limit.

    The time limit is only mentioned at a terminal, not to scripts.
    """
    job_id = job.array_job_id or job.job_id
    try:
        is_too_large = jobs.is_pending(job) and _exceeds_partitions(job, controller)
    except RpcError:
        return
    if is_too_large:
        problem = f"job {job_id} cannot start because it needs more CPUs or nodes than partition {job.partition} has."
        yield f"{problem} {_describe_capacity(controller)}".rstrip()
    elif sys.stderr.isatty() and request.time_limit == NO_VAL and job.time_limit not in (INFINITE, NO_VAL):
        limit = f"{job.time_limit} min" if job.time_limit <= 120 else format_full_duration(60 * job.time_limit)
        yield f"job {job_id} has the default time limit of {limit}; use --time to request a different limit"


def _exceeds_partitions(job: JobInfo, controller: ControllerClient) -> bool:
    """Return whether none of the job's partitions has enough CPUs and nodes for it.

    The sizes are compared here because the scheduler sets the pending reason only in its next cycle.
    """
    if job.num_cpus <= 1:
        return False
    response = controller.fetch(PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, PartitionInfoRequest())
    too_small = {
        partition.name
        for partition in response.partition_array
        if job.num_cpus > partition.total_cpus or job.num_nodes > partition.total_nodes
    }
    return too_small.issuperset((job.partition or "").split(","))


def _describe_capacity(controller: ControllerClient) -> str:
    """Return a sentence with the node count and the most CPUs, memory and GPUs per node.

    Only nodes that this user may see count. Return "" if there are none.
    """
    try:
        nodes = load_nodes(controller, flags=0)
    except RpcError:  # for example, under PrivateData=nodes
        return ""
    if not nodes:
        return ""
    cpus = _format_count(max(node.cpus_efctv or node.cpus for node in nodes), "CPU")
    gpus = _format_count(max(sum(map(int, _GPU_COUNT.findall(node.gres or ""))) for node in nodes), "GPU")
    size = f"{cpus}, {max(node.real_memory for node in nodes)} MiB of memory and {gpus}"
    subject = "1 node with" if len(nodes) == 1 else f"{len(nodes)} nodes, each with at most"
    types = sorted({name for node in nodes for name in _GPU_TYPE.findall(node.gres or "")})
    listed = f" Its GPU types, for --gpus TYPE:COUNT, are {', '.join(types)}." if types else ""
    return f"The cluster has {subject} {size}; see `flurm nodes list`.{listed}"


def _format_count(number: int, noun: str) -> str:
    """Format a count with its noun, such as "no GPUs", "1 GPU" or "2 GPUs"."""
    return f"{number or 'no'} {inflect(noun, number)}"
