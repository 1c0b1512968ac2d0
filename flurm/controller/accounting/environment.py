"""The environment interface that the accounting actors depend on."""

from typing import Protocol

from flurm.accounting.backend import AccountingBackend
from flurm.controller.failure_tracker import FailureTracker
from protocol.auth import Authenticator


class AccountingEnvironment(Protocol):
    """The services that both a controller and flurmdbd provide to the accounting actors."""

    authority: Authenticator

    @property
    def accounts(self) -> AccountingBackend | None:
        """The accounting backend, or None if accounting is disabled."""

    @property
    def failures(self) -> FailureTracker:
        """The tracker of the failures that `flurm status` shows."""
