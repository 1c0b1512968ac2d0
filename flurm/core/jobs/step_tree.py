"""The tree up which slurmd tells the end of a step, and what a step needs that has flurmd on some of its nodes.

From seven nodes on, whatever TreeWidth is, each slurmd tells its parent, once its own tasks are over and all nodes
below it have told theirs, or a minute later. Nodes are named by their places in the step. These are dealt out depth
first in the lowest full tree that has room for all, so a branch, a node with all below it, is a range of places:

    nine nodes: 0 ── 1 ── 2 3 4 5 6 7 8         ten nodes: 0 ─┬─ 1 ── 2 3 4 5 6 7 8
                                                              └─ 9

flurmd tells the controller, which keeps what it hears, and hands on at once what a slurmd below it says. So when a
branch that begins with a flurmd has ended, the controller tells the slurmd above: only that, and nothing of usage or
exit status, which would come back and count again. Where that word is lost the step ends a minute late.
"""

from collections.abc import Iterator
from typing import NamedTuple

from flurm.core.effects import TellParent
from flurm.core.jobs.step_ends import EXTERN_STEP
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.steps import NO_STEPS, Step

WIDTH = 7


class Branch(NamedTuple):
    """The places of a node and all below it, and that of the node above."""

    first: int
    last: int
    parent: int


def branches(place: int, nodes: int) -> Iterator[Branch]:
    """Those that a place is in, in a step of so many nodes: the largest first, its own last. The root is in none."""
    if not 0 < place < nodes or nodes < WIDTH:
        return
    size, parent = 1, 0
    while size < nodes:
        size = size * WIDTH + 1
    while parent != place:
        size //= WIDTH
        first = place - (place - parent - 1) % size
        yield Branch(first, min(first + size, nodes) - 1, parent)
        parent = first


def to_tell(cluster: Cluster, job_id: int, step_id: int, place: int) -> tuple[TellParent, ...]:
    """Word to each slurmd that waits for a flurmd's branch which has ended, and has this place in it."""
    step = _in_tree(cluster, job_id, step_id)
    if step is None:
        return ()
    return tuple(
        TellParent(job_id, step_id, step.shares[each.parent].node, each.first, each.last)
        for each in branches(place, len(step.shares))
        if _is_owed(cluster, step, each)
    )


def speaker(cluster: Cluster, job_id: int, step_id: int, first: int, last: int) -> int | None:
    """The place of the slurmd that says of these places only what the controller has told it; None where it is not so.

    One that has waited in vain tells range after range, and its own place last. All that it has used comes with the
    first range, where it would not count if that had nothing new."""
    step = _in_tree(cluster, job_id, step_id)
    parents: list[int] = []
    while step is not None and first <= last:
        own = next((each for each in branches(first, len(step.shares)) if each.first == first), None)
        if own is None or not _is_told_above(cluster, step, own):
            return None
        parents.append(own.parent)
        first = own.last + 1
    return parents[0] if parents else None


def _in_tree(cluster: Cluster, job_id: int, step_id: int) -> Step | None:
    """A step whose places are those that its nodes go by. The extern step has the nodes that its job had at the end:
    fewer than at its start where that has shrunk, which a requeued job no longer shows."""
    job = cluster.jobs.get(job_id)
    if job is None or (step_id == EXTERN_STEP and (job.resized_s or job.state is JobState.PENDING)):
        return None
    ending = (each for each in job.ending_steps if each.id == step_id)
    return cluster.steps.get(job_id, NO_STEPS).find(step_id) or next(ending, None)


def _is_owed(cluster: Cluster, step: Step, branch: Branch) -> bool:
    return _is_told_above(cluster, step, branch) and not step.ended >> branch.parent & 1


def _is_told_above(cluster: Cluster, step: Step, branch: Branch) -> bool:
    """Whether it is a flurmd's, below a slurmd, and has ended."""
    if _has_flurmd(cluster, step, branch.parent) is not False or not _has_flurmd(cluster, step, branch.first):
        return False
    places = (1 << branch.last + 1) - (1 << branch.first)
    return step.ended & places == places


def _has_flurmd(cluster: Cluster, step: Step, place: int) -> bool | None:
    """None where its daemon is not known."""
    node = cluster.nodes.get(step.shares[place].node)
    return node.facts.is_flurm if node is not None and node.facts is not None else None
