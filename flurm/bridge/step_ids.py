"""How the wire names steps and jobs.

A step's id has its number and its part side by side there; in the cluster they are one number.
"""

from __future__ import annotations

from flurm.core.jobs.targets import Target, describe
from flurm.core.records.steps import id_of, number_of, part_of
from protocol.constants import NO_VAL
from protocol.messages import SelectedStep, StepId
from protocol.wire import Bits

__all__ = ["from_wire", "job_name", "part_in", "selected", "to_wire"]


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


def selected(target: Target) -> SelectedStep:
    """A job, some of its tasks or one of its parts. Before 24.11 several tasks arrive as their array."""
    part = NO_VAL if target.part is None else target.part
    named = SelectedStep(StepId(0, target.job_id, NO_VAL, NO_VAL), NO_VAL, part)
    if target.tasks and target.tasks.bit_count() == 1:
        named.array_task_id = target.tasks.bit_length() - 1
    elif target.tasks:
        named.array_bitmap = Bits(target.tasks.bit_length(), int(target.tasks))
    return named


def job_name(named: SelectedStep) -> str:
    """`17`, `17_3`, `17_[3-5]`, `17+1`."""
    if named.array_bitmap:
        return f"{named.step_id.job_id}_[{describe(named.array_bitmap.mask)}]"
    if named.array_task_id != NO_VAL:
        return f"{named.step_id.job_id}_{named.array_task_id}"
    return str(named.step_id.job_id) + ("" if named.het_job_offset == NO_VAL else f"+{named.het_job_offset}")
