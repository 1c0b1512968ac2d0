"""`scontrol update SuspendExcNodes=`, `SuspendExcParts=` and `SuspendExcStates=`: what is not to be powered down."""

from __future__ import annotations

from collections.abc import Sequence

from flurm.client.scontrol.pairs import Pair, unsupported
from flurm.client.shortened import find
from protocol.constants import MessageType
from protocol.field_constants import UpdateMode
from protocol.messages import SuspendExcUpdate

__all__ = ["requests"]

_LISTS = {
    "SuspendExcN[odes]": MessageType.REQUEST_SET_SUSPEND_EXC_NODES,
    "SuspendExcP[arts]": MessageType.REQUEST_SET_SUSPEND_EXC_PARTS,
    "SuspendExcS[tates]": MessageType.REQUEST_SET_SUSPEND_EXC_STATES,
}
_MODES = {"": UpdateMode.SET, "+": UpdateMode.ADD, "-": UpdateMode.REMOVE}


def requests(pairs: Sequence[Pair]) -> list[tuple[MessageType, SuspendExcUpdate]]:
    """One for each pair; none for an update of something else. Raises CommandError where it is of both."""
    if not any(find(pair.name, _LISTS) for pair in pairs):
        return []
    wanted = []
    for pair in pairs:
        found = find(pair.name, _LISTS)
        if found is None or pair.is_alone:
            raise unsupported(pair)
        wanted.append((found[1], SuspendExcUpdate(pair.value, _MODES[pair.sign])))
    return wanted
