"""Cancelling a job from the observer: a question, then the request that scancel makes, in the name of who watches."""

from __future__ import annotations

from typing import ClassVar

from rich.text import Text
from textual.app import ComposeResult
from textual.binding import BindingType
from textual.screen import ModalScreen
from textual.widgets import Static

from flurm.client.connection import configured
from flurm.client.errors import NotSetUp, Refused
from flurm.config import Config
from protocol.constants import NO_VAL, MessageType
from protocol.messages import KillStep, StepId

__all__ = ["Question", "cancel"]

_SIGKILL = 9


class Question(ModalScreen[bool]):
    """Yes or no."""

    CSS = """
    Question { align: center middle; }
    Question Static { width: 60; max-width: 100%; padding: 1 2; border: round $warning; background: $surface; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [("y", "dismiss(True)", "Yes"), ("n,escape,q", "dismiss(False)", "No")]

    def __init__(self, text: str) -> None:
        super().__init__()
        self._text = text

    def compose(self) -> ComposeResult:
        """The question, which is no markup."""
        yield Static(Text(f"{self._text}\n\ny: yes   n: no"))


def cancel(config: Config, job: str) -> str:
    """Cancel a job, named as scancel takes it; what came of that."""
    nothing = StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    try:
        configured(config).ask(MessageType.REQUEST_KILL_JOB, KillStep(step_id=nothing, sjob_id=job, signal=_SIGKILL))
    except (Refused, NotSetUp) as error:
        return f"Job {job} could not be cancelled: {error}"
    return f"Job {job} is cancelled."
