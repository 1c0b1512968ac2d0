"""Shrink a running job, on request (`scontrol update NumNodes=` or `NodeList=`) or on node failure (--no-kill).

Jobs never grow, and a batch job always keeps its batch host. A released node is treated like one that lost the job: it
must terminate the job's processes, and gets no other job until it reports that it is clean.
"""

from collections.abc import Collection, Mapping

from flurm.core.commands import StepEnded
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Effect, SignalJob, TerminateJob
from flurm.core.fencing import lost_runs
from flurm.core.jobs import accounts
from flurm.core.outcome import Outcome
from flurm.core.policy import usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.occupancy import vacate_node
from flurm.core.records.steps import NO_STEPS, Step
from flurm.core.records.tables import put_job
from flurm.core.select.node_names import NodeListError, expand
from flurm.core.steps import completion, lifecycle

SIZE_FIELDS = frozenset({"min_nodes", "max_nodes", "node_counts", "required_nodes"})
"""The update fields that set the size of a running job."""


@versioned
def is_resize_request(cluster: Cluster, job: Job, changes: Mapping[str, object]) -> bool:
    """Return whether an update changes the size of a running or suspended job."""
    has_nodes = job.state in (JobState.RUNNING, JobState.SUSPENDED)
    return has_nodes and not SIZE_FIELDS.isdisjoint(changes)


def nodes_to_release(job: Job, changes: Mapping[str, object]) -> frozenset[str] | Refusal:
    """Return the nodes that a resize removes (unlisted ones, then the last ones), or an error code."""
    try:
        listed = set(expand(str(changes["required_nodes"] or "")) if "required_nodes" in changes else job.node_names)
    except NodeListError:
        return Refusal.INVALID_NODE_NAME
    if not (listed and listed <= set(job.node_names) and (not job.is_batch or job.batch_host in listed)):
        return Refusal.INVALID_NODE_NAME
    count = changes.get("min_nodes", len(listed))
    if not isinstance(count, int) or count < 1:
        return Refusal.INVALID_NODE_COUNT
    if count > len(listed):
        return Refusal.NOT_SUPPORTED
    return frozenset(job.node_names).difference([name for name in job.node_names if name in listed][:count])


@versioned
def survives_node_failure(cluster: Cluster, job: Job, node: str) -> bool:
    """Return whether the job keeps running when this node fails (--no-kill)."""
    is_needed = len(job.node_names) == 1 or (node == job.batch_host and job.is_batch)
    return not (job.spec.kill_on_node_fail or is_needed or job.unconfirmed_cause)


def release_nodes(cluster: Cluster, job: Job, names: Collection[str], now_s: int) -> Outcome:
    """Remove nodes from a job on request. Steps lose their tasks on those nodes and keep the others.

    A step on an unresponsive node is killed on all its nodes. That node would not notify srun, which would then report
    success.
    """
    unresponsive = [name for name in sorted(names) if cluster.nodes[name].flags & NodeFlag.NO_RESPOND]
    effects = [effect for name in unresponsive for effect in completion.notify_node_failure(cluster, job.id, name)]
    for step in cluster.steps.get(job.id, NO_STEPS).running:
        busy = [share.node for rank, share in enumerate(step.shares) if not step.ended >> rank & 1]
        affected = tuple(name for name in busy if name in names)
        if _uses_any_node(step, unresponsive) or len(affected) == len(busy) or (affected and step.unlaunched_nodes):
            effects += lifecycle.signal_effects(job.id, step, lifecycle.SIGKILL)
        elif affected:
            effects.append(SignalJob(job.id, affected, lifecycle.SIGKILL, step_id=step.id))
    outcome = _remove_nodes(cluster, job, names, now_s)
    return outcome._replace(effects=(*effects, *outcome.effects))


def remove_failed_nodes(cluster: Cluster, job: Job, names: Collection[str], now_s: int) -> Outcome:
    """Remove failed nodes from a job, and kill the steps that used them unless those have --no-kill."""
    running = cluster.steps.get(job.id, NO_STEPS).running
    affected = (step for step in running if _uses_any_node(step, names) and not step.spec.outlives_nodes)
    kills = tuple(effect for step in affected for effect in lifecycle.signal_effects(job.id, step, lifecycle.SIGKILL))
    outcome = _remove_nodes(cluster, job, names, now_s)
    return outcome._replace(effects=(*kills, *outcome.effects))


def _uses_any_node(step: Step, names: Collection[str]) -> bool:
    """Return whether the step was allocated any of the named nodes."""
    return any(share.node in names for share in step.shares)


def _remove_nodes(cluster: Cluster, job: Job, names: Collection[str], now_s: int) -> Outcome:
    """Remove nodes from a job's allocation, and record its unfinished steps there as killed."""
    nodes = [cluster.nodes[name] for name in sorted(names)]
    for node in nodes:
        cluster = vacate_node(cluster, job, node.with_(lost=(*node.lost, job.id)), now_s)
        job = lost_runs.with_lost_node(cluster, job, node)
    assert job.allocation is not None
    indexes = {node.index for node in nodes}
    allocation = job.allocation.with_(
        shares=tuple(share for share in job.allocation.shares if share.node not in indexes)
    )
    smaller = job.with_(allocation=allocation, node_names=tuple(name for name in job.node_names if name not in names))
    unacked = tuple(name for name in job.suspension.unacked_nodes if name not in names)
    smaller = smaller.with_(
        prolog_nodes=job.prolog_nodes & allocation.node_mask, prolog_accepted=job.prolog_accepted & allocation.node_mask
    )
    smaller = smaller.with_(suspension=job.suspension.with_(unacked_nodes=unacked))
    cluster = put_job(usage.charge_job(cluster, job, now_s), accounts.with_new_queue_time(smaller, now_s))
    cluster = cluster.with_(jobs_changed_s=now_s, nodes_changed_s=now_s)
    effects: list[Effect] = [TerminateJob(job.id, tuple(sorted(names)))]
    for step in cluster.steps.get(job.id, NO_STEPS).running:
        for rank in (rank for rank, share in enumerate(step.shares) if share.node in names):
            status = 0 if step.ended >> rank & 1 else lifecycle.SIGKILL
            step_end = StepEnded(job.id, step.id, rank, rank, status, now_s=now_s)
            cluster, _, step_effects = lifecycle.handle_ended(cluster, step_end)
            effects += step_effects
    return Outcome(cluster, effects=tuple(effects))
