"""Tracking of the changed time limits that nodes must learn before they are cut off.

A launch carries the job's limit, so only jobs that have been updated need a message. It is sent when the update
commits. Heartbeats repeat it for a job that was still being launched then, and under a new leader. If one is
late, no harm is done while the node can reach a controller, because it asks before it ends a job.
"""

import msgspec

from flurm.bridge.nodes.run_options import is_supervised
from flurm.controller.agent.tasks import AgentTask, TaskKind
from flurm.core.jobs.overdue import expiry_s, nodes_enforce_time_limit
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job


class TimeLimitUpdates(msgspec.Struct):
    """The run number and expiry time that were last sent to the nodes of each updated job."""

    sent: dict[int, tuple[int, int | None]] = {}

    def due_tasks(self, job: Job, cluster: Cluster) -> list[AgentTask]:
        """Return the tasks that send an updated job's time limit to its nodes, unless they were returned before."""
        limit = job.restarts, expiry_s(cluster, job)
        if self.sent.get(job.id) == limit or job.launch == "prolog" or not nodes_enforce_time_limit(cluster, job):
            return []
        if job.is_launched:  # Otherwise this message may overtake a launch that carries the old limit.
            self.sent[job.id] = limit
        nodes = job.node_names if is_supervised(job, cluster) else ()
        # The text keeps a task from counting as a duplicate of one that is in flight with an older limit.
        return [AgentTask(TaskKind.TIME_LIMIT, name, job.id, job.restarts, text=str(limit)) for name in nodes]

    def prune(self, cluster: Cluster) -> None:
        """Forget the jobs that no longer run."""
        self.sent = {job_id: limit for job_id, limit in self.sent.items() if job_id in cluster.active}
