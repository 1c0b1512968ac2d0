"""Accounting on the console."""

from __future__ import annotations

from datetime import datetime

import msgspec

from actors.accounting.embedded import Embedded
from actors.environment import ControllerSystem
from flurm.accounting.errors import Away
from flurm.accounting.registry.draft import Draft
from flurm.bridge.users import user_name
from flurm.console.refused import Refused
from flurm.storage.errors import StorageError

__all__ = ["Accounting"]


class Accounting:
    """The audit trail and the history store."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system

    def __repr__(self) -> str:
        return "<Accounting: audit, status, repair_history>"

    def _keeper(self) -> Embedded:
        if not isinstance(keeper := self._system.env.accounts, Embedded):
            raise Refused("the controllers do not store accounting data with this AccountingStorageType")
        return keeper

    def status(self) -> dict[str, object]:
        """Return the current error of the accounting database, if any, and whether it is being rebuilt."""
        if (keeper := self._system.env.accounts) is None:
            return {"fault": None, "rebuilding": False}
        books = keeper.books
        rebuilding, fault = books.is_rebuilding, books.fault
        return {"fault": None if fault == books.long_work else fault, "rebuilding": rebuilding}

    def repair_history(self) -> None:
        """Start replacing this controller's accounting history with a copy from another controller."""
        try:
            self._keeper().repair_history()
        except (Away, StorageError) as error:
            raise Refused(str(error)) from error

    def audit(
        self, since_s: int = 0, uid: int | None = None, target: str | None = None, last: int = 100
    ) -> list[dict[str, object]]:
        """Return the newest audit log entries. Entries without an origin come from the console or controller."""
        keeper = self._keeper()
        records = keeper.query("audit", (since_s, uid, target, last), Draft(keeper.registry()))
        found = [msgspec.structs.asdict(each) for each in records]
        return [
            {"time": datetime.fromtimestamp(each.pop("time")).astimezone().isoformat(), "user": user_name(each["uid"])}
            | each
            for each in found
        ]
