"""`flurm drain NODE`: a drain, pauses without holds for the jobs that may move, and a reboot that awaits the copies."""

from flurm.core.commands import DrainNodes, RebootNodes, UpdateNode
from flurm.core.effects import Rejected
from flurm.core.jobs import pauses, retries
from flurm.core.nodes import reboots, updates
from flurm.core.outcome import Outcome
from flurm.core.policy import quotas
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.tables import put_node
from flurm.core.select.node_names import known_nodes

REBOOT_TIMEOUT_S = 3600
"""A GPU server takes minutes to boot, and ResumeTimeout is one minute by default."""


def drain(cluster: Cluster, command: DrainNodes) -> Outcome:
    """Drain nodes. Requires an administrator."""
    user_id, now_s = command.user_id, command.now_s
    outcome = updates.update(cluster, UpdateNode(user_id, command.names, "drain", command.reason, now_s=now_s))
    if isinstance(outcome.reply, Rejected):
        return outcome
    cluster, effects = outcome.cluster, [*outcome.effects]
    names = known_nodes(cluster, command.names) or []
    job_ids = {job_id for name in names for job_id in cluster.nodes[name].jobs}
    for job_id in sorted(job_ids) if command.moves else ():
        if may_move(cluster, job := cluster.jobs[job_id]):
            cluster, _, stops = pauses.stop_run(cluster, job, now_s)
            effects += stops
    if command.reboots:
        request = RebootNodes(user_id, command.names, next_state="resume", action=command.action, now_s=now_s)
        cluster = reboots.request(cluster, request).cluster
        for node in map(cluster.nodes.__getitem__, names):
            if node.reboot is not None:
                reboot = node.reboot.with_(
                    next_state="resume", awaits_copies=True, min_timeout_s=REBOOT_TIMEOUT_S, is_forced=command.is_forced
                )
                cluster = put_node(cluster, node.with_(reboot=reboot))
    return Outcome(cluster, effects=tuple(effects))


def may_move(cluster: Cluster, job: Job) -> bool:
    """Return whether a job is running, and its owner has said that it may be restarted."""
    is_restartable = bool(retries.options_of(cluster, job).retries) or quotas.is_preemptible(cluster, job.spec)
    is_active = job.state in (JobState.RUNNING, JobState.SUSPENDED) and not pauses.is_ending(job)
    return is_active and is_restartable and job.can_requeue
