"""Negotiation of the state machine version.

Each member reports its supported versions in every append reply. The active version is part of the applied state, whose
owner reports it to the server. The leader appends a MACHINE_VERSION entry once every member, including learners, has
recently reported support for a newer version. All members switch at that entry. A new member that does not support the
active version cannot become a voter.
"""

from __future__ import annotations

from flurm.raft import replication
from flurm.raft.events import MachineKnown
from flurm.raft.member import Member
from flurm.raft.records import EntryKind


def encode(version: int) -> bytes:
    """Encode a version as the payload of a MACHINE_VERSION entry."""
    return b"%d" % version


def decode(payload: bytes) -> int:
    """Decode the payload of a MACHINE_VERSION entry. Raises ValueError."""
    return int(payload)


def record_versions(me: Member, event: MachineKnown) -> None:
    """Record the active machine version and the range that this member supports."""
    me.machine_version, me.supported_versions = event.in_force, event.supported


def effective_version(me: Member) -> int:
    """Return the machine version at the end of the leader's log, or 0 if it is not yet known."""
    return max(me.machine_version, me.machine_proposed)


def advance(me: Member) -> None:
    """Append a switch to the newest version that all members support, if possible. Called on the leader."""
    if not me.machine_version or me.supported_versions[1] <= effective_version(me):
        return
    if me.transfer is not None or me.change is not None or me.outgoing or not replication.has_committed_in_term(me):
        return
    ranges = [_recently_reported_range(me, name) for name in me.others]
    supported = [me.supported_versions, *(versions for versions in ranges if versions is not None)]
    version = min(newest for _, newest in supported)
    if (
        len(supported) > len(ranges)
        and version > effective_version(me)
        and all(oldest <= version for oldest, _ in supported)
    ):
        me.machine_proposed = version
        me.append([me.next_entry(EntryKind.MACHINE_VERSION, encode(version))])


def _recently_reported_range(me: Member, name: str) -> tuple[int, int] | None:
    """Return a member's supported version range, or None if it has not replied recently."""
    progress = me.progress.get(name)
    return progress.supported_versions if progress is not None and replication.is_responsive(me, progress) else None


def describe_incompatibility(me: Member, name: str) -> str:
    """Return an error message if a member does not support the active version, or "" if it does or is unknown."""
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
