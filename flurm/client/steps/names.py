"""Steps by their names, as they are typed and shown: `12`, `12.3`, `12.interactive`."""

from __future__ import annotations

import re

from flurm.node.spec import StepKey
from protocol.constants import NO_VAL, SpecialStep
from protocol.job_ids import JOB_ID
from protocol.messages import SelectedStep, StepId

__all__ = ["name_of", "selected", "step_id", "step_named"]

_WORDS = {each.name.lower(): int(each) for each in SpecialStep}
_STEP = rf"(?:\.([0-9]{{1,9}}|{'|'.join(_WORDS)}))?"


def step_id(job_id: int, step: int = NO_VAL) -> StepId:
    """A step on the wire, or the whole job."""
    return StepId(job_id=job_id, step_id=step, step_het_comp=NO_VAL)


def step_named(text: str) -> StepId | None:
    """What a name means; None where it is none."""
    found = re.fullmatch(f"({JOB_ID}){_STEP}", text)
    return step_id(int(found[1]), _WORDS.get(found[2]) or int(found[2] or NO_VAL)) if found else None


def selected(text: str) -> SelectedStep:
    """As sacct and sstat take it, also of a task or a part: `12_4.batch`, `12+1`. Raises ValueError."""
    if not (found := re.fullmatch(rf"({JOB_ID})(?:_([0-9]{{1,9}}))?(?:\+([0-9]{{1,9}}))?{_STEP}", text)):
        raise ValueError(f"Bad job/step specified: {text}")
    job, task, part, step = (_WORDS.get(each) or int(each or NO_VAL) for each in found.groups())
    return SelectedStep(step_id(job, step), task, part)


def name_of(step: StepId) -> str:
    """The other way."""
    return str(step.job_id) if step.step_id == NO_VAL else f"{step.job_id}.{StepKey(step.job_id, 0, step.step_id).step}"
