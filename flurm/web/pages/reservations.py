"""Reservations, the next first."""

from __future__ import annotations

from typing import Any

from flurm.core.places.names import compress
from flurm.web.pages.visit import Visit

__all__ = ["view"]


def view(visit: Visit) -> dict[str, Any]:
    """Each with those of its nodes that the visitor sees."""
    context = visit.context
    seen = {node.name for node in visit.viewer.nodes(context)}
    found = sorted(visit.viewer.reservations(context), key=lambda each: each.start_s)
    return {"reservations": [(each, compress([name for name in each.nodes if name in seen])) for each in found]}
