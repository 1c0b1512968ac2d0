"""Records for advance reservations of nodes, cores, GRES or licenses, one-time or recurring.

Nodes are stored by name rather than index, so a node that leaves the cluster is simply not found. See
`flurm.core.reservations`.
"""

from collections.abc import Collection

from msgspec.structs import force_setattr

from flurm.core.records.bits import Mask, as_mask
from flurm.core.records.gres import Grants
from flurm.core.records.record import Record

DAY_S = 24 * 3600
PERIODS_S = {"HOURLY": 3600, "DAILY": DAY_S, "WEEKDAY": DAY_S, "WEEKEND": DAY_S, "WEEKLY": 7 * DAY_S}
CLOCK_CORRECTION_S = 3 * 3600
"""After a larger backward clock jump, recurring events follow the new time. A smaller one repeats nothing."""
PURGE_AFTER_S = 300
"""The default idle time after which a PURGE_COMP reservation is deleted."""
Window = tuple[int, int]
"""A (start, end) time interval."""


class Reservation(Record, frozen=True):
    """An advance reservation. Its access lists name who is allowed, or with "-" prefixes who is denied."""

    name: str
    id: int = 0
    start_s: int = 0
    end_s: int = 0
    flags: tuple[str, ...] = ()
    """Flag names as on the wire."""
    lead_s: int = 0
    """With TIME_FLOAT, the constant offset of the start from the current time."""
    has_fixed_end: bool = False
    utc_offset_s: int = 0
    """The leader's UTC offset at the start time. Recurrence follows local wall-clock time."""

    nodes: tuple[str, ...] = ()
    cores: dict[str, Mask] = {}
    """Core masks by node name; empty if whole nodes are reserved."""
    node_count: int = 0
    core_counts: tuple[int, ...] = ()
    """The requested core counts: one total, or one per node."""
    features: str | None = None
    partition: str | None = None
    licenses: str | None = None
    gres: str | None = None
    """The requested GRES, in total or per node."""
    has_gres_per_node: bool = False
    """Whether the GRES request, and the core count too, applies to each node."""
    grants: dict[str, Grants] = {}
    """The GRES reserved along with `cores`, by node name."""

    users: tuple[str, ...] = ()
    uids: dict[str, int] = {}
    groups: tuple[str, ...] = ()
    accounts: tuple[str, ...] = ()
    qos: tuple[str, ...] = ()
    allowed_partitions: tuple[str, ...] = ()

    comment: str | None = None
    max_start_delay_s: int = 0
    purge_after_s: int = 0
    used_s: int = 0
    """When a job was last seen in it."""
    has_begun: bool = False
    changed_s: int = 0
    """When nodes or users last changed while it was active, which starts a new accounting row."""
    moved_s: int = 0
    """When it last advanced to its next occurrence."""
    first: tuple[int, int] | None = None
    """The original `start_s` and `utc_offset_s`, set once it has advanced."""

    def __post_init__(self) -> None:
        """Convert each node's reserved cores to a `Mask`."""
        if self.cores:
            force_setattr(self, "cores", {name: as_mask(bits) for name, bits in self.cores.items()})

    def has_flag(self, *flags: str) -> bool:
        """Return whether any of these flags is set."""
        return any(flag in self.flags for flag in flags)

    @property
    def period_s(self) -> int:
        """The recurrence interval, or 0 if the reservation does not repeat."""
        return next((PERIODS_S[flag] for flag in self.flags if flag in PERIODS_S), 0)

    def as_of(self, now_s: int) -> Reservation:
        """Return the reservation with TIME_FLOAT start and end times resolved for `now_s`."""
        if "TIME_FLOAT" not in self.flags:
            return self
        start_s = now_s + self.lead_s
        end_s = self.end_s if self.has_fixed_end else start_s + self.end_s - self.start_s
        return self.with_(start_s=min(start_s, end_s), end_s=end_s)

    def next_window(self, after_s: int) -> Window | None:
        """Return the (start, end) of the first occurrence that ends after `after_s`, or None."""
        if self.end_s > after_s:
            return self.start_s, self.end_s
        if not (period_s := self.period_s):
            return None
        shift_s = ((after_s - self.end_s) // period_s + 1) * period_s
        while self.has_flag("WEEKDAY" if self._is_weekend(self.start_s + shift_s) else "WEEKEND"):
            shift_s += period_s
        return self.start_s + shift_s, self.end_s + shift_s

    def is_ahead_of(self, now_s: int) -> bool:
        """Return whether the recurrence was advanced by a clock that has since been set back."""
        return bool(self.period_s) and self.moved_s > now_s + CLOCK_CORRECTION_S

    def next_occurrence(self, now_s: int) -> Reservation | None:
        """Return the reservation advanced to its next occurrence, or None if it does not repeat."""
        first = start_s, offset_s = self.first or (self.start_s, self.utc_offset_s)
        base, after_s = self, max(now_s, self.end_s)
        # After a clock correction, count from the first occurrence again.
        if self.is_ahead_of(now_s):
            base = self.with_(start_s=start_s, end_s=start_s + self.end_s - self.start_s, utc_offset_s=offset_s)
            after_s = now_s
        if not self.period_s or (window := base.next_window(after_s)) is None:
            return None
        return base.with_(start_s=window[0], end_s=window[1], has_begun=False, changed_s=0, moved_s=now_s, first=first)

    def _is_weekend(self, time_s: int) -> bool:
        """Return whether a time falls on a Saturday or Sunday at the reservation's UTC offset."""
        return (time_s + self.utc_offset_s) // DAY_S % 7 in (2, 3)  # the epoch began on a Thursday

    def overlaps(self, start_s: int, end_s: int) -> bool:
        """Return whether any occurrence overlaps the time interval."""
        window = self.next_window(start_s)
        return window is not None and window[0] < end_s

    def ever_overlaps(self, other: Reservation) -> bool:
        """Return whether the two reservations are ever active at the same time."""
        first_s = time_s = max(self.start_s, other.start_s)
        # All recurrences repeat within a week, so a bounded search is enough.
        while time_s < first_s + 15 * DAY_S and (window := self.next_window(time_s)):
            if other.overlaps(*window):
                return True
            time_s = window[1]
        return False


def access_list_allows(access_list: tuple[str, ...], names: Collection[str | None]) -> bool:
    """Return whether an allow or deny list admits a requester with these names. An empty list does."""
    return not access_list or any(entry.removeprefix("-") in names for entry in access_list) != access_list[
        0
    ].startswith("-")


class ReservationRequest(Record, frozen=True):
    """The values in a request to create or update a reservation. None leaves a value unchanged."""

    start_s: int | None = None
    end_s: int | None = None
    duration_s: int | None = None
    longer_s: int = 0
    utc_offset_s: int = 0
    skips: bool = False
    flags: tuple[str, ...] = ()
    without_flags: tuple[str, ...] = ()
    nodes: str | None = None
    node_count: int | None = None
    core_counts: tuple[int, ...] | None = None
    is_per_node: bool = False
    """Whether the core and GRES counts apply to each node."""
    lists: dict[str, tuple[str, ...]] = {}
    """Name lists by field. A "+" or "-" prefix modifies the existing list."""
    uids: dict[str, int] = {}
    plain: dict[str, str | int | None] = {}
    """New values of other fields."""
