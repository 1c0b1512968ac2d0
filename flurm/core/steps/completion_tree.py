"""slurmd's step completion tree, and support for steps that mix slurmd and flurmd nodes.

With seven or more nodes, regardless of TreeWidth, each slurmd reports to its parent once its own tasks and all its
descendants have finished, or after a minute. A node's rank is its index in the step. Ranks are assigned depth first in
the smallest full tree that holds them, so each subtree is a range of ranks:

    nine nodes: 0 ── 1 ── 2 3 4 5 6 7 8         ten nodes: 0 ─┬─ 1 ── 2 3 4 5 6 7 8
                                                              └─ 9

flurmd reports directly to the controller, and immediately forwards the reports of slurmds below it. When a subtree
rooted at a flurmd has finished, the controller notifies the parent slurmd. It omits usage and exit status, which would
be reported back and counted twice. If the notification is lost, the step ends a minute late.
"""

from collections.abc import Iterator
from typing import NamedTuple

from flurm.core.effects import ForwardStepCompletion
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.steps import NO_STEPS, Step
from flurm.core.steps.completion import EXTERN_STEP

WIDTH = 7


class Subtree(NamedTuple):
    """A subtree of slurmd's step completion tree: its range of node ranks and the rank of its parent."""

    first: int
    last: int
    parent: int


def subtrees_containing(rank: int, node_count: int) -> Iterator[Subtree]:
    """Yield the subtrees of slurmd's step completion tree that contain a node rank, largest first.

    The last one is rooted at that rank. The root of the whole tree is in none.
    """
    if not 0 < rank < node_count or node_count < WIDTH:
        return
    size, parent = 1, 0
    while size < node_count:
        size = size * WIDTH + 1
    while parent != rank:
        size //= WIDTH
        first = rank - (rank - parent - 1) % size
        yield Subtree(first, min(first + size, node_count) - 1, parent)
        parent = first


def forward_effects(cluster: Cluster, job_id: int, step_id: int, rank: int) -> tuple[ForwardStepCompletion, ...]:
    """Return the effects that report a step's end on flurmd nodes to the slurmds that wait for it.

    In slurmd's step completion tree, these are the parents of the finished subtrees that are rooted at a flurmd and
    contain the node `rank`.
    """
    step = _find_ranked_step(cluster, job_id, step_id)
    if step is None:
        return ()
    return tuple(
        ForwardStepCompletion(job_id, step_id, step.shares[subtree.parent].node, subtree.first, subtree.last)
        for subtree in subtrees_containing(rank, len(step.shares))
        if _needs_forwarding(cluster, step, subtree)
    )


def find_echoing_rank(cluster: Cluster, job_id: int, step_id: int, first: int, last: int) -> int | None:
    """Return the rank of the slurmd whose step completion only repeats what the controller sent it.

    The report covers the node ranks `first` to `last`. Return None if it is not such a repetition. A slurmd that timed
    out reports range by range, with its own rank last. All its usage comes with the first range, and would be ignored
    if that range contained nothing new.
    """
    step = _find_ranked_step(cluster, job_id, step_id)
    parents: list[int] = []
    while step is not None and first <= last:
        rooted = next(
            (subtree for subtree in subtrees_containing(first, len(step.shares)) if subtree.first == first), None
        )
        if rooted is None or not _is_finished_flurmd_subtree(cluster, step, rooted):
            return None
        parents.append(rooted.parent)
        first = rooted.last + 1
    return parents[0] if parents else None


def _find_ranked_step(cluster: Cluster, job_id: int, step_id: int) -> Step | None:
    """Return a running or ending step, or None if it is unknown or its ranks may differ from the nodes' view.

    The extern step has the job's final nodes. Its ranks are unreliable after a resize, and after a requeue, which hides
    whether there was one.
    """
    job = cluster.jobs.get(job_id)
    if job is None or (step_id == EXTERN_STEP and (job.resized_s or job.state is JobState.PENDING)):
        return None
    ending = (step for step in job.ending_steps if step.id == step_id)
    return cluster.steps.get(job_id, NO_STEPS).find(step_id) or next(ending, None)


def _needs_forwarding(cluster: Cluster, step: Step, subtree: Subtree) -> bool:
    """Return whether a slurmd in the step completion tree still waits for a finished flurmd subtree."""
    return _is_finished_flurmd_subtree(cluster, step, subtree) and not step.ended >> subtree.parent & 1


def _is_finished_flurmd_subtree(cluster: Cluster, step: Step, subtree: Subtree) -> bool:
    """Return whether a step ended on all nodes of a completion subtree with a flurmd below a slurmd.

    The flurmd must be the subtree's root, and the slurmd its parent.
    """
    if _has_flurmd(cluster, step, subtree.parent) is not False or not _has_flurmd(cluster, step, subtree.first):
        return False
    ranks = (1 << subtree.last + 1) - (1 << subtree.first)
    return step.ended & ranks == ranks


def _has_flurmd(cluster: Cluster, step: Step, rank: int) -> bool | None:
    """Return whether the node at a rank runs flurmd, or None if its daemon is unknown."""
    node = cluster.nodes.get(step.shares[rank].node)
    return node.facts.is_flurm if node is not None and node.facts is not None else None
