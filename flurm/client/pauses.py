"""Pausing and continuing jobs, and draining and resuming nodes, for the command line and the Python API."""

from typing import NamedTuple

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.job_targets import parse_job_target
from flurm.client.node_resumption import explain_unresumed
from flurm.client.nodes import load_nodes
from flurm.client.users import find_name
from protocol import pauses, state_filters
from protocol.constants import MessageType, NodeStateFlag
from protocol.errno import Errno
from protocol.hostlist import expand
from protocol.messages import JobInfo
from protocol.messages.nodes import NodeUpdate


class AwaitedJob(NamedTuple):
    """A job that still uses a drained node. The fields are the keys of `flurm drain --json`."""

    job: str
    name: str
    user: str
    is_stopping: bool
    """Whether it has been told to save and stop, or is already being cleaned up."""
    end_s: int
    """When its time limit or its grace time ends."""


def pause(job: str, controller: ControllerClient) -> None:
    """Pause a job, an array or tasks. Raises CommandError or RpcError."""
    ask(controller.request, pauses.Pause(str(parse_job_target(job))))


def continue_paused(job: str, controller: ControllerClient) -> None:
    """Let a paused job, array or tasks run again. Raises CommandError or RpcError."""
    ask(controller.request, pauses.Continue(str(parse_job_target(job))))


def drain(request: pauses.Drain, controller: ControllerClient) -> list[AwaitedJob]:
    """Drain nodes, and return the jobs that are still on them. Raises CommandError or RpcError."""
    try:
        ask(controller.request, request)
    except RpcError as error:
        if error.number == Errno.ESLURM_ACCESS_DENIED and not error.message:
            error.message = "permission denied; only an administrator may drain nodes"
        raise
    names = set(expand(request.nodes))
    return [
        AwaitedJob(
            jobs.format_job_id(job),
            job.name or "",
            job.user_name or find_name(job.user_id) or str(job.user_id),
            _is_stopping(job),
            job.end_time,
        )
        for job in job_monitor.fetch_all_jobs(controller, state_flags=state_filters.ACTIVE)
        if not jobs.is_finished(job) and jobs.includes_any_node(job.nodes, names)
    ]


def resume(nodes: str, controller: ControllerClient) -> None:
    """Return nodes to service. One that is in service already is no error. Raises CommandError or RpcError."""
    update = NodeUpdate(node_names=nodes, node_state=int(NodeStateFlag.RESUME))
    try:
        controller.request(MessageType.REQUEST_UPDATE_NODE, update)
    except RpcError as error:
        if error.number == Errno.ESLURM_USER_ID_MISSING:  # Slurm's text for it is "Invalid user id".
            error.message = "permission denied; only an administrator may resume nodes"
        if error.number != Errno.ESLURM_INVALID_NODE_STATE:
            raise
        if problem := explain_unresumed(nodes, load_nodes(controller)):
            raise CommandError(" ".join(filter(None, (problem, error.message)))) from None


def _is_stopping(job: JobInfo) -> bool:
    return bool(job.preempt_time) or jobs.is_pending(job)
