"""What the processes of accounting ask of their environment."""

from __future__ import annotations

from typing import Protocol

from actors.failures import Failures
from flurm.accounting.keeper import Keeper
from protocol.auth import Authority

__all__ = ["AccountingEnvironment"]


class AccountingEnvironment(Protocol):
    """A controller's has it, and flurmdbd's."""

    authority: Authority

    @property
    def accounts(self) -> Keeper | None:
        """None where none are kept."""

    @property
    def failures(self) -> Failures:
        """What `flurm status` tells of."""
