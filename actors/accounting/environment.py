"""The environment interface that the accounting actors depend on."""

from __future__ import annotations

from typing import Protocol

from actors.failures import FailureTracker
from flurm.accounting.keeper import AccountingBackend
from protocol.auth import Authenticator

__all__ = ["AccountingEnvironment"]


class AccountingEnvironment(Protocol):
    """The services that both a controller and flurmdbd provide to the accounting actors."""

    authority: Authenticator

    @property
    def accounts(self) -> AccountingBackend | None:
        """The accounting backend, or None if accounting is disabled."""

    @property
    def failures(self) -> FailureTracker:
        """The tracker of the failures that `flurm status` shows."""
