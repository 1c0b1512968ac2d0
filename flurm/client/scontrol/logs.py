"""`scontrol setdebug`, `setdebugflags` and `schedloglevel`, which change logging.

They apply to the controller, or to node daemons if `nodes=` is given.
"""

from collections.abc import Callable

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.scontrol.entities import run_simple_rpc
from flurm.client.scontrol.pairs import single_arg_or_none
from flurm.config.option_codes import DEBUG_FLAGS
from protocol.constants import MessageType
from protocol.hostlist import HostlistError, expand
from protocol.messages.config import SetDebugFlags, SetDebugLevel
from protocol.schema import Record

_LEVELS = ("quiet", "fatal", "error", "info", "verbose", "debug", "debug2", "debug3", "debug4", "debug5")


def set_level(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol setdebug LEVEL [nodes=NAMES]`, which sets the controller's or nodes' log level."""
    args, nodes = _split_nodes_arg(args, "setdebug")
    arg = (single_arg_or_none(args, "setdebug") or "").lower()
    if arg not in _LEVELS and not (arg.isdecimal() and int(arg) < len(_LEVELS)):
        raise CommandError(f"invalid debug level: {args[0]}")
    record = SetDebugLevel(debug_level=int(arg) if arg.isdecimal() else _LEVELS.index(arg))
    return _send_to_daemons(
        controller(), nodes, MessageType.REQUEST_SET_DEBUG_LEVEL, record, "slurm_set_debug_level error"
    )


def set_flags(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `setdebugflags +FLAG -FLAG ... [nodes=NAMES]`, which sets and clears debug flags."""
    args, nodes = _split_nodes_arg(args, "setdebugflags")
    by_name = {name.lower(): bit for name, bit in DEBUG_FLAGS.items()}
    masks = {"+": 0, "-": 0}
    for arg in args:
        bits = [by_name.get(name) for name in arg[1:].lower().split(",")]
        if arg[:1] not in masks or None in bits:
            raise CommandError(f"invalid debug flag: {arg}")
        for bit in bits:
            masks[arg[0]] |= bit or 0
    record = SetDebugFlags(debug_flags_plus=masks["+"], debug_flags_minus=masks["-"])
    return _send_to_daemons(
        controller(), nodes, MessageType.REQUEST_SET_DEBUG_FLAGS, record, "slurm_set_debug_flags error"
    )


def set_scheduler_level(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `scontrol schedloglevel 0|1`, which turns the scheduler log off or on."""
    if (arg := single_arg_or_none(args, "schedloglevel")) is None:
        raise CommandError("too few arguments for keyword:schedloglevel")
    levels = {"disable": 0, "0": 0, "enable": 1, "1": 1}
    if arg.lower() not in levels:
        raise CommandError(f"invalid schedlog level: {arg}")
    record = SetDebugLevel(debug_level=levels[arg.lower()])
    return run_simple_rpc(
        controller(), MessageType.REQUEST_SET_SCHEDLOG_LEVEL, record, "slurm_set_schedlog_level error"
    )


def _split_nodes_arg(args: list[str], keyword: str) -> tuple[list[str], list[str]]:
    """Split off a trailing `nodes=` argument and return (other arguments, node names)."""
    if not args:
        raise CommandError(f"too few arguments for keyword:{keyword}")
    key, _, text = args[-1].partition("=")
    if key.lower() not in ("node", "nodes") or not args[1:]:
        return args, []
    try:
        nodes = expand(text)
    except HostlistError as error:
        raise CommandError(f"Invalid hostlist: {text}: {error}") from error
    if not nodes:  # An unset shell variable must not select the controller.
        raise CommandError("scontrol: error: nodes= requires at least one node name")
    return args[:-1], nodes


def _send_to_daemons(
    controller: ControllerClient, nodes: list[str], msg_type: MessageType, record: Record, error_prefix: str
) -> int:
    """Send a request to `nodes`, or to the controller if there are none, and return 0."""
    if not nodes:
        return run_simple_rpc(controller, msg_type, record, error_prefix)
    from flurm.client.steps.node_client import NodeClient

    responses = NodeClient(controller, nodes).request_all(msg_type, record)
    if failed := [
        f"{error_prefix}: {name}: {response}" for name, response in responses.items() if isinstance(response, RpcError)
    ]:
        raise CommandError("\n".join(failed))
    return 0
