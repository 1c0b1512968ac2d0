"""The reservations page, ordered by start time."""

from typing import Any

from flurm.bridge.reservations import may_delete_reservation
from flurm.core.select.node_names import compress
from flurm.web.pages.request import PageRequest

SHOWS_ONLY_STATE = True


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values: each visible reservation with the nodes that the user may see."""
    context = page.context
    visible_nodes = {node.name for node in page.viewer.nodes(context)}
    reservations = sorted(page.viewer.reservations(context), key=lambda reservation: reservation.start_s)
    return {
        "reservations": [
            (reservation, compress([name for name in reservation.nodes if name in visible_nodes]))
            for reservation in reservations
        ],
        "deletable": {item.name for item in reservations if may_delete_reservation(item, context)},
    }
