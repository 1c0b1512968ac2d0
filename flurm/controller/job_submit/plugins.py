"""The job submit plugin interface and the built-in plugins that need no script.

A plugin receives a `SubmitRequest`, may modify the job or add messages for the user, and returns 0 to accept it or an
error code to reject it.
"""

from typing import Any, Protocol

import msgspec
import structlog

from flurm.bridge.context import Context
from flurm.bridge.jobs.job_submit_fields import CONSTANTS, JobView
from flurm.core.records.jobs import Job

log = structlog.get_logger(__name__)


class SubmitRequest(msgspec.Struct):
    """A job submission or update as a job submit plugin sees it.

    `view` gives access to the requested fields. `job` is the job being updated, or None for a new one.
    """

    view: JobView
    context: Context
    job: Job | None
    messages: list[str] = msgspec.field(default_factory=list)
    failure: str | None = None
    """The error that occurred in the site's script, if any."""

    @property
    def user_id(self) -> int:
        """The UID of the job's owner."""
        return self.job.spec.user_id if self.job is not None else int(self.view.get("user_id"))


class SubmitPlugin(Protocol):
    """The interface of one entry in JobSubmitPlugins."""

    def run(self, request: SubmitRequest) -> int:
        """Return 0 to accept the request, or an error code to reject it."""
        ...


class AllPartitions:
    """The all_partitions plugin, which submits a job without a partition to all partitions."""

    def run(self, request: SubmitRequest) -> int:
        """Set the partition list of a new job that has none to all partitions."""
        if request.job is None and not request.view.get("partition"):
            request.view.set("partition", ",".join(request.context.cluster.partitions) or None)
        return 0


class RequireTimeLimit:
    """The require_timelimit plugin, which requires every job to have a time limit."""

    def run(self, request: SubmitRequest) -> int:
        """Reject a new job without a time limit, or an update to an unlimited one."""
        no_limit = CONSTANTS["NO_VAL"] if request.job is None else CONSTANTS["INFINITE"]
        return CONSTANTS["ESLURM_MISSING_TIME_LIMIT"] if request.view.get("time_limit") == no_limit else 0


class Logging:
    """The logging plugin, which logs every submission and update."""

    def run(self, request: SubmitRequest) -> int:
        """Log the request's user, job name, partition, account and time limit."""
        fields: dict[str, Any] = {
            name: request.view.get(name) for name in ("name", "partition", "account", "time_limit")
        }
        log.info("job submitted" if request.job is None else "job changed", uid=request.context.uid, **fields)
        return 0
