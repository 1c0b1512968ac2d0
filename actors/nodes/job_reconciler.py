"""The actor that compares active jobs with what their nodes and clients have confirmed.

Casts: CheckJobs from the node manager at each heartbeat; SendTimeLimit and BecameActiveLeader from the agent.
Effects: asks the agent to resend the RPCs that jobs wait for, to send changed time limits, and to ping clients.
"""

from collections.abc import Iterator

from flurm.controller import messages as m
from flurm.controller.agent.messages import CheckJobs, StartTasks
from flurm.controller.agent.tasks import AgentTask, TaskKind
from flurm.controller.agent.time_limit_updates import TimeLimitUpdates
from flurm.controller.names import NODE_AGENT
from flurm.controller.worker import Worker
from flurm.core.effects import Effect, LaunchBatch, ProbeJobNodes, SendTimeLimit, SyncSuspendState, TerminateJob
from flurm.core.fencing.lost_runs import nodes_to_terminate
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job

Message = CheckJobs | SendTimeLimit | m.BecameActiveLeader


class JobReconciler(Worker[Message, TimeLimitUpdates]):
    """Resends the requests that running jobs still wait for, and checks that their sruns are alive."""

    task = "checking that srun and salloc are still running"

    def initial_state(self) -> TimeLimitUpdates:
        """Start without a record of the time limits that were sent."""
        return TimeLimitUpdates()

    def handle(self, message: Message, limits: TimeLimitUpdates) -> None:
        """Check some jobs, send one job's time limit, or ping all clients after a change of leader."""
        cluster = self.cluster
        match message:
            case CheckJobs(job_ids):
                limits.prune(cluster)
                self.for_each(filter(cluster.active.__contains__, job_ids), lambda id: self._check(cluster, id, limits))
            case SendTimeLimit(job_id):
                if job_id in cluster.active:
                    self.cast(NODE_AGENT, StartTasks(limits.due_tasks(cluster.jobs[job_id], cluster)))
            case m.BecameActiveLeader():
                limits.sent.clear()
                pings = [AgentTask(TaskKind.PING_CLIENT_AFTER_OUTAGE, "", job_id) for job_id in cluster.active]
                self.cast(NODE_AGENT, StartTasks(pings))
            case _:
                m.reject_unknown(message)

    def _check(self, cluster: Cluster, job_id: int, limits: TimeLimitUpdates) -> None:
        job = cluster.jobs[job_id]
        effect = _unconfirmed_effect(cluster, job)
        if tasks := list(self._due_tasks(cluster, job, limits, is_waiting=effect is not None)):
            self.cast(NODE_AGENT, StartTasks(tasks))
        if effect is not None:
            self.cast(NODE_AGENT, m.ExecuteEffects((effect,)))

    def _due_tasks(self, cluster: Cluster, job: Job, limits: TimeLimitUpdates, is_waiting: bool) -> Iterator[AgentTask]:
        if job.revision:
            yield from limits.due_tasks(job, cluster)
        if job.pinged_by:
            yield AgentTask(TaskKind.PING_CLIENT, "", job.id)
        if not is_waiting and job.is_interactive and self.system.env.config.inactive_limit:
            yield AgentTask(TaskKind.CHECK_INACTIVE, "", job.id)


def _unconfirmed_effect(cluster: Cluster, job: Job) -> Effect | None:
    """Return the effect whose confirmation an active job is waiting for, if any."""
    if job.is_completing and (names := nodes_to_terminate(cluster, job)):
        return TerminateJob(job.id, names)
    if job.unconfirmed_cause is not None:
        return ProbeJobNodes(job.id)
    if job.state is JobState.RUNNING and job.launch == "wanted":
        return LaunchBatch(job.id)
    return SyncSuspendState(job.id, job.suspension.unacked_nodes) if job.suspension.unacked_nodes else None
