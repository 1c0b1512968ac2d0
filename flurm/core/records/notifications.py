"""Records for notifications: a user's destinations, and what a job reports to them."""

from flurm.core.records.record import Record


class Secret(Record, frozen=True):
    """Values that no log, listing or crash report may show."""

    values: dict[str, str]

    def __repr__(self) -> str:
        """Return a placeholder."""
        return "(hidden)"


class DeliveryStatus(Record, frozen=True):
    """The result of the last attempt to deliver to a destination, and how far delivery has come."""

    attempts: int = 0
    time_s: int = 0
    error: str = ""
    position: tuple[int, int] = (0, 0)
    """The log index, and the number within that entry, of the last notification that was delivered or given up."""


class Destination(Record, frozen=True):
    """A chat channel, topic or mailbox to which a user's jobs can send notifications."""

    name: str
    service: str
    origin: str
    """The scheme, host and port, or the domain of a mail address. `notify_allow` is checked against it."""
    secret: Secret
    """The other parts of the URL or address."""
    sends_output: bool = True
    added_s: int = 0
    status: DeliveryStatus = DeliveryStatus()
    user_name: str | None = None
    """The owner's name (`flurm.util.user_names`). None before machine version 8."""


class NotifyOptions(Record, frozen=True):
    """A job's --notify and --notify-on."""

    events: tuple[str, ...]
    destinations: tuple[str, ...] = ()
    """Names of the owner's destinations. Empty means all that exist at the time of an event."""
