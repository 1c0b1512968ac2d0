"""A step's id on the wire has its number and its part side by side; in the cluster they are one number."""

from __future__ import annotations

from flurm.core.records.steps import id_of, number_of, part_of
from protocol.constants import NO_VAL
from protocol.messages import StepId

__all__ = ["from_wire", "part_in", "to_wire"]


def to_wire(job_id: int, step_id: int, sluid: int = 0) -> StepId:
    """What Slurm's programs call a step; slurmd finds a part only by both."""
    part = part_of(step_id)
    return StepId(sluid, job_id, number_of(step_id), NO_VAL if part is None else part)


def from_wire(named: StepId) -> int:
    """The other way, within its job."""
    return id_of(named.step_id, part_in(named))


def part_in(named: StepId) -> int | None:
    """Which part of its step is named, if any is."""
    return named.step_het_comp if named.step_het_comp < NO_VAL else None
