"""The results of RPC handlers: a command for a manager, an administrative request or a response."""

from dataclasses import dataclass
from typing import NamedTuple

from flurm.bridge.admin_requests import AdminRequest
from flurm.core.commands import AnyCommand
from flurm.core.effects import Done, Rejected
from protocol.chunked_body import Body
from protocol.constants import MessageType
from protocol.extensions import LookAtOwnDirectory
from protocol.job_waits import AwaitJob
from protocol.leases import LeaseRequest
from protocol.schema import Record

JOB_MANAGER = "flurm_job_manager"
PARTITION_MANAGER = "flurm_partition_manager"


class ManagerCall(NamedTuple):
    """A command and the name of the manager process that executes it."""

    manager: str
    command: AnyCommand


@dataclass(frozen=True)
class RetainedJobQuery:
    """A request that needs a purged job from the history: its records, or its submission for `flurm retry`."""

    job_id: int
    wants_submission: bool


Action = ManagerCall | AdminRequest | AwaitJob | LeaseRequest | LookAtOwnDirectory | RetainedJobQuery | Rejected | Done
"""The action that a request maps to. `Done` acknowledges the request without doing anything."""

RpcResponse = tuple[MessageType, Record | Body | None]
"""The message type and body of a response. The body is already encoded if it is assembled from cached records."""


def to_job_manager(command: AnyCommand) -> ManagerCall:
    """Address a command to the job manager.

    Node commands take this route too: the job manager forwards them, so connection handlers need no other manager for
    jobs and nodes.
    """
    return ManagerCall(JOB_MANAGER, command)
