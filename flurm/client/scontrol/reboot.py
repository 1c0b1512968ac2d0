"""`scontrol reboot [ASAP] [nextstate=resume|down] [reason=TEXT] ALL|NODES`, and `cancel_reboot NODES`."""

from __future__ import annotations

from flurm.client.errors import CommandError
from flurm.client.shortened import find
from protocol.constants import NO_VAL, NodeState, NodeStateFlag, RebootFlag
from protocol.messages import NodeUpdate, RebootRequest

__all__ = ["cancellation", "request"]

_NEXT_STATES = {"d[own]": int(NodeState.DOWN), "r[esume]": int(NodeStateFlag.RESUME)}


def request(words: list[str]) -> RebootRequest:
    """What the words behind `reboot` ask for. Raises CommandError."""
    record, names = RebootRequest(next_state=NO_VAL), []
    for word in words:
        match word.lower().partition("="):
            case ("asap", "", _):
                record.flags |= RebootFlag.ASAP
            case ("reason", "=", _):
                record.reason = word.partition("=")[2]
            case ("nextstate", "=", state):
                if (found := find(state, _NEXT_STATES)) is None:
                    raise CommandError(f"Invalid state: {word.partition('=')[2]}\nValid states: DOWN, RESUME")
                record.next_state = found[1]
            case _:
                names.append(word)
    record.node_list = _one(names, "reboot", "Missing node list. Specify ALL|<NodeList>")
    return record


def cancellation(words: list[str]) -> NodeUpdate:
    """What the words behind `cancel_reboot` ask for. Raises CommandError."""
    names = _one(words, "cancel_reboot", "missing argument for keyword:cancel_reboot")
    return NodeUpdate(node_names=names, node_state=int(NodeStateFlag.REBOOT_CANCEL))


def _one(names: list[str], keyword: str, where_none: str) -> str:
    if len(names) > 1:
        raise CommandError(f"too many arguments for keyword:{keyword}")
    if not any(names):
        raise CommandError(where_none)
    return names[0]
