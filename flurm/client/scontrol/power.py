"""`scontrol power up|down [asap|force] NODES [reason=TEXT]`: newer words for `update state=power_...`."""

from __future__ import annotations

from collections.abc import Callable

from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.client.scontrol.entities import asked
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.update import pairs_of
from flurm.client.scontrol.update_node import node_change
from protocol.constants import MessageType

__all__ = ["switch"]

_WAYS = ("up", "down", "down_asap", "down_force")
_USAGE = "scontrol: error: expected `power up NODES` or `power down [asap|force] NODES [reason=TEXT]`"


def switch(words: list[str], controller: Callable[[], Controller]) -> int:
    """Ask for it. Raises CommandError."""
    *how, names = [word for word in words if "=" not in word] or [""]
    way = "_".join(how).lower()
    more = pairs_of([word for word in words if "=" in word])
    if way not in _WAYS or names.lower() in ("", "asap", "force"):
        raise CommandError(_USAGE)
    if any(pair.name.lower() != "reason" or way == "up" for pair in more):
        raise CommandError(_USAGE)
    record = node_change(Pair("nodename", names), [Pair("state", f"power_{way}"), *more])
    asked(controller(), MessageType.REQUEST_UPDATE_NODE, record, "scontrol_power_nodes error")
    return 0
