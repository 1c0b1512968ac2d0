"""Accounting storage errors. Invalid client requests raise `PersistentRpcError` instead."""

REPAIR_ADVICE = (
    "One of several controllers copies the history from another by itself, as `flurm storage repair-history` does. "
    "Otherwise stop the daemon and move "
    "the database file away with its -wal and -shm files; the older history is then available only from a backup."
)


class AccountingUnavailableError(Exception):
    """The accounting database cannot be used at the moment. The message gives the reason."""


class CorruptHistoryError(AccountingUnavailableError):
    """SQLite has reported that the accounting database is damaged."""
