"""The partitions page, which shows each partition's utilization, job counts and limits."""

from collections import Counter
from typing import Any

from flurm.core.records.enums import JobState
from flurm.core.records.record import UNLIMITED
from flurm.web.pages.nodes import Utilization
from flurm.web.pages.request import PageRequest

SHOWS_ONLY_STATE = True


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the partitions page, counting only visible nodes and jobs."""
    context = page.context
    nodes, jobs = page.viewer.nodes(context), Counter[tuple[str, JobState]]()
    for first, _, total in page.site.job_groups.visible_groups(context):
        for name in first.possible_partitions:
            jobs[name, first.state] += total
    return {
        "unlimited": UNLIMITED,
        "partitions": [
            (
                partition,
                Utilization(node for node in nodes if partition.node_mask >> node.index & 1),
                jobs[partition.name, JobState.RUNNING],
                jobs[partition.name, JobState.PENDING],
            )
            for partition in page.viewer.partitions(context)
        ],
    }
