"""Console calls for the audit log and the accounting database."""

from datetime import datetime

import msgspec

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.console.refused import CallRefusedError
from flurm.controller.accounting.embedded import EmbeddedBackend
from flurm.controller.environment import ControllerSystem
from flurm.slurm.name_service import uid_of, user_name
from flurm.storage.errors import StorageError
from protocol.admin_requests import AccountingStatus


class Accounting:
    """The console's `accounting` object, which queries the audit log and repairs the history."""

    def __init__(self, system: ControllerSystem) -> None:
        """Bind the admin console's `accounting` calls to the running controller."""
        self._system = system

    def __repr__(self) -> str:
        """List the available calls, for display in the admin console."""
        return "<Accounting: audit, status, flush, repair_history>"

    def _embedded_backend(self) -> EmbeddedBackend:
        """Return the controllers' built-in accounting storage.

        Raises CallRefusedError if another AccountingStorageType is used.
        """
        if not isinstance(backend := self._system.env.accounts, EmbeddedBackend):
            raise CallRefusedError("the controllers do not store accounting data with this AccountingStorageType")
        return backend

    def status(self) -> AccountingStatus:
        """Return the current error of the accounting database, if any, and whether it is being rebuilt."""
        if (backend := self._system.env.accounts) is None:
            return {"fault": None, "rebuilding": False}
        store = backend.store
        rebuilding, fault = store.is_rebuilding, store.fault
        return {"fault": None if fault == store.blocking_operation else fault, "rebuilding": rebuilding}

    def flush(self) -> str | None:
        """Write the queued records and copy missing ones from other controllers. Return why that is unfinished."""
        return backend.flush() if isinstance(backend := self._system.env.accounts, EmbeddedBackend) else None

    def repair_history(self) -> None:
        """Start replacing this controller's accounting history with a copy from another controller."""
        try:
            self._embedded_backend().repair_history()
        except (AccountingUnavailableError, StorageError) as error:
            raise CallRefusedError(str(error)) from error

    def audit(
        self, since_s: int = 0, uid: int | str | None = None, target: str | None = None, last: int = 100
    ) -> list[dict[str, object]]:
        """Return the newest audit log entries. Entries without an origin come from the console or controller."""
        backend = self._embedded_backend()
        if isinstance(name := uid, str) and (uid := uid_of(name)) is None:
            raise CallRefusedError(f"Invalid user id: {name}")
        records = backend.query("audit", (since_s, uid, target, last), RegistryTransaction(backend.registry()))
        entries = [msgspec.structs.asdict(entry) for entry in records]
        return [
            {
                "time": datetime.fromtimestamp(entry.pop("time")).astimezone().isoformat(),
                "user": user_name(entry["uid"]),
            }
            | entry
            for entry in entries
        ]
