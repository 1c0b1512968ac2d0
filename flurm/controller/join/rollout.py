"""The leader's side of `flurm upgrade --cluster PACKAGE`. `flurm.core.nodes.rollout` has the rules.

A host takes its orders and the package only from the join server, whose certificate proves that it is a controller.
The MUNGE key, which every host has, therefore cannot make another host run a release.
"""

import threading
import time
from collections.abc import Callable, Iterable

import structlog

from flurm.bridge.cluster_config import poll_interval_s
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.join.messages import JoinResponse, UpgradeOrder, UpgradeReport
from flurm.controller.join.tokens import CONTROLLER
from flurm.core.commands import AnyCommand, SetHostProgress, SetRollout
from flurm.core.nodes import rollout as rules
from flurm.core.records.cluster import EnrolledHost, format_host_id
from flurm.core.records.rollout import HostProgress, Rollout, Stage
from flurm.storage.errors import StorageError

SILENCE_S = 20.0
"""A host that has not reported for this long, plus two polls, counts as off."""
MAX_ERROR_CHARS = 2000

log = structlog.get_logger(__name__)


def find_rollout(env: BaseEnvironment, release: str) -> Rollout | None:
    """Return the latest rollout, unless this controller has taken part in it and was given another `release` since."""
    if (rollout := env.published.cluster.rollout) is None:
        return None
    own = rollout.hosts.get(format_host_id(CONTROLLER, env.config.member_name))
    return rollout if own != HostProgress(Stage.RUNNING) or rules.is_in_force(rollout, release) else None


class RolloutService:
    """Answers the updaters of authenticated hosts. Thread-safe."""

    def __init__(self, env: BaseEnvironment, commit: Callable[[AnyCommand], JoinResponse | None]) -> None:
        """Serve a controller. `commit` returns a response only if a command fails."""
        self._env, self._commit = env, commit
        self._lock = threading.Lock()
        self._watched: tuple[str, int] | None = None
        """The rollout's ID and the Raft term to which the next two times belong."""
        self._since_s = 0.0
        self._heard_s: dict[str, float] = {}

    def handle(
        self, host: EnrolledHost, report: UpgradeReport, hosts: Iterable[EnrolledHost], release: str
    ) -> JoinResponse:
        """Record the report of one of the cluster's `hosts`, and return its order or the chunk that it asks for.

        `release` is the one that this controller runs.
        """
        if report.chunk:
            return self._read_chunk(report.chunk)
        with self._lock:
            if (rollout := find_rollout(self._env, release)) is None:
                return JoinResponse()
            up = self._take_attendance(rollout, host.id, hosts)
            reported = report.progress if report.rollout_id == rollout.id else HostProgress()
            reported = reported.with_(error=" ".join(reported.error.split())[:MAX_ERROR_CHARS])
            progress, now_s = rules.next_progress(rollout, host.id, reported, up), int(time.time())
            if progress != rollout.hosts.get(host.id):
                if failure := self._commit(SetHostProgress(rollout.id, host.id, progress, now_s=now_s)):
                    return JoinResponse(error=failure.error, retry=True)
                (log.warning if progress.error else log.info)(
                    "upgrade of a host", host=host.id, stage=progress.stage.value, error=progress.error
                )
            elif concluded := rules.conclude(rollout, up):
                self._commit(SetRollout(concluded, rollout.id, now_s=now_s))  # The next report repeats a failed commit.
        order = UpgradeOrder(
            rollout.id,
            rollout.package,
            rollout.undoes,
            rollout.timeout_s,
            progress,
            rollout.is_done,
            self._poll_s() / 2,
        )
        return JoinResponse(upgrade=order)

    def _take_attendance(self, rollout: Rollout, caller: str, hosts: Iterable[EnrolledHost]) -> rules.Attendance:
        """Note that the `caller` is up. After an election or a new order, all hosts get time to report."""
        published, now_s = self._env.published, time.monotonic()
        if (watched := (rollout.id, published.applied.term)) != self._watched:
            self._watched, self._since_s, self._heard_s = watched, now_s, {}
        self._heard_s[caller] = now_s
        oldest_s = now_s - SILENCE_S - 2 * self._poll_s()
        up = {host.id for host in hosts if self._heard_s.get(host.id, self._since_s) > oldest_s}
        members = {format_host_id(CONTROLLER, name) for name in published.members.members}
        return rules.Attendance(up, up & members, format_host_id(CONTROLLER, self._env.config.member_name))

    def _poll_s(self) -> float:
        return poll_interval_s(len(self._env.published.cluster.nodes))

    def _read_chunk(self, digest: str) -> JoinResponse:
        """Return a part of a package. The store also holds users' scripts, which no host may read this way."""
        rollout = self._env.published.cluster.rollout
        if rollout is None or digest not in rollout.blob_digests:
            return JoinResponse(error="the cluster's upgrade has no such package")
        try:
            return JoinResponse(chunk=self._env.store.blobs.get(digest))
        except StorageError as error:
            return JoinResponse(error=str(error), retry=True)
