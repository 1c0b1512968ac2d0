"""`scontrol update nodename=...`."""

from __future__ import annotations

from collections.abc import Sequence

from flurm.client.errors import CommandError
from flurm.client.scontrol.pairs import Pair, Setter, integer, put_binding, set_all, text
from protocol.constants import INFINITE, NO_VAL, NodeState, NodeStateFlag
from protocol.messages import NodeUpdate

__all__ = ["node_change"]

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


def _put_state(record: NodeUpdate, pair: Pair, key: str) -> None:
    """A state may be shortened to three letters, `resume` further."""
    lowered = pair.value.lower()
    matching = [state for word, state in _STATES.items() if word.startswith(lowered) and len(lowered) > 2]
    if lowered not in _STATES and not matching:
        raise CommandError(
            f"Invalid input: {pair}\nRequest aborted\n"
            "Valid states are: NoResp DRAIN FAIL FUTURE RESUME POWER_DOWN POWER_UP UNDRAIN\n"
            "Not all states are valid given a node's prior state"
        )
    record.node_state = _STATES.get(lowered) or matching[0]


def _put_reason(record: NodeUpdate, pair: Pair, key: str) -> None:
    """Programs that start scontrol without a shell quote it all the same."""
    record.reason = pair.value.removeprefix('"').removesuffix('"')


def _put_resume_after(record: NodeUpdate, pair: Pair, key: str) -> None:
    """Seconds; -1 takes it back."""
    if pair.value == "-1":
        record.resume_after = INFINITE
    else:
        integer("resume_after", NO_VAL - 1)(record, pair, key)


_KEYS: dict[str, Setter] = {
    "Act[iveFeatures]": text("features_act"),
    "Ava[ilableFeatures] F[eatures]": text("features"),
    "Co[mment]": text("comment"),
    "CpuB[ind]": put_binding,
    "E[xtra]": text("extra"),
    "G[res]": text("gres"),
    "InstanceI[d]": text("instance_id"),
    "InstanceT[ype]": text("instance_type"),
    "NodeA[ddr]": text("node_addr"),
    "NodeH[ostName]": text("node_hostname"),
    "R[eason]": _put_reason,
    "Res[umeAfter]": _put_resume_after,
    "S[tate]": _put_state,
    "W[eight]": integer("weight", NO_VAL - 1),
}


def node_change(named: Pair, pairs: Sequence[Pair]) -> NodeUpdate:
    """A change to nodes. Raises CommandError."""
    record = NodeUpdate(node_names=named.value)
    set_all(record, pairs, _KEYS)
    if not pairs:
        raise CommandError("No changes specified")
    if record.node_state in _NEED_REASON and not record.reason:
        raise CommandError("You must specify a reason when DOWNING or DRAINING a node. Request denied")
    if record.resume_after != NO_VAL and record.node_state not in (NodeState.DOWN, NodeStateFlag.DRAIN):
        raise CommandError("ResumeAfter requires State=DOWN or State=DRAIN. Request denied")
    return record
