"""Accounting storage errors. Invalid client requests raise `PersistentRpcError` instead."""

REPAIR_ADVICE = (
    "With several controllers, run `flurm storage repair-history` on this one. Otherwise stop the daemon and move "
    "the database file away with its -wal and -shm files; the older history is then available only from a backup."
)


class AccountingUnavailableError(Exception):
    """The accounting database cannot be used at the moment. The message gives the reason."""
