"""Reduction of a failing plan to the faults that are needed to reproduce the failure."""

import math
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from flurm.simulation import faults as raft_plan
    from flurm.simulation.tree import plan as tree_plan


def shrink[PlanT: ("raft_plan.Plan", "tree_plan.Plan")](
    plan: PlanT, fails: Callable[[PlanT], bool], tries: float = math.inf
) -> PlanT:
    """Return a simulation plan with fewer faults that still fails, using at most `tries` runs.

    The search removes half of the faults at a time, then quarters, and so on down to single faults.
    """
    faults = list(plan.faults)
    chunk_size = max(len(faults) // 2, 1)
    while tries > 0 and faults:
        start, dropped = 0, False
        while start < len(faults) and tries > 0:
            candidate = faults[:start] + faults[start + chunk_size :]
            tries -= 1
            if fails(msgspec.structs.replace(plan, faults=tuple(candidate))):
                faults, dropped = candidate, True
            else:
                start += chunk_size
        if chunk_size == 1 and not dropped:
            break
        chunk_size = max(chunk_size // 2, 1)
    return msgspec.structs.replace(plan, faults=tuple(faults))
