"""Steps by their names, as they are typed and shown: `12`, `12.3`, `12.3+1`, `12.interactive`."""

from __future__ import annotations

import re

from flurm.node.spec import StepKey
from protocol.constants import NO_VAL, SpecialStep
from protocol.job_ids import JOB_ID, part_text
from protocol.messages import SelectedStep, StepId

__all__ = ["name_of", "selected", "step_id", "step_named"]

_WORDS = {each.name.lower(): int(each) for each in SpecialStep}
_STEP = rf"(?:\.([0-9]{{1,9}}|{'|'.join(_WORDS)})(?:\+([0-9]{{1,9}}))?)?"


def step_id(job_id: int, step: int = NO_VAL, part: int = NO_VAL) -> StepId:
    """A step on the wire, or the whole job."""
    return StepId(job_id=job_id, step_id=step, step_het_comp=part)


def step_named(text: str) -> StepId | None:
    """What a name means; None where it is none."""
    found = re.fullmatch(f"({JOB_ID}){_STEP}", text)
    return step_id(*map(_number, found.groups())) if found else None


def selected(text: str) -> SelectedStep:
    """As sacct and sstat take it, also of a task or a part: `12_4.batch`, `12+1`. Raises ValueError."""
    if not (found := re.fullmatch(rf"({JOB_ID})(?:_([0-9]{{1,9}}))?(?:\+([0-9]{{1,9}}))?{_STEP}", text)):
        raise ValueError(f"Bad job/step specified: {text}")
    job, task, part, step, part_of_step = map(_number, found.groups())
    return SelectedStep(step_id(job, step, part_of_step), task, part)


def _number(word: str | None) -> int:
    return NO_VAL if word is None else _WORDS.get(word) or int(word)


def name_of(step: StepId) -> str:
    """The other way."""
    if step.step_id == NO_VAL:
        return str(step.job_id)
    return f"{step.job_id}.{StepKey(step.job_id, 0, step.step_id).step}{part_text(step.step_het_comp)}"
