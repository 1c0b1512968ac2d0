"""Which requests a controller answers that is not in charge, and which it gives to the one that is."""

from __future__ import annotations

from flurm.bridge.requests import By, find
from flurm.core.records.cluster import Cluster
from flurm.raft.effects import RejectReason
from protocol.constants import MessageType

LEADERSHIP = frozenset({RejectReason.NOT_LEADER, RejectReason.LEADERSHIP_LOST, RejectReason.TRANSFERRING})
"""Another controller has to be asked: nothing was done, or it knows by the request's id what was."""


def is_known_here(msg_type: int, cluster: Cluster) -> bool:
    """Whether a controller that is not in charge answers this itself."""
    by = find(msg_type).by
    if msg_type == MessageType.REQUEST_FED_INFO and cluster.federation is not None:
        return False  # only the one in charge has connections to siblings
    return by is By.ASKED or (by is By.INFORMED and cluster.version > 0)
