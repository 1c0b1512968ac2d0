"""Parsing of `scontrol update nodename=...`."""

from collections.abc import Sequence

from flurm.client.errors import CommandError
from flurm.client.scontrol.pairs import Pair, Setter, apply_pairs, int_setter, set_cpu_bind, text_setter
from protocol.constants import INFINITE, NO_VAL, NodeState, NodeStateFlag
from protocol.messages.nodes import NodeUpdate

_F = NodeStateFlag
_STATES = {
    "noresp": int(_F.NO_RESPOND),
    "cancel_reboot": int(_F.REBOOT_CANCEL),
    "down": int(NodeState.DOWN),
    "drain": int(_F.DRAIN),
    "fail": int(_F.FAIL),
    "future": int(NodeState.FUTURE),
    "idle": int(NodeState.IDLE),
    "power_down": int(_F.POWER_DOWN),
    "power_down_asap": int(_F.POWER_DOWN | _F.POWER_DRAIN),
    "power_down_force": int(_F.POWER_DOWN | _F.POWERED_DOWN),
    "power_up": int(_F.POWER_UP),
    "resume": int(_F.RESUME),
    "undrain": int(_F.UNDRAIN),
}
_NEED_REASON = (NodeState.DOWN, NodeStateFlag.DRAIN, NodeStateFlag.FAIL)


def _set_state(record: NodeUpdate, pair: Pair, key: str) -> None:
    """Set the node state, which may be abbreviated to three letters."""
    lowered = pair.value.lower()
    matching = [state for name, state in _STATES.items() if name.startswith(lowered) and len(lowered) > 2]
    if lowered not in _STATES and not matching:
        raise CommandError(
            f"Invalid input: {pair}\nRequest aborted\n"
            "Valid states are: NoResp DRAIN FAIL FUTURE RESUME POWER_DOWN POWER_UP UNDRAIN\n"
            "Not all states are valid given a node's prior state"
        )
    record.node_state = _STATES.get(lowered) or matching[0]


def _set_reason(record: NodeUpdate, pair: Pair, key: str) -> None:
    """Set the reason, stripping the quotes that some programs add even without a shell."""
    record.reason = pair.value.removeprefix('"').removesuffix('"')


def _set_resume_after(record: NodeUpdate, pair: Pair, key: str) -> None:
    """Set ResumeAfter in seconds. -1 cancels it."""
    if pair.value == "-1":
        record.resume_after = INFINITE
    else:
        int_setter("resume_after", NO_VAL - 1)(record, pair, key)


_KEYS: dict[str, Setter] = {
    "Act[iveFeatures]": text_setter("features_act"),
    "Ava[ilableFeatures] F[eatures]": text_setter("features"),
    "Co[mment]": text_setter("comment"),
    "CpuB[ind]": set_cpu_bind,
    "E[xtra]": text_setter("extra"),
    "G[res]": text_setter("gres"),
    "InstanceI[d]": text_setter("instance_id"),
    "InstanceT[ype]": text_setter("instance_type"),
    "NodeA[ddr]": text_setter("node_addr"),
    "NodeH[ostName]": text_setter("node_hostname"),
    "R[eason]": _set_reason,
    "Res[umeAfter]": _set_resume_after,
    "S[tate]": _set_state,
    "Topo[logy]": text_setter("topology_str"),
    "W[eight]": int_setter("weight", NO_VAL - 1),
}


def parse_node_update(name_pair: Pair, pairs: Sequence[Pair]) -> NodeUpdate:
    """Build the request for `scontrol update` from `NodeName=` and the other `name=value` pairs.

    Raises CommandError.
    """
    record = NodeUpdate(node_names=name_pair.value)
    apply_pairs(record, pairs, _KEYS)
    if not pairs:
        raise CommandError("No changes specified")
    if record.node_state in _NEED_REASON and not record.reason:
        raise CommandError("You must specify a reason when DOWNING or DRAINING a node. Request denied")
    if record.resume_after != NO_VAL and record.node_state not in (NodeState.DOWN, NodeStateFlag.DRAIN):
        raise CommandError("ResumeAfter requires State=DOWN or State=DRAIN. Request denied")
    return record
