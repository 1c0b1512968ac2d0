"""A cluster's place in its federation, and what ties a job to the other clusters. See `flurm.core.federation`.

Clusters have numbers from 1 to 63. A set of them is an integer in which cluster n is bit n - 1, as on the wire.
"""

from enum import IntEnum

from flurm.core.records.case import lowered
from flurm.core.records.record import Record

ID_BITS = 26
"""Of a job's id; above them stands the number of its origin."""
_BASE, _INACTIVE, _DRAIN, _REMOVE = 0x0F, 2, 0x10, 0x20


def origin_of(job_id: int) -> int:
    """The cluster that has given a job its id; 0 where that was in no federation."""
    return job_id >> ID_BITS


def bit(cluster_id: int) -> int:
    """The set of one cluster."""
    return 1 << cluster_id - 1


def clusters_in(clusters: int) -> list[int]:
    """The numbers in a set."""
    return [n + 1 for n in range(clusters.bit_length()) if clusters >> n & 1]


class Member(Record, frozen=True):
    """A cluster of the federation."""

    name: str
    state: int = 1
    """As `Site.fed_state`."""
    features: tuple[str, ...] = ()

    @property
    def takes_jobs(self) -> bool:
        """Whether it gets new ones."""
        return self.state & _BASE != _INACTIVE and not self.state & _DRAIN

    @property
    def starts_jobs(self) -> bool:
        """Whether those that it has may begin."""
        return self.state & _BASE != _INACTIVE or bool(self.state & _DRAIN)

    @property
    def is_draining(self) -> bool:
        """Whether it is to become inactive, or to leave, when its last job is over."""
        return self.state & _BASE != _INACTIVE and bool(self.state & _DRAIN)

    @property
    def is_leaving(self) -> bool:
        """Whether it is to leave then."""
        return bool(self.state & _REMOVE)


class Membership(Record, frozen=True):
    """The federation as far as rules go by it: its members by number, and which of them this cluster is."""

    name: str
    own: int
    members: dict[int, Member]

    @property
    def here(self) -> Member:
        """This cluster."""
        return self.members[self.own]

    @property
    def siblings(self) -> list[int]:
        """All others."""
        return sorted(self.members.keys() - {self.own})

    def is_foreign(self, job_id: int) -> bool:
        """Whether a job has another origin, which need not be a member any more."""
        return origin_of(job_id) not in (0, self.own)

    def number_of(self, name: str) -> int | None:
        """That of a member."""
        return next((number for number, each in self.members.items() if each.name == lowered(name)), None)

    def names_in(self, clusters: int) -> str | None:
        """A set as clients show it."""
        return ",".join(self.members[each].name for each in clusters_in(clusters) if each in self.members) or None


class Phase(IntEnum):
    """How far a job has come in the federation. A copy is OFFERED, HERE or OVER."""

    KEPT = 0
    """It is held or depends on others: no sibling has a copy."""
    OFFERED = 1
    LENT = 2
    """A sibling has the lock, and may have started it."""
    AWAY = 3
    """That sibling has said so."""
    HERE = 4
    """This cluster has started it."""
    OVER = 5
    """At its origin: it has ended on a sibling. Of a copy: the origin is told of its end."""


class Tie(Record, frozen=True):
    """What a federated job has beside what every job has."""

    viable: int
    """The clusters that could run it."""
    phase: Phase = Phase.KEPT
    active: int = 0
    """Those that have it; a copy knows only of itself, once it has started."""
    declined: int = 0
    """Those that do not want it, or that its user has taken it from; they are asked again when it is offered anew."""
    holder: int = 0
    """The sibling that has the lock, or has run it."""
    since_s: int = 0
    """When it was last offered or lent; its start once it is AWAY."""
    amended: int = 0
    """The number of the last letter that outdates a copy."""
    left_open: tuple[str, ...] = ()
    """Fields of its spec that the origin has filled in, as each sibling does for itself."""
    requeue: str | None = None
    """Its run on a sibling is being ended so that it waits again: "free", "held" or "special"."""
    round: int = 0
    """Of a copy: how often the origin had requeued the job when it offered this one."""
    doubts: int = 0
    """Of a job out of a backup: the siblings that may have started it since, and have not listed their jobs yet."""

    @property
    def is_free(self) -> bool:
        """At its origin: whether the lock is there to be had."""
        return self.phase is Phase.OFFERED and not self.doubts & self.viable

    @property
    def is_elsewhere(self) -> bool:
        """Whether a sibling runs it, for all that its origin knows."""
        return self.phase in (Phase.LENT, Phase.AWAY)
