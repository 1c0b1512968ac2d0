"""Conversion of step and job identifiers to and from the wire format.

The wire has separate fields for a step's number and its heterogeneous component. The core packs both into one integer.
"""

from flurm.core.jobs.targets import Target, format_tasks
from flurm.core.records.steps import make_step_id, step_component_of, step_number_of
from protocol.constants import NO_VAL
from protocol.messages.common import SelectedStep, StepId
from protocol.wire import Bits


def to_wire(job_id: int, step_id: int, sluid: int = 0) -> StepId:
    """Build a Slurm `StepId` from a `step_id` that packs the number and the heterogeneous component.

    slurmd needs both the number and the component to find a heterogeneous step.
    """
    component = step_component_of(step_id)
    return StepId(sluid, job_id, step_number_of(step_id), NO_VAL if component is None else component)


def from_wire(wire_id: StepId) -> int:
    """Pack the number and heterogeneous component of a Slurm `StepId` into FLURM's integer step ID."""
    return make_step_id(wire_id.step_id, het_component_of(wire_id))


def het_component_of(wire_id: StepId) -> int | None:
    """Return the heterogeneous component that a wire step ID selects, or None."""
    return wire_id.step_het_comp if wire_id.step_het_comp < NO_VAL else None


def to_selected_step(target: Target) -> SelectedStep:
    """Convert a job, set of array tasks or heterogeneous component to a `SelectedStep`.

    Before 24.11, a set of several tasks is received as the whole array.
    """
    component = NO_VAL if target.component is None else target.component
    wire_id = SelectedStep(StepId(0, target.job_id, NO_VAL, NO_VAL), NO_VAL, component)
    if target.tasks and target.tasks.bit_count() == 1:
        wire_id.array_task_id = target.tasks.bit_length() - 1
    elif target.tasks:
        wire_id.array_bitmap = Bits(target.tasks.bit_length(), int(target.tasks))
    return wire_id


def format_selected_job(wire_id: SelectedStep) -> str:
    """Format a job selector as `17`, `17_3`, `17_[3-5]` or `17+1`."""
    if wire_id.array_bitmap:
        return f"{wire_id.step_id.job_id}_[{format_tasks(wire_id.array_bitmap.mask)}]"
    if wire_id.array_task_id != NO_VAL:
        return f"{wire_id.step_id.job_id}_{wire_id.array_task_id}"
    return str(wire_id.step_id.job_id) + ("" if wire_id.het_job_offset == NO_VAL else f"+{wire_id.het_job_offset}")
