"""What goes wrong around accounting; what a client does wrong is `flurm.net.persistent.TurnedDown`."""

REPAIR_ADVICE = (
    "With several controllers, run `flurm storage repair-history` on this one. Otherwise stop the daemon and move "
    "the database file away with its -wal and -shm files; the older history is then available only from a backup."
)


class Away(Exception):
    """The database cannot be used now; the text says why."""
