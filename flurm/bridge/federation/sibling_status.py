"""The state of the active leader's connections to a federation sibling. It is not replicated."""

from dataclasses import dataclass


@dataclass(slots=True)
class SiblingStatus:
    """The state of the outbound and the inbound connection between this cluster and one sibling."""

    is_open: bool = False
    """Whether the outbound connection is open."""
    sync_sent: bool = False
    """Whether this cluster has sent its job list since the inbound connection opened."""
    sync_received: bool = False
    """Whether the sibling has sent its own job list."""
    inbound: object | None = None
    """An object that identifies the newest inbound connection while it is open."""
    inbound_count: int = 0
    """The number of inbound connections opened so far."""
    address: tuple[str, int] | None = None
    """The address of the sibling's controller, as announced on the last inbound connection."""
    version: int = 0
    """The protocol version of the last inbound connection."""
