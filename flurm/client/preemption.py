"""PreemptMode as commands show it. A partition that has none of its own is told without one, and has the cluster's."""

from collections.abc import Iterable

from flurm.client.connection import Controller
from protocol.constants import NO_VAL16, MessageType, PreemptMode
from protocol.messages import BuildInfoResponse, LastUpdate, PartitionInfo

__all__ = ["give_clusters_mode", "preempt_text"]

_IN_ORDER = (PreemptMode.GANG, PreemptMode.SUSPEND, PreemptMode.REQUEUE, PreemptMode.CANCEL)


def preempt_text(mode: int) -> str:
    """A mode in words."""
    return ",".join(flag.name or "" for flag in _IN_ORDER if mode != NO_VAL16 and mode & flag) or "OFF"


def give_clusters_mode(parts: Iterable[PartitionInfo], controller: Controller) -> None:
    """To those that have none. Raises Refused."""
    if without := [part for part in parts if part.preempt_mode == NO_VAL16]:
        mode = controller.fetch(BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, LastUpdate()).preempt_mode
        for part in without:
            part.preempt_mode = mode
