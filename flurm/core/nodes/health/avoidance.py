"""The nodes that each user's jobs avoid because they keep failing there.

A bad node fails jobs long before any success elsewhere is known, so a few failures in a row are enough. The first
period is short, because the user's jobs may be at fault. After it, the next job tests the node: a success clears the
user's evidence, and a failure starts a much longer period.
"""

from flurm.core.nodes.health.failures import recorded_nodes, update_failures
from flurm.core.records.cluster import Cluster
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.jobs import Job
from flurm.core.records.node_health import Avoidance, NodeFailure

EVIDENCE_CAUSES = frozenset({RunCause.EXIT, RunCause.STALL, RunCause.LAUNCH_FAILURE})
"""Timeouts and memory kills follow from the job's request, and heartbeats already handle a node that is down."""
EVIDENCE_LIFETIME_S = 6 * 3600
MIN_FAILURES = 3
FIRST_PERIOD_S, PERIOD_FACTOR = 60, 10
MAX_PROVISIONAL_PERIOD_S, MAX_PERIOD_S = 600, 24 * 3600
PROBATION_S = 3600
"""For this long after a period, one more failure starts the next."""
MAX_NODES_PER_USER, MAX_USERS = 64, 1000


def is_evidence(failure: NodeFailure, now_s: int) -> bool:
    """Return whether a failure still counts against its node."""
    is_recent = max(failure.end_s, failure.succeeded_elsewhere_s) + EVIDENCE_LIFETIME_S > now_s
    return is_recent and not failure.is_cleared and failure.cause in EVIDENCE_CAUSES


def follow_run(cluster: Cluster, job: Job, run: JobRun) -> Cluster:
    """Update the avoided nodes of a job's owner after a run, whose failure is already recorded."""
    if run.cause is RunCause.COMPLETED:
        return _follow_success(cluster, job, run)
    for name in recorded_nodes(run) if run.cause in EVIDENCE_CAUSES else ():
        cluster = _follow_failure(cluster, job, run, name)
    return cluster


def stop_avoiding(cluster: Cluster, name: str) -> Cluster:
    """Let all users' jobs use a node again."""
    for user_id, entries in cluster.avoided_nodes.items():
        cluster = _store(cluster, user_id, [entry for entry in entries if entry.node != name])
    return cluster


def _follow_success(cluster: Cluster, job: Job, run: JobRun) -> Cluster:
    """Clear the user's evidence against the run's nodes, and confirm the array's failures on avoided nodes."""
    user_id, array_id = job.spec.user_id, job.array.job_id if job.array else None
    for name in filter(cluster.node_failures.__contains__, run.nodes):
        cluster = update_failures(
            cluster, name, lambda each: each.user_id == user_id and not each.is_cleared, is_cleared=True
        )
    entries = [entry for entry in cluster.avoided_nodes.get(user_id, ()) if entry.node not in run.nodes]
    for index, entry in enumerate(entries):
        if entry.unconfirmed_array_id == array_id:
            entries[index] = entry.with_(unconfirmed_array_id=0)
            cluster = update_failures(
                cluster,
                entry.node,
                lambda each: each.array_job_id == array_id and not each.is_cleared,
                succeeded_elsewhere_s=run.end_s,
            )
    return _store(cluster, user_id, entries)


def _follow_failure(cluster: Cluster, job: Job, run: JobRun, name: str) -> Cluster:
    """Start the user's first or next period of avoiding a node, if the failures there call for one."""
    user_id, now_s = job.spec.user_id, run.end_s
    entries = {e.node: e for e in cluster.avoided_nodes.get(user_id, ()) if e.until_s + PROBATION_S > now_s}
    own = [each for each in cluster.node_failures.get(name, ()) if each.user_id == user_id and is_evidence(each, now_s)]
    if (previous := entries.pop(name, None)) is None:
        if len(own) < MIN_FAILURES:
            return cluster
        duration_s = FIRST_PERIOD_S
    elif run.start_s < previous.until_s:  # Jobs that ran side by side are one test of the node.
        return cluster
    else:
        limit_s = MAX_PERIOD_S if _works_elsewhere(cluster, job, name, own) else MAX_PROVISIONAL_PERIOD_S
        duration_s = min(previous.duration_s * PERIOD_FACTOR, limit_s)
    others = sorted(entries.values(), key=lambda entry: entry.until_s)
    if len(others) >= MAX_NODES_PER_USER and others.pop(0).until_s > now_s:
        return cluster
    added = Avoidance(name, now_s + duration_s, duration_s, job.array.job_id if job.array else 0)
    return _store(cluster, user_id, [*others, added])


def _works_elsewhere(cluster: Cluster, job: Job, name: str, own: list[NodeFailure]) -> bool:
    """Return whether work that failed on a node has succeeded on another, or the job's array is running on others."""
    if any(failure.succeeded_elsewhere_s for failure in own):
        return True
    if job.array is None or name not in cluster.nodes:
        return False
    array = cluster.arrays[job.array.job_id]
    return array.active > sum(job_id in array.ids for job_id in cluster.nodes[name].jobs)


def _store(cluster: Cluster, user_id: int, entries: list[Avoidance]) -> Cluster:
    """Replace a user's avoided nodes. An unchanged table keeps its identity, which the scheduler watches."""
    table = cluster.avoided_nodes
    if tuple(entries) == table.get(user_id, ()):
        return cluster
    table = table.set(user_id, tuple(entries)) if entries else table.delete(user_id)
    if len(table) > MAX_USERS:
        table = table.delete(min((own[-1].until_s, uid) for uid, own in table.items())[1])
    return cluster.with_(avoided_nodes=table)
