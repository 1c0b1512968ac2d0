"""Accounting on the console."""

from __future__ import annotations

from datetime import datetime

import msgspec

from actors.environment import ControllerSystem
from flurm.bridge.users import user_name
from flurm.console.refused import Refused

__all__ = ["Accounting"]


class Accounting:
    """The audit trail."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system

    def __repr__(self) -> str:
        return "<Accounting: audit>"

    def audit(
        self, since_s: int = 0, uid: int | None = None, target: str | None = None, last: int = 100
    ) -> list[dict[str, object]]:
        """The last lines of the audit trail; one without an origin is from a console, or the controller's own."""
        from flurm.accounting.history.listings import deeds

        if (keeper := self._system.env.accounts) is None:
            raise Refused("AccountingStorageType says that nothing is kept")
        with keeper.books.current().reading() as connection:
            found = [msgspec.structs.asdict(each) for each in deeds(connection, since_s, uid, target, last)]
        return [
            {"time": datetime.fromtimestamp(each.pop("time")).astimezone().isoformat(), "user": user_name(each["uid"])}
            | each
            for each in found
        ]
