"""The jobs, nodes and partitions that the controller shows this user. Nobody waits long at a Tab key."""

from __future__ import annotations

import os
import re

__all__ = ["KINDS", "names_of"]

KINDS = ("jobs", "nodes", "partitions")
PATIENCE_S = 3.0
_PLAIN = re.compile(r"[\w.+-]+")
"""What may be put on a command line as it is."""


def names_of(kind: str) -> dict[str, str]:
    """Names, each with a few words about it; none where no controller answers. Root is offered everybody's jobs."""
    from flurm.client.connection import configured
    from flurm.client.errors import NotSetUp, Refused
    from flurm.client.jobs import base, is_over
    from flurm.client.nodes import load_nodes
    from flurm.console.visible import visible
    from protocol import messages as wire
    from protocol.constants import JobState, MessageType

    try:
        controller = configured()
        controller.timeout_s = PATIENCE_S
        if kind == "nodes":
            found = {each.name: "" for each in load_nodes(controller, 0)}
        elif kind == "partitions":
            asked = (MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest())
            found = {each.name: "" for each in controller.fetch(wire.PartitionInfoResponse, *asked).partition_array}
        else:
            own = (MessageType.REQUEST_JOB_USER_INFO, wire.UserJobsRequest(user_id=os.getuid()))
            everybodys = (MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest())
            jobs = controller.fetch(wire.JobInfoResponse, *(own if os.getuid() else everybodys)).jobs
            newest = sorted(jobs, key=lambda job: (is_over(job), -job.job_id))
            found = {str(job.job_id): f"{JobState(base(job)).name.lower()}: {job.name}" for job in newest}
    except (NotSetUp, Refused):
        return {}
    return {
        name: visible(" ".join(about.split()))[:60] for name, about in found.items() if name and _PLAIN.fullmatch(name)
    }
