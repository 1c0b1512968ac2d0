"""Steps that a node manages: what is wanted of them goes there, by the ways that clients expect.

Under `enable_stepmgr` slurmctld leaves the steps of a job to a process on its first node. That goes on when the job is
imported, until its run ends. It alone knows the steps, and the nodes tell it of their ends: a step that the controller
made would have the number of another, and never end.
"""

from __future__ import annotations

from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.core.outcome import may_touch
from flurm.core.records.nodes import Node
from flurm.core.records.steps import INTERACTIVE, NO_STEPS
from protocol import messages as wire
from protocol.constants import MessageType
from protocol.schema import Record
from protocol.versions import Version

__all__ = ["passed_to", "sent_on"]


def sent_on(msg_type: int, record: Record | None, context: Context) -> Answer | None:
    """The answer that has a client ask the manager by itself; None for other requests, and for clients that cannot."""
    match record:
        case wire.StepCreateRequest():
            node = _manager(record.step_id.job_id, context)
        case wire.SelectedStep() if msg_type == MessageType.REQUEST_JOB_SBCAST_CRED:
            node = _manager(record.step_id.job_id, context)
        case wire.StepId() if msg_type == MessageType.REQUEST_STEP_LAYOUT:
            node = _manager(record.job_id, context)
        case _:
            return None
    if node is None or context.version < Version.V24_05:
        return None
    return MessageType.RESPONSE_SLURM_REROUTE_MSG, wire.Reroute(stepmgr=node.name)


def passed_to(msg_type: int, record: Record | None, context: Context) -> Node | None:
    """The manager that the controller is to ask in its own name; None for other requests."""
    match record:
        case wire.KillStep(step_id=step) if msg_type == MessageType.REQUEST_CANCEL_JOB_STEP:
            return _manager(step.job_id, context) if step.step_id <= INTERACTIVE else None
        case wire.StepUpdate():
            return _manager(record.job_id or record.step.job_id, context)
    return None


def _manager(job_id: int, context: Context) -> Node | None:
    """None also for one who has no say in the job: the controller refuses him."""
    cluster = context.cluster
    name = cluster.steps.get(job_id, NO_STEPS).manager
    return cluster.nodes.get(name) if name and may_touch(cluster, cluster.jobs[job_id], context.uid) else None
