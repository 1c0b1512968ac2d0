"""The first moments of a controller in charge, in which it has not heard what happened while nobody was.

The state may show a job as running that has ended well long ago, or a node as rebooting that is back: their daemons
could tell nobody, and try again only now and then. So the clock passes no verdict on what is older than the charge
until they have had their turn. Only who proposes asks this; no rule does.
"""

from flurm.core.records.jobs import Job

NODES_S = 20
"""Node daemons, Slurm's too, repeat a report at least every 15 s."""
CLIENTS_S = 60
"""`sbatch --wait` asks for its job every 32 s."""


def is_unheard(since_s: int, in_charge_s: int, now_s: int, within_s: int = NODES_S) -> bool:
    """Whether word may still be on its way of what began at `since_s`, to who took charge at `in_charge_s`."""
    return since_s < in_charge_s <= now_s < in_charge_s + within_s


def may_have_ended(job: Job, in_charge_s: int, now_s: int) -> bool:
    """The same of a job that the state shows as running; one that is preempted fares the same however it has ended."""
    return is_unheard(job.start_s, in_charge_s, now_s) and not job.preempted_s
