"""Federation membership and per-job federation state. See `flurm.core.federation`.

Cluster IDs range from 1 to 63. As on the wire, a set of clusters is a mask in which cluster n is bit n - 1.
"""

from enum import IntEnum

import msgspec

from flurm.core.records.name_case import ascii_lower
from flurm.core.records.record import Record

ID_BITS = 26
"""The width of the local part of a job ID. The higher bits hold the origin's cluster ID."""
_BASE, _INACTIVE, _DRAIN, _REMOVE = 0x0F, 2, 0x10, 0x20


def origin_of(job_id: int) -> int:
    """Return the ID of a job's origin cluster, or 0 if the job ID was assigned outside a federation."""
    return job_id >> ID_BITS


def cluster_bit(cluster_id: int) -> int:
    """Return the bitmask of federation clusters that contains only this one: bit `cluster_id - 1`."""
    return 1 << cluster_id - 1


def clusters_in(clusters: int) -> list[int]:
    """Return the IDs of the federation clusters in a bitmask, in which cluster n is bit n - 1."""
    return [n + 1 for n in range(clusters.bit_length()) if clusters >> n & 1]


class FederationMember(Record, frozen=True):
    """A cluster of the federation."""

    name: str
    state: int = 1
    """As `ClusterRecord.fed_state`."""
    features: tuple[str, ...] = ()

    @property
    def accepts_jobs(self) -> bool:
        """Whether the cluster accepts new jobs."""
        return self.state & _BASE != _INACTIVE and not self.state & _DRAIN

    @property
    def starts_jobs(self) -> bool:
        """Whether the cluster may start the jobs that it already has."""
        return self.state & _BASE != _INACTIVE or bool(self.state & _DRAIN)

    @property
    def is_draining(self) -> bool:
        """Whether the cluster will become inactive or leave when its last job ends."""
        return self.state & _BASE != _INACTIVE and bool(self.state & _DRAIN)

    @property
    def is_leaving(self) -> bool:
        """Whether the cluster will leave the federation once drained."""
        return bool(self.state & _REMOVE)


class Membership(Record, frozen=True):
    """The members of this cluster's federation by ID. `own` is this cluster's ID."""

    name: str
    own: int
    members: dict[int, FederationMember]

    @property
    def local_member(self) -> FederationMember:
        """The member record of this cluster."""
        return self.members[self.own]

    @property
    def siblings(self) -> list[int]:
        """The sorted IDs of all other members."""
        return sorted(self.members.keys() - {self.own})

    def is_foreign(self, job_id: int) -> bool:
        """Return whether a job originated on another cluster, which may no longer be a member."""
        return origin_of(job_id) not in (0, self.own)

    def cluster_id_of(self, name: str) -> int | None:
        """Return the ID of the member with this name, or None."""
        return next((number for number, member in self.members.items() if member.name == ascii_lower(name)), None)

    def names_in(self, clusters: int) -> str | None:
        """Return the comma-separated names of the members in a mask, or None if there are none."""
        return (
            ",".join(self.members[member_id].name for member_id in clusters_in(clusters) if member_id in self.members)
            or None
        )


class FederationPhase(IntEnum):
    """The lifecycle phase of a federated job. A sibling's copy is OFFERED, HERE or OVER."""

    KEPT = 0
    """The job is held or has dependencies, so no sibling has a copy."""
    OFFERED = 1
    LENT = 2
    """A sibling has the lock, and may have started it."""
    AWAY = 3
    """The sibling has confirmed the start."""
    HERE = 4
    """This cluster has started it."""
    OVER = 5
    """On the origin, the job has ended on a sibling. For a copy, its end is reported to the origin."""


class JobFederationState(Record, frozen=True):
    """The additional state of a federated job."""

    viable: int
    """The mask of clusters that could run the job."""
    phase: FederationPhase = FederationPhase.KEPT
    active: int = 0
    """The clusters that have the job. A copy lists only its own cluster, once it has started."""
    declined: int = 0
    """The clusters that declined the job or that the user removed. A new offer includes them again."""
    holder: int = 0
    """The sibling that has the lock, or has run it."""
    since_s: int = 0
    """When the job was last offered or locked, or its start time once it is AWAY."""
    amended: int = 0
    """The sequence number of the last message that makes a copy outdated."""
    defaulted_fields: tuple[str, ...] = msgspec.field(default=(), name="left_open")
    """Spec fields that the origin filled with defaults. Each sibling applies its own defaults to them."""
    requeue: str | None = None
    """Set while a run on a sibling is being terminated for requeue: "free", "held" or "special"."""
    round: int = 0
    """For a copy, the origin's requeue count at the time of the offer."""
    unsynced_siblings: int = msgspec.field(default=0, name="doubts")
    """For a job restored from a backup, the siblings that may have started it since and have not synced yet."""

    @property
    def is_lock_available(self) -> bool:
        """Whether the origin can grant the lock to start the job."""
        return self.phase is FederationPhase.OFFERED and not self.unsynced_siblings & self.viable

    @property
    def is_on_sibling(self) -> bool:
        """Whether a sibling holds the lock or is running the job, as far as the origin knows."""
        return self.phase in (FederationPhase.LENT, FederationPhase.AWAY)
