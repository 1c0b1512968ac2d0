"""How the controller in charge stands with a sibling. None of it is replicated."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["Contact"]


@dataclass(slots=True)
class Contact:
    """Each side has a connection of its own to the other: ours is the line, the sibling's a visit."""

    is_open: bool = False
    """Whether the line is."""
    has_told: bool = False
    """Whether the sibling has this cluster's list of jobs, since its visit began."""
    has_heard: bool = False
    """Whether it has sent its own."""
    visit: object | None = None
    """What stands for its newest one, while that lasts."""
    visits: int = 0
    """How many have begun."""
    came_from: tuple[str, int] | None = None
    """Where its controller listens, as the last one has said."""
    version: int = 0
    """Of that visit."""
