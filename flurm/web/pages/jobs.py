"""The front page, which shows the cluster's utilization and job queue."""

from typing import Any

from flurm.web.pages import queue, safety
from flurm.web.pages.actions import ACTIONS
from flurm.web.pages.nodes import Utilization
from flurm.web.pages.request import PageRequest

SHOWS_ONLY_STATE = True
gather = safety.gather


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the job list. Raises PageError for an unknown state or sort key."""
    context = page.context
    selection = queue.select_jobs(page.site.job_groups.visible_groups(context), page)
    return {
        **safety.view(page),
        "load": Utilization(page.viewer.nodes(context)),
        "selection": selection,
        "rows": selection.rows,
        "actions": [name for name in ACTIONS if any(name in row.actions for row in selection.rows)],
        "per_page": queue.PAGE_SIZE,
        "partitions": [partition.name for partition in page.viewer.partitions(context)],
    }
