"""From a job as squeue shows it to its own id, for requests that take no more than a number."""

from __future__ import annotations

from flurm.client import federation
from flurm.client.connection import Controller
from flurm.client.steps.names import selected
from protocol.constants import NO_VAL

__all__ = ["own_id"]


def own_id(name: str, controller: Controller) -> int:
    """Of `12`, of the part `12+1`, of the task `12_3` once it has one. Raises ValueError, Refused."""
    if name.isdecimal():
        return int(name)
    if (named := selected(name)).step_id.step_id != NO_VAL:
        raise ValueError(f"{name} is a step id, not a job id")
    return federation.runs(named, controller)[0]
