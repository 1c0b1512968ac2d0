"""What a request becomes: a command for the manager that owns it, an order to the application, or an answer at once."""

from __future__ import annotations

from typing import NamedTuple

from flurm.bridge.orders import Order
from flurm.core.commands import AnyCommand
from flurm.core.effects import Done, Rejected
from protocol.constants import MessageType
from protocol.schema import Record

JOB_MANAGER = "flurm_job_manager"
PARTITION_MANAGER = "flurm_partition_manager"


class Call(NamedTuple):
    """A command and the manager that carries it out."""

    manager: str
    command: AnyCommand


Mapped = Call | Order | Rejected | Done
"""Done: there is nothing to do and the sender is told so."""

Answer = tuple[MessageType, Record | bytes | None]
"""The type of a reply, and its body: a record, or ready bytes where kept forms are joined."""


def for_jobs(command: AnyCommand) -> Call:
    """A call to the job manager, which also passes on what concerns nodes: connection handlers talk
    to no other manager of jobs and nodes."""
    return Call(JOB_MANAGER, command)
