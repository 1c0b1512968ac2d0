"""Versions of the replicated state machine.

The behavior of `apply` must change on all controllers at the same log entry, or their states diverge. A release that
changes a rule, an ordering or a default therefore adds a machine version. The cluster keeps the active version
(`Cluster.machine_version`) until every controller supports the new one. The leader then writes a MACHINE_VERSION entry,
and the new version applies from the next entry, also on replay.

The rules in `flurm.core` are those of the newest version. `flurm.core.compat` holds and documents what each older
version does differently. docs/internals/contributing.md lists the steps for adding a version.

Versions before `OLDEST_LIVE_VERSION` exist only to replay stored logs. The first release's logs are read as version 1:
`flurm.core.legacy_format` converts their format, and `tests/integration/upgrade/test_replay.py` compares the results.

Decisions outside `apply` (in the scheduler, the wire protocol and the actors) can change without a new version, because
only the leader makes them.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster

Rule = Callable[[Cluster, Any], Outcome]


def _no_migration(cluster: Cluster) -> Cluster:
    """Return the state unchanged, for a state machine version that needs no conversion."""
    return cluster


def _mark_upgraded(cluster: Cluster) -> Cluster:
    """Record whether the cluster was in use. A new one also passes through every version, before its first job."""
    return cluster.with_(is_upgraded=bool(cluster.jobs) or cluster.next_job_id > cluster.settings.first_job_id)


class MachineVersion(msgspec.Struct, frozen=True):
    """A state machine version, with the function that converts the state on switching to it."""

    migrate: Callable[[Cluster], Cluster] = _no_migration


VERSIONS: dict[int, MachineVersion] = {
    1: MachineVersion(),
    2: MachineVersion(),
    3: MachineVersion(),
    4: MachineVersion(),
    5: MachineVersion(),
    6: MachineVersion(),
    7: MachineVersion(_mark_upgraded),
    8: MachineVersion(),
    9: MachineVersion(),
    10: MachineVersion(),
}
"""The supported versions, numbered without gaps. Clusters older than the first one are refused."""
NEWEST_VERSION = max(VERSIONS)
OLDEST_LIVE_VERSION = 9
"""The version of release 0.5.0. Under older ones, a controller replays its log but proposes and serves nothing."""
OLD_PEERS_ADVICE = (
    "other controllers run a release older than 0.5.0, which cannot work with this one. Upgrade all of them to 0.5.0 "
    "first, or stop all daemons and then start them with this release"
)


class UnsupportedVersionError(msgspec.DecodeError):
    """The snapshot or log uses a state machine version or data that this release does not support."""


def supported_range() -> tuple[int, int]:
    """Return the oldest and newest state machine versions that this release supports."""
    return min(VERSIONS), max(VERSIONS)


def check_supported(version: int, version_range: tuple[int, int] | None = None) -> None:
    """Raise `UnsupportedVersionError` if a state machine version is outside `version_range`.

    The default range is that of this release.
    """
    oldest, newest = version_range or supported_range()
    if not oldest <= version <= newest:
        advice = (
            "the newer release that the other controllers run" if version > newest else "an intermediate release first"
        )
        raise UnsupportedVersionError(
            f"the cluster's state machine is at version {version}, but this release supports only versions "
            f"{oldest} to {newest}: run {advice}"
        )


def switch_version(cluster: Cluster, version: int) -> Cluster:
    """Migrate the state to a newer machine version. An older or equal version changes nothing.

    Raises `UnsupportedVersionError` if this release does not support the version.
    """
    if version <= cluster.machine_version:
        return cluster
    check_supported(version)
    for number in range(cluster.machine_version + 1, version + 1):
        if number in VERSIONS:
            cluster = VERSIONS[number].migrate(cluster)
    return cluster.with_(machine_version=version, version=cluster.version + 1)
