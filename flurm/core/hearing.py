"""The first moments of a controller in charge, in which it has not heard what happened while nobody was.

The state may show a job as running that has ended well long ago, or a node as rebooting that is back: their daemons
could tell nobody, and try again only now and then. So the clock passes no verdict on what is older than the charge
until they have had their turn. The same goes for what a flurmd is to tell that is away: unlike slurmd's, its jobs say
nothing by themselves. Only who proposes asks this; no rule does.
"""

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import NO_STEPS, Step

NODES_S = 20
"""Node daemons, Slurm's too, repeat a report at least every 15 s."""
STEPS_S = 65
"""But slurmd that of a step only every 60 s."""
SILENT_S = 300
"""How long a time limit waits for a flurmd at most; mostly its node is set down before."""
CLIENTS_S = 60
"""`sbatch --wait` asks for its job every 32 s."""


def is_unheard(since_s: int, in_charge_s: int, now_s: int, within_s: int = NODES_S) -> bool:
    """Whether word may still be on its way of what began at `since_s`, to who took charge at `in_charge_s`."""
    return since_s < in_charge_s <= now_s < in_charge_s + within_s


def may_have_ended(cluster: Cluster, job: Job, in_charge_s: int, now_s: int) -> bool:
    """The same of a job that the state shows as running; one that is preempted fares the same however it has ended.
    Without a script, only its steps may be left to tell."""
    if job.preempted_s or not is_unheard(job.start_s, in_charge_s, now_s, STEPS_S):
        return False
    parts = cluster.parts_of(job) if job.is_awaited else ()
    steps = (step for part in parts for step in cluster.steps.get(part.id, NO_STEPS).running)
    return is_unheard(job.start_s, in_charge_s, now_s) or any(
        step_may_have_ended(cluster, step, in_charge_s, now_s) for step in steps
    )


def step_may_have_ended(cluster: Cluster, step: Step, in_charge_s: int, now_s: int) -> bool:
    """The same of a step."""
    if not is_unheard(step.start_s, in_charge_s, now_s, STEPS_S):
        return False
    return is_unheard(step.start_s, in_charge_s, now_s) or not all(_is_flurmd(cluster.nodes[n]) for n in step.busy_on)


def cannot_tell(node: Node, start_s: int, due_s: int, now_s: int) -> bool:
    """Whether what began at `start_s` and is overdue may have ended in time, on a node whose flurmd is away or has only
    just begun."""
    if node.facts is None or not node.facts.is_flurm or not due_s <= now_s < due_s + SILENT_S:
        return False
    return bool(node.flags & NodeFlag.NO_RESPOND) or is_unheard(start_s, node.facts.daemon_start_s, now_s)


def _is_flurmd(node: Node) -> bool:
    return node.facts is not None and node.facts.is_flurm
