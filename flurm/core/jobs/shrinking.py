"""A running job goes on with fewer nodes: its owner gives some back (scontrol update NumNodes= or NodeList=), or one
fails and the job is to outlive that (--no-kill). No job grows, and a script keeps the node that runs it.

A node that a job has left is treated as one that has lost it: it is told to end what is there, and takes no other job
until it has said that it is clean.
"""

from collections.abc import Collection, Mapping

from flurm.core.commands import StepEnded
from flurm.core.effects import Effect, SignalJob, TerminateJob
from flurm.core.jobs import accounts, step_ends, steps
from flurm.core.outcome import Outcome
from flurm.core.places.names import BadNodeList, expand
from flurm.core.policy import usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag, Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.occupancy import vacate
from flurm.core.records.steps import NO_STEPS, Step
from flurm.core.records.tables import put

__all__ = ["SIZES", "give_back", "is_asked_for", "leave", "outlives", "to_give_back"]

SIZES = frozenset({"min_nodes", "max_nodes", "node_counts", "required_nodes"})
"""The fields of an update that say how large a running job is to be."""


def is_asked_for(cluster: Cluster, job: Job, changes: Mapping[str, object]) -> bool:
    """Whether an update is about the size of a job that runs, or is suspended."""
    has_nodes = job.state in (JobState.RUNNING, JobState.SUSPENDED)
    return has_nodes and not SIZES.isdisjoint(changes) and cluster.machine_version >= 2


def to_give_back(job: Job, changes: Mapping[str, object]) -> frozenset[str] | Refusal:
    """The nodes that such an update takes from the job: those that it does not name, and then the last ones."""
    try:
        named = set(expand(str(changes["required_nodes"] or "")) if "required_nodes" in changes else job.node_names)
    except BadNodeList:
        return Refusal.INVALID_NODE_NAME
    if not (named and named <= set(job.node_names) and (not job.is_batch or job.batch_host in named)):
        return Refusal.INVALID_NODE_NAME
    count = changes.get("min_nodes", len(named))
    if not isinstance(count, int) or count < 1:
        return Refusal.INVALID_NODE_COUNT
    if count > len(named):
        return Refusal.NOT_SUPPORTED
    return frozenset(job.node_names).difference([name for name in job.node_names if name in named][:count])


def outlives(cluster: Cluster, job: Job, node: str) -> bool:
    """Whether a job goes on when this node fails."""
    is_needed = len(job.node_names) == 1 or (node == job.batch_host and job.is_batch)
    return not (job.spec.kill_on_node_fail or is_needed) and cluster.machine_version >= 2


def give_back(cluster: Cluster, job: Job, names: Collection[str], now_s: int) -> Outcome:
    """Leave nodes; steps lose the tasks that they have there, and go on with their others. A silent node will not
    tell their sruns, which would take that for a success: those steps are killed everywhere."""
    silent = [name for name in sorted(names) if cluster.nodes[name].flags & NodeFlag.NO_RESPOND]
    effects = [effect for name in silent for effect in step_ends.of_lost_node(cluster, job.id, name)]
    for step in cluster.steps.get(job.id, NO_STEPS).running:
        busy = [share.node for place, share in enumerate(step.shares) if not step.ended >> place & 1]
        hit = tuple(name for name in busy if name in names)
        if _is_on(step, silent) or len(hit) == len(busy) or (hit and step.unlaunched):
            effects += steps.signalled(job.id, step, steps.SIGKILL)
        elif hit:
            effects.append(SignalJob(job.id, hit, steps.SIGKILL, step_id=step.id))
    left = _without(cluster, job, names, now_s)
    return left._replace(effects=(*effects, *left.effects))


def leave(cluster: Cluster, job: Job, names: Collection[str], now_s: int) -> Outcome:
    """Leave nodes that have failed; steps there are killed everywhere, unless they are to outlive that too."""
    running = cluster.steps.get(job.id, NO_STEPS).running
    hit = (step for step in running if _is_on(step, names) and not step.spec.outlives_nodes)
    kills = tuple(effect for step in hit for effect in steps.signalled(job.id, step, steps.SIGKILL))
    left = _without(cluster, job, names, now_s)
    return left._replace(effects=(*kills, *left.effects))


def _is_on(step: Step, names: Collection[str]) -> bool:
    return any(share.node in names for share in step.shares)


def _without(cluster: Cluster, job: Job, names: Collection[str], now_s: int) -> Outcome:
    """The job without these nodes, on which what is left of its steps counts as killed."""
    assert job.allocation is not None
    nodes = [cluster.nodes[name] for name in sorted(names)]
    for node in nodes:
        cluster = vacate(cluster, job, node.with_(lost=(*node.lost, job.id)), now_s)
    indexes = {node.index for node in nodes}
    kept = job.allocation.with_(shares=tuple(share for share in job.allocation.shares if share.node not in indexes))
    smaller = job.with_(allocation=kept, node_names=tuple(name for name in job.node_names if name not in names))
    untold = tuple(name for name in job.pause.untold if name not in names)
    smaller = smaller.with_(preparing=job.preparing & kept.node_mask, prolog_taken=job.prolog_taken & kept.node_mask)
    smaller = smaller.with_(pause=job.pause.with_(untold=untold))
    cluster = put(usage.charged(cluster, job, now_s), accounts.queued_anew(smaller, now_s))
    cluster = cluster.with_(jobs_changed_s=now_s, nodes_changed_s=now_s)
    effects: list[Effect] = [TerminateJob(job.id, tuple(sorted(names)))]
    for step in cluster.steps.get(job.id, NO_STEPS).running:
        for place in (place for place, share in enumerate(step.shares) if share.node in names):
            status = 0 if step.ended >> place & 1 else steps.SIGKILL
            over = StepEnded(job.id, step.id, place, place, status, now_s=now_s)
            cluster, _, calls = steps.ended(cluster, over)
            effects += calls
    return Outcome(cluster, effects=tuple(effects))
