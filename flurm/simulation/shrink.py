"""Reduction of a failing plan to the faults that are needed to reproduce the failure."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from flurm.simulation.faults import Plan


def shrink(plan: Plan, fails: Callable[[Plan], bool]) -> Plan:
    """Remove faults from a failing plan one at a time, as long as `fails` stays true."""
    reduced = True
    while reduced:
        reduced = False
        for position in reversed(range(len(plan.faults))):
            faults = plan.faults[:position] + plan.faults[position + 1 :]
            candidate = msgspec.structs.replace(plan, faults=faults)
            if fails(candidate):
                plan, reduced = candidate, True
    return plan
