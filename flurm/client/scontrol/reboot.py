"""`scontrol reboot [ASAP] [nextstate=resume|down] [reason=TEXT] [action=NAME] ALL|NODES`, and `cancel_reboot NODES`."""

from flurm.client.abbreviations import lookup_keyword
from flurm.client.errors import CommandError
from protocol.constants import NO_VAL, NodeState, NodeStateFlag, RebootFlag
from protocol.messages.nodes import NodeUpdate, RebootRequest

_NEXT_STATES = {"d[own]": int(NodeState.DOWN), "r[esume]": int(NodeStateFlag.RESUME)}


def parse_reboot(args: list[str]) -> RebootRequest:
    """Build the request from the arguments of `scontrol reboot`. Raises CommandError."""
    record, names = RebootRequest(next_state=NO_VAL), []
    for arg in args:
        match arg.lower().partition("="):
            case ("asap", "", _):
                record.flags |= RebootFlag.ASAP
            case ("reason", "=", _):
                record.reason = arg.partition("=")[2]
            case ("action", "=", _):
                record.power_action_name = arg.partition("=")[2]
            case ("nextstate", "=", state):
                if (entry := lookup_keyword(state, _NEXT_STATES)) is None:
                    raise CommandError(f"Invalid state: {arg.partition('=')[2]}\nValid states: DOWN, RESUME")
                record.next_state = entry[1]
            case _:
                names.append(arg)
    record.node_list = _single_node_list(names, "reboot", "Missing node list. Specify ALL|<NodeList>")
    return record


def parse_cancel_reboot(args: list[str]) -> NodeUpdate:
    """Build the node update from the arguments of `cancel_reboot`. Raises CommandError."""
    names = _single_node_list(args, "cancel_reboot", "missing argument for keyword:cancel_reboot")
    return NodeUpdate(node_names=names, node_state=int(NodeStateFlag.REBOOT_CANCEL))


def _single_node_list(names: list[str], keyword: str, missing_message: str) -> str:
    """Return the one hostlist argument of the scontrol subcommand `keyword`.

    Raises CommandError if there are several, or with `missing_message` if it is absent or empty.
    """
    if len(names) > 1:
        raise CommandError(f"too many arguments for keyword:{keyword}")
    if not any(names):
        raise CommandError(missing_message)
    return names[0]
