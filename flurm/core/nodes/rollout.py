"""The rules of `flurm upgrade --cluster PACKAGE`: which host may switch to the new release next.

The package and each host's stage are replicated state, so the upgrade survives the loss of the command or the leader.
Each host's updater reports to the leader about once a second, and acts on the stage that the leader answers with.

    INSTALLING -> INSTALLED -> SWITCHING -> RUNNING        any stage can fail with an error
                           ^ only this step is the leader's decision

No daemon changes until every host that is up has installed the package. Then the followers switch one at a time, then
the leader, and then all other hosts. The first failure replaces the upgrade with its rollback, which takes the same
steps with the controllers last. A host that is off holds up nobody, and takes the steps alone when it returns.
"""

from collections.abc import Set
from typing import NamedTuple

from flurm.core.commands import SetHostProgress, SetRollout, StorePackageChunk
from flurm.core.outcome import Outcome, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.rollout import HostProgress, Rollout, Stage

CHANGED = "another upgrade of the cluster has started meanwhile; see `flurm versions --cluster`"


class Attendance(NamedTuple):
    """The IDs of the hosts that are up, of those among them that are controllers, and of the leader."""

    hosts: Set[str]
    controllers: Set[str]
    leader: str


def next_progress(rollout: Rollout, host_id: str, reported: HostProgress, up: Attendance) -> HostProgress:
    """Return what to record for a host after its report."""
    recorded = rollout.hosts.get(host_id, HostProgress())
    # An installation that has failed, as it does without the package index, can be repeated without disturbing jobs.
    if recorded.is_finished and not (rollout.is_done and recorded.stage is Stage.INSTALLING):
        return recorded
    if reported == HostProgress(Stage.INSTALLED) and (
        recorded.stage is Stage.SWITCHING or _may_switch(rollout, host_id, up)
    ):
        return HostProgress(Stage.SWITCHING)
    return reported


def _may_switch(rollout: Rollout, host_id: str, up: Attendance) -> bool:
    """Return whether it is the turn of a host that has installed the package."""
    others = {other: rollout.hosts.get(other, HostProgress()) for other in up.hosts if other != host_id}
    stages = {other: progress.stage for other, progress in others.items() if not progress.is_finished}
    if host_id in up.controllers and any(stages.get(other) is Stage.SWITCHING for other in up.controllers):
        return False
    if rollout.is_done:
        return True
    if not rollout.undoes and any(progress.error for progress in rollout.hosts.values()):
        return False

    def turn(host: str) -> int:
        if host not in up.controllers:
            return 0 if rollout.undoes else 3
        return 2 if host == up.leader else 1

    return all(stage is not Stage.INSTALLING and turn(other) >= turn(host_id) for other, stage in stages.items())


def conclude(rollout: Rollout, up: Attendance) -> Rollout | None:
    """Return the rollback of an upgrade that has failed, the rollout marked as done, or None if nothing changes."""
    if rollout.is_done:
        return None
    errors = sorted(f"{host_id}: {progress.error}" for host_id, progress in rollout.hosts.items() if progress.error)
    if errors and not rollout.undoes:
        return rollback_of(rollout, errors[0])
    if all(rollout.hosts.get(host_id, HostProgress()).is_finished for host_id in up.hosts):
        return rollout.with_(is_done=True)
    return None


def rollback_of(upgrade: Rollout, failure: str = "") -> Rollout:
    """Return the rollout that undoes an upgrade."""
    assert upgrade.package is not None
    return Rollout(
        f"{upgrade.id}-rollback",
        upgrade.previous,
        upgrade.timeout_s,
        upgrade.start_version,
        undoes=upgrade.package.release,
        failure=failure,
    )


def is_in_force(rollout: Rollout, running_release: str) -> bool:
    """Return whether a rollout still applies, given the release of a controller that has taken part in it.

    It no longer does once an administrator has installed another release by hand.
    """
    return not rollout.is_done or rollout.package is None or rollout.package.release == running_release


def store_chunk(cluster: Cluster, command: StorePackageChunk) -> Outcome:
    """Change nothing. Each controller stores the command's blobs."""
    return Outcome(cluster)


def replace(cluster: Cluster, command: SetRollout) -> Outcome:
    """Start, end or undo an upgrade, unless another one has started since the proposer looked."""
    if command.replaces != (cluster.rollout.id if cluster.rollout else ""):
        return rejected(cluster, Refusal.UNSPECIFIED, CHANGED)
    return Outcome(cluster.with_(rollout=command.rollout))


def record_progress(cluster: Cluster, command: SetHostProgress) -> Outcome:
    """Record the stage of one host."""
    rollout = cluster.rollout
    if rollout is None or rollout.id != command.rollout_id:
        return rejected(cluster, Refusal.UNSPECIFIED, CHANGED)
    return Outcome(cluster.with_(rollout=rollout.with_(hosts=rollout.hosts.set(command.host_id, command.progress))))
