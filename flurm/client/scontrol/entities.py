"""`scontrol create`, `update` and `delete`: the words name a thing, which is to be made, changed or dropped."""

from __future__ import annotations

import time
from collections.abc import Callable

from flurm.client.choices import FOR_GRES, gres_lines
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.scontrol import kept_up, reservations, resize
from flurm.client.scontrol.jobs import change_jobs
from flurm.client.scontrol.update import pairs_of, understand
from flurm.client.scontrol.update_partition import partition_change
from flurm.client.shortened import Word
from protocol.constants import MessageType
from protocol.messages import (
    JobDescription,
    NodeUpdate,
    PartitionDelete,
    PartitionUpdate,
    ReservationName,
    ReservationUpdate,
    StepUpdate,
)
from protocol.schema import Record

__all__ = ["asked", "create", "delete", "simple", "update"]

_RESERVATION, _PARTITION, _NODE = Word("ReservationName", 3), Word("PartitionName", 3), Word("NodeName", 3)
_UPDATES = {
    NodeUpdate: MessageType.REQUEST_UPDATE_NODE,
    PartitionUpdate: MessageType.REQUEST_UPDATE_PARTITION,
    StepUpdate: MessageType.REQUEST_UPDATE_JOB_STEP,
}


def create(words: list[str], controller: Callable[[], Controller]) -> int:
    """A partition, a reservation, or nodes, whose words go to the controller as one line."""
    words = _named_first(words)
    if words and _PARTITION.is_meant(words[0].partition("=")[0]):
        named, *pairs = pairs_of(words)
        made_of = partition_change(named, pairs) if pairs else PartitionUpdate(name=named.value)
        return simple(controller(), MessageType.REQUEST_CREATE_PARTITION, made_of, "Error creating the partition")
    if words and _RESERVATION.is_meant(words[0].partition("=")[0]):
        wish = reservations.change(pairs_of(words if "=" in words[0] else words[1:]))
        if wish.users and wish.groups:
            both = "Users and Groups are mutually exclusive.  You can have one or the other, but not both."
            raise CommandError(f"scontrol: error: {both}  No reservation created.")
        made = asked(controller(), MessageType.REQUEST_CREATE_RESERVATION, wish, "Error creating the reservation")
        print(f"Reservation created: {getattr(made, 'name', wish.name)}")
        return 0
    if not words or not words[0].lower().startswith("nodename="):
        raise CommandError(f"scontrol: error: Invalid creation entity: {' '.join(words[:1])}")
    record = NodeUpdate(extra=" ".join(words))
    asked(controller(), MessageType.REQUEST_CREATE_NODE, record, "Error creating the node(s)")
    return 0


def update(words: list[str], controller: Callable[[], Controller], as_uid: int | None = None) -> int:
    """Anything that has a name; with `as_uid` root changes a job with that user's rights."""
    if not words:
        raise CommandError("too few arguments for update keyword")
    if lists := kept_up.requests(pairs_of(words)):
        for msg_type, record in lists:
            asked(controller(), msg_type, record, "slurm_update error")
        return 0
    change = understand(words, time.time())
    if isinstance(change.record, JobDescription):
        found = controller()
        if (change.record.tres_per_node or "").removeprefix("gres:").lower() in FOR_GRES:
            print(*gres_lines(found), sep="\n")
            raise CommandError("No changes specified")
        return change_jobs(change, found, as_uid) or resize.write_scripts(change.record, found)
    if isinstance(change.record, ReservationUpdate):
        try:
            controller().ask(MessageType.REQUEST_UPDATE_RESERVATION, change.record)
        except Refused as error:
            raise _told(error, f"Error updating the reservation: {error}\nslurm_update error") from error
        print("Reservation updated.")
        return 0
    return simple(controller(), _UPDATES[type(change.record)], change.record, "slurm_update error")


def delete(words: list[str], controller: Callable[[], Controller]) -> int:
    """Nodes, a partition or a reservation."""
    if len(words) > (1 if words and "=" in words[0] else 2):
        raise CommandError("too many arguments for keyword:delete")
    key, _, names = "=".join(words).partition("=")
    if _RESERVATION.is_meant(key):
        return simple(
            controller(),
            MessageType.REQUEST_DELETE_RESERVATION,
            ReservationName(names),
            f"delete_reservation {words[0]}",
        )
    if _PARTITION.is_meant(key):
        failure = f"delete_partition {words[0]}"
        return simple(controller(), MessageType.REQUEST_DELETE_PARTITION, PartitionDelete(names), failure)
    if not _NODE.is_meant(key):
        raise CommandError(f"scontrol: error: Invalid deletion entity: {' '.join(words[:1])}")
    record = NodeUpdate(node_names=names)
    asked(controller(), MessageType.REQUEST_DELETE_NODE, record, f"delete_node {words[0]}")
    return 0


def simple(controller: Controller, msg_type: MessageType, record: Record | None, failure: str) -> int:
    """Ask for something whose answer is only yes or no. Raises CommandError, as `asked`."""
    asked(controller, msg_type, record, failure)
    return 0


def asked(controller: Controller, msg_type: MessageType, record: Record | None, failure: str) -> object:
    """The answer. Raises CommandError, which names the `failure`."""
    try:
        return controller.ask(msg_type, record)
    except Refused as error:
        raise _told(error, failure) from error


def _told(error: Refused, failure: str) -> CommandError:
    """The controller's own words, where it has any, come first."""
    said = f"scontrol: error: {error.message}\n" if error.message else ""
    return CommandError(f"{said}{failure}: {error}")


def _named_first(words: list[str]) -> list[str]:
    """The first word that names a partition or a reservation says what is to be made, wherever it stands."""
    for place, word in enumerate(words):
        if any(kind.is_meant(word.partition("=")[0]) for kind in (_PARTITION, _RESERVATION)):
            return [word, *words[:place], *words[place + 1 :]]
    return words
