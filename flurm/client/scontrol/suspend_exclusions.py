"""`scontrol update` of the power saving exclusions: SuspendExcNodes, SuspendExcParts and SuspendExcStates."""

from collections.abc import Sequence

from flurm.client.abbreviations import lookup_keyword
from flurm.client.scontrol.pairs import Pair, unsupported_key_error
from protocol.constants import MessageType
from protocol.field_constants import UpdateMode
from protocol.messages.config import SuspendExcUpdate

_MSG_TYPE_BY_KEY = {
    "SuspendExcN[odes]": MessageType.REQUEST_SET_SUSPEND_EXC_NODES,
    "SuspendExcP[arts]": MessageType.REQUEST_SET_SUSPEND_EXC_PARTS,
    "SuspendExcS[tates]": MessageType.REQUEST_SET_SUSPEND_EXC_STATES,
}
_MODES = {"": UpdateMode.SET, "+": UpdateMode.ADD, "-": UpdateMode.REMOVE}


def build_requests(pairs: Sequence[Pair]) -> list[tuple[MessageType, SuspendExcUpdate]]:
    """Return one request per SuspendExc* pair, or [] if there are none.

    Raises CommandError if they are mixed with other keys.
    """
    if not any(lookup_keyword(pair.name, _MSG_TYPE_BY_KEY) for pair in pairs):
        return []
    updates = []
    for pair in pairs:
        entry = lookup_keyword(pair.name, _MSG_TYPE_BY_KEY)
        if entry is None or pair.is_bare:
            raise unsupported_key_error(pair)
        updates.append((entry[1], SuspendExcUpdate(pair.value, _MODES[pair.sign])))
    return updates
