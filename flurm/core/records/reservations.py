"""What a reservation is: nodes, cores, devices or licenses, kept for some people for some time, once or repeatedly.

Nodes are named, not numbered: one that leaves the cluster is simply not found. See `flurm.core.reservations`.
"""

from collections.abc import Collection

from msgspec.structs import force_setattr

from flurm.core.records.bits import Mask, as_mask
from flurm.core.records.gres import Grants
from flurm.core.records.record import Record

DAY_S = 24 * 3600
PERIODS_S = {"HOURLY": 3600, "DAILY": DAY_S, "WEEKDAY": DAY_S, "WEEKEND": DAY_S, "WEEKLY": 7 * DAY_S}
CORRECTION_S = 3 * 3600
"""A clock that goes back by more was wrong: what recurs goes by the new time. After less, nothing happens twice."""
PURGE_AFTER_S = 300
"""How long one with the flag PURGE_COMP may be idle, unless it says otherwise."""
Window = tuple[int, int]
"""A start and an end."""


class Reservation(Record, frozen=True):
    """One reservation. Its lists of names say who may use it, or with "-" before each who may not."""

    name: str
    id: int = 0
    start_s: int = 0
    end_s: int = 0
    flags: tuple[str, ...] = ()
    """By their names on the wire."""
    lead_s: int = 0
    """With TIME_FLOAT it always begins in so long."""
    has_fixed_end: bool = False
    utc_offset_s: int = 0
    """Of the leader's time zone at its start: it repeats by the clock on the wall."""

    nodes: tuple[str, ...] = ()
    cores: dict[str, Mask] = {}
    """By node; empty where it has them whole."""
    node_count: int = 0
    core_counts: tuple[int, ...] = ()
    """As asked for: one in all, or one for each node."""
    features: str | None = None
    partition: str | None = None
    licenses: str | None = None
    gres: str | None = None
    """As asked for: in all, or for each node."""
    has_gres_per_node: bool = False
    """Its cores are the same number on each node too."""
    grants: dict[str, Grants] = {}
    """By node, beside `cores`."""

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
    """When it last got other nodes or users while it was under way: the history has a row from then on."""
    moved_s: int = 0
    """When it last moved on to its next time."""
    first: tuple[int, int] | None = None
    """The `start_s` and `utc_offset_s` that it was given, once it has moved on."""

    def __post_init__(self) -> None:
        if self.cores:
            force_setattr(self, "cores", {name: as_mask(bits) for name, bits in self.cores.items()})

    def has(self, *flags: str) -> bool:
        """Whether it has any of these."""
        return any(flag in self.flags for flag in flags)

    @property
    def period_s(self) -> int:
        """After how long it comes again; 0: never."""
        return next((PERIODS_S[flag] for flag in self.flags if flag in PERIODS_S), 0)

    def at(self, now_s: int) -> "Reservation":
        """With the times that it has now, should it float."""
        if "TIME_FLOAT" not in self.flags:
            return self
        start_s = now_s + self.lead_s
        end_s = self.end_s if self.has_fixed_end else start_s + self.end_s - self.start_s
        return self.with_(start_s=min(start_s, end_s), end_s=end_s)

    def window(self, after_s: int) -> Window | None:
        """The first of its times that is not over at a moment."""
        if self.end_s > after_s:
            return self.start_s, self.end_s
        if not (period_s := self.period_s):
            return None
        later_s = ((after_s - self.end_s) // period_s + 1) * period_s
        while self.has("WEEKDAY" if self._is_weekend(self.start_s + later_s) else "WEEKEND"):
            later_s += period_s
        return self.start_s + later_s, self.end_s + later_s

    def is_ahead_of(self, now_s: int) -> bool:
        """Whether it has moved on by a clock that has been corrected since."""
        return bool(self.period_s) and self.moved_s > now_s + CORRECTION_S

    def moved_on(self, now_s: int) -> "Reservation | None":
        """At its next time, if it repeats; after a correction of the clock that is counted from its first."""
        first = start_s, offset_s = self.first or (self.start_s, self.utc_offset_s)
        since, after_s = self, max(now_s, self.end_s)
        if self.is_ahead_of(now_s):
            since = self.with_(start_s=start_s, end_s=start_s + self.end_s - self.start_s, utc_offset_s=offset_s)
            after_s = now_s
        if not self.period_s or (window := since.window(after_s)) is None:
            return None
        return since.with_(start_s=window[0], end_s=window[1], has_begun=False, changed_s=0, moved_s=now_s, first=first)

    def _is_weekend(self, moment_s: int) -> bool:
        return (moment_s + self.utc_offset_s) // DAY_S % 7 in (2, 3)  # the epoch began on a Thursday

    def meets(self, start_s: int, end_s: int) -> bool:
        """Whether it holds at any moment between the two."""
        window = self.window(start_s)
        return window is not None and window[0] < end_s

    def ever_meets(self, other: "Reservation") -> bool:
        """Whether both hold at one moment; whatever repeats does so within a week."""
        first_s = moment_s = max(self.start_s, other.start_s)
        while moment_s < first_s + 15 * DAY_S and (window := self.window(moment_s)):
            if other.meets(*window):
                return True
            moment_s = window[1]
        return False


def lets_in(listed: tuple[str, ...], names: Collection[str | None]) -> bool:
    """Whether such a list lets in who goes by these names."""
    return not listed or any(each.removeprefix("-") in names for each in listed) != listed[0].startswith("-")


class Wish(Record, frozen=True):
    """What somebody says of a reservation, new or not; None leaves something as it is."""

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
    """Its cores and generic resources are those of each node."""
    lists: dict[str, tuple[str, ...]] = {}
    """Names by field; with "+" or "-" before them they change what is there."""
    uids: dict[str, int] = {}
    plain: dict[str, str | int | None] = {}
    """Further fields, as they are to be."""
