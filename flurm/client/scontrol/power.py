"""`scontrol power up|down [asap|force] NODES [reason=TEXT]`, the newer form of `update state=power_...`."""

from collections.abc import Callable

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.client.scontrol.entities import request_or_fail
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.update import parse_pairs
from flurm.client.scontrol.update_node import parse_node_update
from protocol.constants import MessageType

_ACTIONS = ("up", "down", "down_asap", "down_force")
_USAGE = "scontrol: error: expected `power up NODES` or `power down [asap|force] NODES [reason=TEXT]`"


def power_nodes(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Request that nodes be powered up or down. Raises CommandError."""
    *action_args, names = [arg for arg in args if "=" not in arg] or [""]
    action = "_".join(action_args).lower()
    extra_pairs = parse_pairs([arg for arg in args if "=" in arg])
    if action not in _ACTIONS or names.lower() in ("", "asap", "force"):
        raise CommandError(_USAGE)
    if any(pair.name.lower() != "reason" or action == "up" for pair in extra_pairs):
        raise CommandError(_USAGE)
    record = parse_node_update(Pair("nodename", names), [Pair("state", f"power_{action}"), *extra_pairs])
    request_or_fail(controller(), MessageType.REQUEST_UPDATE_NODE, record, "scontrol_power_nodes error")
    return 0
