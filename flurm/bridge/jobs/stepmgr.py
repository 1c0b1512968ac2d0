"""Routing of step requests for imported jobs whose steps are managed by Slurm's stepmgr.

With `enable_stepmgr`, slurmctld delegates a job's steps to a process on its first node. This continues after an import
until the run ends. Only that process knows the steps and receives their completions, so a step created by the
controller would reuse an ID and never end.
"""

from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.core.records.nodes import Node
from flurm.core.records.steps import INTERACTIVE, NO_STEPS
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.schema import Record
from protocol.versions import Version


def reroute_to_stepmgr(msg_type: int, record: Record | None, context: Context) -> RpcResponse | None:
    """Return a response that redirects the client to the job's stepmgr.

    Return None for other requests, and for clients that are too old to follow it.
    """
    match record:
        case wire.StepCreateRequest():
            node = _stepmgr_node(record.step_id.job_id, context)
        case wire.SelectedStep() if msg_type == MessageType.REQUEST_JOB_SBCAST_CRED:
            node = _stepmgr_node(record.step_id.job_id, context)
        case wire.StepId() if msg_type == MessageType.REQUEST_STEP_LAYOUT:
            node = _stepmgr_node(record.job_id, context)
        case _:
            return None
    if node is None or context.version < Version.V24_05:
        return None
    return MessageType.RESPONSE_SLURM_REROUTE_MSG, wire.Reroute(stepmgr=node.name)


def stepmgr_to_forward_to(msg_type: int, record: Record | None, context: Context) -> Node | None:
    """Return the stepmgr node to which the controller must forward the request as itself, or None."""
    match record:
        case wire.KillStep(step_id=step) if msg_type == MessageType.REQUEST_CANCEL_JOB_STEP:
            return _stepmgr_node(step.job_id, context) if step.step_id <= INTERACTIVE else None
        case wire.StepUpdate():
            return _stepmgr_node(record.job_id or record.step.job_id, context)
    return None


def _stepmgr_node(job_id: int, context: Context) -> Node | None:
    """Return the job's stepmgr node, or None if it has none or the caller may not change the job.

    The controller then rejects an unauthorized caller itself.
    """
    cluster = context.cluster
    name = cluster.steps.get(job_id, NO_STEPS).manager
    return cluster.nodes.get(name) if name and context.may_modify(cluster.jobs[job_id]) else None
