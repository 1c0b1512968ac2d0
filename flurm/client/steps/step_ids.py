"""Parsing and formatting of step IDs such as `12`, `12.3`, `12.3+1` and `12.interactive`."""

import re

from flurm.slurm.launch import spec
from protocol.constants import NO_VAL, SpecialStep
from protocol.job_ids import JOB_ID_PATTERN, format_het_suffix
from protocol.messages.common import SelectedStep, StepId

_SPECIAL_STEPS = {step.name.lower(): int(step) for step in SpecialStep}
_STEP = rf"(?:\.([0-9]{{1,9}}|{'|'.join(_SPECIAL_STEPS)})(?:\+([0-9]{{1,9}}))?)?"


def make_step_id(job_id: int, step: int = NO_VAL, component: int = NO_VAL) -> StepId:
    """Build a wire step ID. Without `step`, it refers to the whole job."""
    return StepId(job_id=job_id, step_id=step, step_het_comp=component)


def parse_step_id(text: str) -> StepId | None:
    """Parse a step ID, or return None if it is invalid."""
    match = re.fullmatch(f"({JOB_ID_PATTERN}){_STEP}", text)
    return make_step_id(*map(_parse_id_part, match.groups())) if match else None


def parse_selected_step(text: str) -> SelectedStep:
    """Parse an ID as sacct and sstat accept it, such as `12_4.batch` or `12+1`. Raises ValueError."""
    if not (match := re.fullmatch(rf"({JOB_ID_PATTERN})(?:_([0-9]{{1,9}}))?(?:\+([0-9]{{1,9}}))?{_STEP}", text)):
        raise ValueError(f"Bad job/step specified: {text}")
    job, task, component, step, step_component = map(_parse_id_part, match.groups())
    return SelectedStep(make_step_id(job, step, step_component), task, component)


def _parse_id_part(text: str | None) -> int:
    """Convert a number or a step name such as `batch` to its wire value, or None to NO_VAL."""
    return NO_VAL if text is None else _SPECIAL_STEPS.get(text) or int(text)


def format_step_id(step: StepId) -> str:
    """Format a wire step ID, such as `12.3+1`."""
    if step.step_id == NO_VAL:
        return str(step.job_id)
    return f"{step.job_id}.{spec.StepKey(step.job_id, 0, step.step_id).step}{format_het_suffix(step.step_het_comp)}"
