"""Job cancellation in the observer: a confirmation dialog, and scancel's request sent as the current user."""

from typing import ClassVar

from rich.text import Text
from textual.app import ComposeResult
from textual.binding import BindingType
from textual.screen import ModalScreen
from textual.widgets import Static

from flurm.client.connection import client_from_config
from flurm.client.errors import NotConfiguredError, RpcError
from flurm.config import Config
from protocol.constants import NO_VAL, MessageType
from protocol.messages import KillStep, StepId

_SIGKILL = 9


class ConfirmDialog(ModalScreen[bool]):
    """A modal dialog that asks a yes-or-no question."""

    CSS = """
    ConfirmDialog { align: center middle; }
    ConfirmDialog Static { width: 60; max-width: 100%; padding: 1 2; border: round $warning; background: $surface; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [("y", "dismiss(True)", "Yes"), ("n,escape,q", "dismiss(False)", "No")]

    def __init__(self, text: str) -> None:
        """Create a dialog that asks the yes-or-no question `text`."""
        super().__init__()
        self._text = text

    def compose(self) -> ComposeResult:
        """Show the question as plain text, without parsing markup."""
        yield Static(Text(f"{self._text}\n\ny: yes   n: no"))


def cancel_job(config: Config, job: str) -> str:
    """Cancel a job, given in scancel's syntax, and return a message about the outcome."""
    no_step = StepId(job_id=NO_VAL, step_id=NO_VAL, step_het_comp=NO_VAL)
    try:
        client_from_config(config).request(
            MessageType.REQUEST_KILL_JOB, KillStep(step_id=no_step, sjob_id=job, signal=_SIGKILL)
        )
    except (RpcError, NotConfiguredError) as error:
        return f"Job {job} could not be cancelled: {error}"
    return f"Job {job} is cancelled."
