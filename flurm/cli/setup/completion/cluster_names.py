"""Job IDs, node names and partition names for tab completion, fetched with a short timeout."""

import os
import re

KINDS = ("jobs", "nodes", "partitions")
TIMEOUT_S = 3.0
_SHELL_SAFE = re.compile(r"[\w.+-]+")
"""Matches names that need no quoting on a command line."""


def fetch_names(kind: str) -> dict[str, str]:
    """Return the visible jobs, nodes or partitions as a mapping from name to short description.

    Root gets all users' jobs. The result is empty if no controller responds.
    """
    from flurm.client.connection import client_from_config
    from flurm.client.errors import NotConfiguredError, RpcError
    from flurm.client.jobs import base_state, is_finished
    from flurm.client.nodes import load_nodes
    from flurm.util.terminal_text import sanitize_text
    from protocol import messages as wire
    from protocol.constants import JobState, MessageType

    try:
        controller = client_from_config()
        controller.timeout_s = TIMEOUT_S
        if kind == "nodes":
            names = {item.name: "" for item in load_nodes(controller, 0)}
        elif kind == "partitions":
            request = (MessageType.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest())
            names = {item.name: "" for item in controller.fetch(wire.PartitionInfoResponse, *request).partition_array}
        else:
            user_request = (MessageType.REQUEST_JOB_USER_INFO, wire.UserJobsRequest(user_id=os.getuid()))
            all_request = (MessageType.REQUEST_JOB_INFO, wire.JobInfoRequest())
            jobs = controller.fetch(wire.JobInfoResponse, *(user_request if os.getuid() else all_request)).jobs
            newest = sorted(jobs, key=lambda job: (is_finished(job), -job.job_id))
            names = {str(job.job_id): f"{JobState(base_state(job)).name.lower()}: {job.name}" for job in newest}
    except NotConfiguredError, RpcError:
        return {}
    return {
        name: sanitize_text(" ".join(description.split()))[:60]
        for name, description in names.items()
        if name and _SHELL_SAFE.fullmatch(name)
    }
