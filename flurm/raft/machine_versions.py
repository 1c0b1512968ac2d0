"""Negotiation of the state machine version.

Each member reports its supported versions in every append reply. The active version is part of the applied state, whose
owner reports it to the server. The leader appends a MACHINE_VERSION entry once every member, including learners, has
recently reported support for a newer version. All members switch at that entry. A new member that does not support the
active version cannot become a voter.

Below the version that the owner requires, nothing works. That one is therefore activated as soon as a majority supports
it, so that a cluster can start while some of its members are down.
"""

from flurm.raft import quorum, replication
from flurm.raft.events import MachineKnown
from flurm.raft.member import Member
from flurm.raft.records import EntryKind


def encode(version: int) -> bytes:
    """Encode a state machine version as the payload of a MACHINE_VERSION Raft log entry."""
    return b"%d" % version


def decode(payload: bytes) -> int:
    """Return the state machine version in a MACHINE_VERSION Raft entry's payload, or raise ValueError."""
    return int(payload)


def record_versions(me: Member, event: MachineKnown) -> None:
    """Record the active state machine version and the range that this Raft member supports."""
    me.machine_version, me.supported_versions = event.in_force, event.supported
    me.required_version = event.required


def effective_version(me: Member) -> int:
    """Return the state machine version at the end of the Raft leader's log, or 0 if not yet known."""
    return max(me.machine_version, me.machine_proposed)


def advance(me: Member) -> None:
    """Append a switch to the newest state machine version that all Raft members support, if possible.

    Called on the leader.
    """
    if not me.machine_version or me.supported_versions[1] <= effective_version(me):
        return
    if me.transfer is not None or me.change is not None or me.outgoing or not replication.has_committed_in_term(me):
        return
    ranges = {name: reported for name in me.others if (reported := _recently_reported_range(me, name))}
    ranges[me.member] = me.supported_versions
    version = max(_newest_common_version(me, ranges), _required_version_if_majority(me, ranges))
    if version > effective_version(me):
        me.machine_proposed = version
        me.append([me.next_entry(EntryKind.MACHINE_VERSION, encode(version))])


def _newest_common_version(me: Member, ranges: dict[str, tuple[int, int]]) -> int:
    """Return the newest version that every member supports, or 0 if there is none or a member has not reported."""
    if any(name not in ranges for name in me.others):
        return 0
    version = min(newest for _, newest in ranges.values())
    return version if all(oldest <= version for oldest, _ in ranges.values()) else 0


def _required_version_if_majority(me: Member, ranges: dict[str, tuple[int, int]]) -> int:
    """Return the required version if a majority of the voters supports it, or else 0."""
    votes = {name: oldest <= me.required_version <= newest for name, (oldest, newest) in ranges.items()}
    return me.required_version if quorum.tally(me.voters, votes) is quorum.Vote.WON else 0


def _recently_reported_range(me: Member, name: str) -> tuple[int, int] | None:
    """Return a Raft peer's (oldest, newest) state machine versions, or None without a recent reply."""
    progress = me.progress.get(name)
    return progress.supported_versions if progress is not None and replication.is_responsive(me, progress) else None


def describe_incompatibility(me: Member, name: str) -> str:
    """Return an error message if a Raft member does not support the active state machine version.

    Return "" if it does, or if that is unknown.
    """
    progress, version = me.progress.get(name), effective_version(me)
    if progress is None or progress.supported_versions is None or not version:
        return ""
    oldest, newest = progress.supported_versions
    if oldest <= version <= newest:
        return ""
    return (
        f"the cluster's state machine is at version {version}, but {name} supports versions {oldest} to {newest}: "
        "upgrade that controller first"
    )
