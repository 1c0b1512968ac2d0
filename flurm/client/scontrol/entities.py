"""The `scontrol create`, `update` and `delete` subcommands."""

import time
from collections.abc import Callable

from flurm.client.abbreviations import Keyword
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.option_help import GRES_HELP_VALUES, gres_help_lines
from flurm.client.scontrol import reservations, resize, suspend_exclusions
from flurm.client.scontrol.jobs import update_jobs
from flurm.client.scontrol.update import parse_pairs, parse_update
from flurm.client.scontrol.update_partition import parse_partition_update
from protocol.constants import MessageType
from protocol.messages.job_submit import JobDescription
from protocol.messages.nodes import NodeUpdate
from protocol.messages.partitions import PartitionDelete, PartitionUpdate
from protocol.messages.reservations import ReservationName, ReservationUpdate
from protocol.messages.steps import StepUpdate
from protocol.schema import Record

_RESERVATION, _PARTITION, _NODE = Keyword("ReservationName", 3), Keyword("PartitionName", 3), Keyword("NodeName", 3)
_UPDATES = {
    NodeUpdate: MessageType.REQUEST_UPDATE_NODE,
    PartitionUpdate: MessageType.REQUEST_UPDATE_PARTITION,
    StepUpdate: MessageType.REQUEST_UPDATE_JOB_STEP,
}


def create(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol create` for a partition, a reservation or nodes.

    Node arguments go to the controller as one line.
    """
    args = _move_entity_first(args)
    if args and _PARTITION.matches(args[0].partition("=")[0]):
        name_pair, *pairs = parse_pairs(args)
        partition = parse_partition_update(name_pair, pairs) if pairs else PartitionUpdate(name=name_pair.value)
        return run_simple_rpc(
            controller(), MessageType.REQUEST_CREATE_PARTITION, partition, "Error creating the partition"
        )
    if args and _RESERVATION.matches(args[0].partition("=")[0]):
        reservation = reservations.parse_reservation(parse_pairs(args if "=" in args[0] else args[1:]))
        if reservation.users and reservation.groups:
            conflict = "Users and Groups are mutually exclusive.  You can have one or the other, but not both."
            raise CommandError(f"scontrol: error: {conflict}  No reservation created.")
        response = request_or_fail(
            controller(), MessageType.REQUEST_CREATE_RESERVATION, reservation, "Error creating the reservation"
        )
        print(f"Reservation created: {getattr(response, 'name', reservation.name)}")
        return 0
    if not args or not args[0].lower().startswith("nodename="):
        raise CommandError(f"scontrol: error: Invalid creation entity: {' '.join(args[:1])}")
    record = NodeUpdate(extra=" ".join(args))
    request_or_fail(controller(), MessageType.REQUEST_CREATE_NODE, record, "Error creating the node(s)")
    return 0


def update(args: list[str], controller: Callable[[], ControllerClient], as_uid: int | None = None) -> int:
    """Run `scontrol update` on the job, node or other entity that the arguments name.

    With `as_uid`, root updates a job as that user.
    """
    if not args:
        raise CommandError("too few arguments for update keyword")
    if exclusions := suspend_exclusions.build_requests(parse_pairs(args)):
        for msg_type, record in exclusions:
            request_or_fail(controller(), msg_type, record, "slurm_update error")
        return 0
    change = parse_update(args, time.time())
    if isinstance(change.record, JobDescription):
        client = controller()
        if (change.record.tres_per_node or "").removeprefix("gres:").lower() in GRES_HELP_VALUES:
            print(*gres_help_lines(client), sep="\n")
            raise CommandError("No changes specified")
        return update_jobs(change, client, as_uid) or resize.write_scripts(change.record, client)
    if isinstance(change.record, ReservationUpdate):
        try:
            controller().request(MessageType.REQUEST_UPDATE_RESERVATION, change.record)
        except RpcError as error:
            raise _to_command_error(error, f"Error updating the reservation: {error}\nslurm_update error") from error
        print("Reservation updated.")
        return 0
    return run_simple_rpc(controller(), _UPDATES[type(change.record)], change.record, "slurm_update error")


def delete(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol delete` for nodes, a partition or a reservation."""
    if len(args) > (1 if args and "=" in args[0] else 2):
        raise CommandError("too many arguments for keyword:delete")
    key, _, names = "=".join(args).partition("=")
    if _RESERVATION.matches(key):
        return run_simple_rpc(
            controller(),
            MessageType.REQUEST_DELETE_RESERVATION,
            ReservationName(names),
            f"delete_reservation {args[0]}",
        )
    if _PARTITION.matches(key):
        error_prefix = f"delete_partition {args[0]}"
        return run_simple_rpc(controller(), MessageType.REQUEST_DELETE_PARTITION, PartitionDelete(names), error_prefix)
    if not _NODE.matches(key):
        raise CommandError(f"scontrol: error: Invalid deletion entity: {' '.join(args[:1])}")
    record = NodeUpdate(node_names=names)
    request_or_fail(controller(), MessageType.REQUEST_DELETE_NODE, record, f"delete_node {args[0]}")
    return 0


def run_simple_rpc(
    controller: ControllerClient, msg_type: MessageType, record: Record | None, error_prefix: str
) -> int:
    """Send a request that only succeeds or fails, and return exit status 0. Raises CommandError."""
    request_or_fail(controller, msg_type, record, error_prefix)
    return 0


def request_or_fail(
    controller: ControllerClient, msg_type: MessageType, record: Record | None, error_prefix: str
) -> object:
    """Send a request and return the response, or raise a CommandError with `error_prefix`."""
    try:
        return controller.request(msg_type, record)
    except RpcError as error:
        raise _to_command_error(error, error_prefix) from error


def _to_command_error(error: RpcError, error_prefix: str) -> CommandError:
    """Convert an RPC error, putting the controller's own message first if it sent one."""
    detail = f"scontrol: error: {error.message}\n" if error.message else ""
    return CommandError(f"{detail}{error_prefix}: {error}")


def _move_entity_first(args: list[str]) -> list[str]:
    """Move the first partition or reservation name to the front, since it decides what is created."""
    for index, arg in enumerate(args):
        if any(kind.matches(arg.partition("=")[0]) for kind in (_PARTITION, _RESERVATION)):
            return [arg, *args[:index], *args[index + 1 :]]
    return args
