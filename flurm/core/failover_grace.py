"""The grace period after a leader change.

Jobs may have finished, and nodes rebooted, while there was no leader, and node daemons resend those reports only
periodically. The new leader therefore delays timeouts for work that started before it took over. The same applies while
a flurmd is unreachable, because its jobs, unlike slurmd's, do not report by themselves.

Only the code that proposes commands uses this module. State machine rules do not.
"""

from collections.abc import Mapping

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import NO_STEPS, Step

NODE_GRACE_S = 20
"""Both flurmd and slurmd resend a report at least every 15 s."""
STEP_GRACE_S = 65
"""slurmd resends a step completion only every 60 s."""
MAX_FLURMD_WAIT_S = 300
"""The longest that a time limit is deferred for an unreachable flurmd. The node is usually set DOWN sooner."""
MAX_OUTAGE_WAIT_S = 900
"""The longest that a new leader waits for a node to show what became of its jobs. It is usually set DOWN sooner."""
MIN_OUTAGE_S = 60
"""There was an outage if the periodic usage update was overdue by this much when the leader took over."""
REGISTRATION_COMMIT_S = 2
"""The time allowed for an accepted registration to reach the state."""
CLIENT_GRACE_S = 60
"""`sbatch --wait` polls its job every 32 s."""


def is_in_grace_period(since_s: int, leader_since_s: int, now_s: int, grace_s: int = NODE_GRACE_S) -> bool:
    """Return whether `since_s` predates a leader change that happened less than `grace_s` ago."""
    return since_s < leader_since_s <= now_s < leader_since_s + grace_s


def job_may_have_ended(cluster: Cluster, job: Job, leader_since_s: int, now_s: int) -> bool:
    """Return whether a running job may have finished during a failover without being reported yet.

    This is False for a preempted job, which is treated the same however it ended. For a job without a batch script,
    outstanding step reports also count.
    """
    if job.preempted_s or not is_in_grace_period(job.start_s, leader_since_s, now_s, STEP_GRACE_S):
        return False
    components = cluster.components_of(job) if job.is_interactive else ()
    steps = (step for component in components for step in cluster.steps.get(component.id, NO_STEPS).running)
    return is_in_grace_period(job.start_s, leader_since_s, now_s) or any(
        step_may_have_ended(cluster, step, leader_since_s, now_s) for step in steps
    )


def waits_for_batch_host(cluster: Cluster, job: Job) -> bool:
    """Return whether a new leader should learn from a job's batch host that it is still running before timing it out.

    After a power outage, the job must end as a node failure instead. slurmctld does not wait, so a job under slurmd is
    included only if it has retries.
    """
    if job.state is not JobState.RUNNING or job.launch != "sent" or job.preempted_s:
        return False
    return bool(job.spec.fault_tolerance.retries) or _is_flurmd(cluster.nodes[job.node_names[0]])


def expired_without_leader(job: Job, leader_since_s: int, now_s: int) -> bool:
    """Return whether a job's limit passed before or during the grace period of a recent leader change."""
    is_overdue = job.end_s <= leader_since_s + NODE_GRACE_S
    return is_overdue and is_in_grace_period(job.start_s, leader_since_s, now_s, MAX_OUTAGE_WAIT_S)


def unconfirmed_jobs(cluster: Cluster, registered_s: Mapping[str, float], leader_since_s: int, now_s: int) -> set[int]:
    """Return the jobs whose time limit waits until their batch host registers with this leader or is set DOWN.

    `registered_s` has the time of each node's last registration. An answered ping does not say which jobs a node has.
    """
    if now_s >= leader_since_s + MAX_OUTAGE_WAIT_S:
        return set()
    due = (cluster.jobs[job_id] for job_id, until_s in cluster.active.items() if until_s <= now_s)
    return {
        component.id
        for job in due
        if expired_without_leader(job, leader_since_s, now_s)
        and waits_for_batch_host(cluster, job)
        and not _has_registered(job.node_names[0], registered_s, leader_since_s, now_s)
        for component in cluster.components_of(job)
    }


def last_alive_s(cluster: Cluster, node: Node, leader_since_s: int, now_s: int) -> int:
    """Return when a node's jobs were last known to run before a recent outage of the controllers, or else 0.

    That is the last usage update, which is periodic while jobs run under accounting, or a later job start.
    """
    alive_s = cluster.priority_state.calculated_s
    if not _is_after_outage(cluster, alive_s, leader_since_s, now_s):
        return 0
    jobs = map(cluster.jobs.__getitem__, node.jobs)
    starts_s = [job.start_s for job in jobs if job.start_s < leader_since_s and not job.is_completing]
    alive_s = max(alive_s, *starts_s) if starts_s else 0
    return alive_s if _is_after_outage(cluster, alive_s, leader_since_s, now_s) else 0


def delays_usage_update(cluster: Cluster, registered_s: Mapping[str, float], leader_since_s: int, now_s: int) -> bool:
    """Return whether the usage update must wait, because it would charge an outage to jobs that ended in it."""
    if not (cluster.active and _is_after_outage(cluster, cluster.priority_state.calculated_s, leader_since_s, now_s)):
        return False
    return now_s < leader_since_s + NODE_GRACE_S or any(
        last_alive_s(cluster, node, leader_since_s, now_s)
        for node in cluster.nodes.values()
        if node.jobs and not _has_registered(node.name, registered_s, leader_since_s, now_s)
    )


def _is_after_outage(cluster: Cluster, alive_s: int, leader_since_s: int, now_s: int) -> bool:
    """Return whether this leader recently took over, long after a usage update should have followed `alive_s`."""
    if cluster.accounting.backend == "nobody":
        return False
    due_s = alive_s + cluster.scheduling.priorities.period_s + MIN_OUTAGE_S
    return is_in_grace_period(due_s, leader_since_s, now_s, MAX_OUTAGE_WAIT_S)


def _has_registered(name: str, registered_s: Mapping[str, float], leader_since_s: int, now_s: int) -> bool:
    return leader_since_s <= registered_s.get(name, 0) <= now_s - REGISTRATION_COMMIT_S


def step_may_have_ended(cluster: Cluster, step: Step, leader_since_s: int, now_s: int) -> bool:
    """Return whether a running step may have finished during a failover without being reported yet."""
    if not is_in_grace_period(step.start_s, leader_since_s, now_s, STEP_GRACE_S):
        return False
    return is_in_grace_period(step.start_s, leader_since_s, now_s) or not all(
        _is_flurmd(cluster.nodes[n]) for n in step.unfinished_nodes
    )


def is_report_delayed(node: Node, start_s: int, due_s: int, now_s: int) -> bool:
    """Return whether overdue work may have ended in time on a node whose flurmd is down or just restarted."""
    if node.facts is None or not node.facts.is_flurm or not due_s <= now_s < due_s + MAX_FLURMD_WAIT_S:
        return False
    return bool(node.flags & NodeFlag.NO_RESPOND) or is_in_grace_period(start_s, node.facts.daemon_start_s, now_s)


def _is_flurmd(node: Node) -> bool:
    """Return whether the node registered with FLURM's own node daemon rather than Slurm's slurmd."""
    return node.facts is not None and node.facts.is_flurm
