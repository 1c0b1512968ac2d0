"""Rolling upgrade and rollback of all controllers in a running cluster.

1. Check that every member responds and finds the same release. Otherwise change nothing.
2. Upgrade the followers one at a time, waiting for each to become healthy and catch up with the Raft log.
3. Transfer leadership to an upgraded member and upgrade the old leader.
4. Wait for the new state machine version, which becomes active only when all members support it and are healthy.

If a member fails, the upgraded members are rolled back in reverse order. This module only sequences the steps;
`UpgradeClient` performs the requests.
"""

import contextlib
import time
from collections.abc import Callable
from typing import Any, Protocol

from flurm.upgrade.requests import NODE_RETRY

CATCH_UP_TIMEOUT_S = 30.0
VERSION_SWITCH_TIMEOUT_S = 10.0
LATE_RESULT_TIMEOUT_S = 60.0
"""How long to poll a member's release after a request to change it got no reply."""
POLL_S = 0.1
UNDO_ACTIONS = {"upgrade": "rollback"}


class MemberError(Exception):
    """A controller rejected a request or did not respond. The message gives its name and the reason."""


class OutcomeUnknownError(MemberError):
    """A request got no reply. The controller may have executed it, or may still do so."""


class RollingUpgradeError(Exception):
    """Not all controllers changed release. The message gives the reason and the resulting state."""


class UpgradeClient(Protocol):
    """The cluster operations that a rolling upgrade needs, executed through one controller."""

    def status(self) -> dict[str, Any]:
        """Return the data of `flurm cluster status --json`. Raises MemberError."""

    def run(self, member: str, action: str, location: str = "") -> str:
        """Run a step of a software upgrade on the controller `member` and return its reply.

        `action` is "check", "upgrade", "rollback" or "before", which returns the previous release. `location` says
        where the new release is. Raises MemberError.
        """

    def transfer(self, to: str) -> str:
        """Transfer leadership to the member `to`. Raises MemberError."""


class RollingUpgrade:
    """An upgrade or rollback of all running controllers, one at a time.

    `report` is called with a progress line for each step.
    """

    def __init__(
        self,
        cluster: UpgradeClient,
        report: Callable[[str], None],
        sleep: Callable[[float], None] = time.sleep,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Prepare to upgrade or roll back the controllers through `cluster`; send nothing yet.

        `report` receives a progress line for each step. `sleep` and `now_s` time the polling.
        """
        self._cluster, self._report, self._sleep, self._now_s = cluster, report, sleep, now_s
        self._changed: list[str] = []
        self._already_on_target: list[str] = []
        """Members that need no change."""
        self._target = ""
        self._initial: dict[str, str] = {}
        """The release that each member ran before it was asked to change."""
        self._unanswered: set[str] = set()
        """Members whose last request has an unknown outcome."""

    def check(self, location: str) -> None:
        """Check that every member can upgrade to the release at `location`. Raises RollingUpgradeError."""
        try:
            replies = {
                name: self._cluster.run(name, "check", location).partition("\n")
                for name in _member_names(self._cluster.status())
            }
            # Read the status again: an interrupted upgrade may have finished a step during the checks.
            status = self._cluster.status()
        except MemberError as error:
            raise RollingUpgradeError(f"nothing was changed: {error}") from error
        releases = {name: reply[0] for name, reply in replies.items()}
        if len(set(releases.values())) > 1:
            details = "; ".join(f"{name}: {release}" for name, release in releases.items())
            raise RollingUpgradeError(f"nothing was changed: the release files differ between controllers: {details}")
        version = next(iter(releases.values())).rpartition(" (")[0]
        self._set_target(status, version, tuple(name for name, reply in replies.items() if reply[2] == NODE_RETRY))
        if len(self._already_on_target) == len(releases):
            raise RollingUpgradeError(f"nothing was changed: release {version} is already running")
        for name, release in releases.items():
            if name not in self._already_on_target:
                self._report(f"{name} can be upgraded to release {release} by a {replies[name][2]}")

    def upgrade(self, location: str) -> None:
        """Upgrade all members. On failure, roll back the upgraded ones and raise RollingUpgradeError."""
        self.check(location)
        self._change_all_members("upgrade", location)
        self._await_machine_version()

    def rollback(self) -> None:
        """Roll all members back to the previous release. Raises RollingUpgradeError at the first failure."""
        try:
            status = self._await_all_members()
            _check_all_respond(status)
            previous = {name: self._cluster.run(name, "before") for name in _member_names(status)}
        except MemberError as error:
            raise RollingUpgradeError(f"nothing was changed: {error}") from error
        self._set_target(
            status, _rollback_target({row["member"]: row["release"] for row in status["members"]}, previous)
        )
        self._change_all_members("rollback", "")

    def _set_target(self, status: dict[str, Any], version: str, incomplete: tuple[str, ...] = ()) -> None:
        """Set the target release and record which members already run it, except for the `incomplete` ones.

        Members can differ because a restarted member runs its installed release and forgets the previous one.
        """
        self._target = version
        self._already_on_target = [
            row["member"] for row in status["members"] if row["release"] == version and row["member"] not in incomplete
        ]
        for name in self._already_on_target:
            self._report(f"{name} already runs release {version}")

    def _change_all_members(self, action: str, location: str) -> None:
        """Apply `action` ("upgrade" or "rollback") in turn to each controller that still needs it.

        `location` says where the new release is. Raises RollingUpgradeError, after trying to undo a failed upgrade.
        """
        try:
            while (member := self._next_member()) is not None:
                self._change_release(member, action, location, self._target)
                self._changed.append(member)
                self._await_caught_up(member)
        except MemberError as error:
            raise RollingUpgradeError(self._abort(action, str(error))) from error
        except KeyboardInterrupt:
            rollback_hint = ", or roll back with `flurm upgrade --cluster --rollback`" if action in UNDO_ACTIONS else ""
            self._report(
                "interrupted: the controllers may run different releases now; see `flurm cluster status`. Repeat the "
                f"command{rollback_hint}"
            )
            raise

    def _change_release(self, member: str, action: str, location: str, version: str) -> None:
        """Bring a member to `version`, polling for the result if there is no reply. Raises MemberError."""
        self._unanswered.discard(member)
        try:
            self._report(f"{member}: {self._cluster.run(member, action, location)}")
        except OutcomeUnknownError as error:
            self._report(f"{error}; waiting up to {LATE_RESULT_TIMEOUT_S:g} s for the {action} to finish")
            deadline_s = self._now_s() + LATE_RESULT_TIMEOUT_S
            while self._release_of(member) != version:
                if self._now_s() > deadline_s:
                    self._unanswered.add(member)
                    raise
                self._sleep(POLL_S)
            self._report(f"{member}: release {version} is running")

    def _release_of(self, member: str) -> str:
        """Return the release that a member reports, or "?" if it cannot be reached."""
        with contextlib.suppress(MemberError):
            return str(_member_status(self._cluster.status(), member).get("release", "?"))
        return "?"

    def _next_member(self) -> str | None:
        """Return the next member to change, or None if all are done.

        The leader comes last, after its leadership has been transferred.
        """
        status = self._await_all_members()
        names, leader = _member_names(status), status["leader"]
        finished = self._changed + self._already_on_target
        remaining = [name for name in names if name not in finished]
        _check_all_respond(status)
        self._initial |= {name: _member_status(status, name)["release"] for name in remaining}
        if not remaining:
            return None
        followers = [name for name in remaining if name != leader]
        if followers:
            return followers[0]
        if finished:
            self._report(f"transferring leadership from {leader} to {finished[0]}")
            self._report(self._cluster.transfer(finished[0]))
        return remaining[0]

    def _await_all_members(self) -> dict[str, Any]:
        """Return the cluster's status, after waiting for members that are slow to answer."""
        deadline_s = self._now_s() + CATCH_UP_TIMEOUT_S
        while True:
            status = self._cluster.status()
            if all(row["release"] != "?" for row in status["members"]) or self._now_s() > deadline_s:
                return status
            self._sleep(POLL_S)

    def _await_caught_up(self, member: str) -> None:
        """Wait until there is a leader and `member` reaches the highest log index applied so far."""
        status = self._cluster.status()
        index = max(row.get("applied", 0) for row in status["members"])
        deadline_s = self._now_s() + CATCH_UP_TIMEOUT_S
        while (applied := _member_status(status, member).get("applied", 0)) < index or status["leader"] == "none":
            if self._now_s() > deadline_s:
                raise MemberError(
                    f"{member} did not catch up with the Raft log: it has applied entry {applied} after "
                    f"{CATCH_UP_TIMEOUT_S:g} s, expected {index}"
                )
            self._sleep(POLL_S)
            status = self._cluster.status()
        self._report(f"{member}: has caught up with the Raft log (entry {index})")

    def _await_machine_version(self) -> None:
        """Wait briefly for the newest state machine version that all members support to become active."""
        deadline_s = self._now_s() + VERSION_SWITCH_TIMEOUT_S
        while True:
            status = self._cluster.status()
            supported_version = min(
                int(row["machine"].rpartition("-")[2]) for row in status["members"] if row["machine"] != "?"
            )
            if status["machine_version"] >= supported_version or self._now_s() > deadline_s:
                break
            self._sleep(POLL_S)
        self._report(f"state machine: version {status['machine_version']} is active")
        if status["machine_version"] < supported_version:
            self._report(
                f"all controllers support state machine version {supported_version}; it becomes active once "
                "the leader has heard from all of them that they are healthy"
            )

    def _abort(self, action: str, reason: str) -> str:
        """Undo a failed upgrade and return an error message. A failed rollback is only described."""
        self._report(f"failed: {reason}")
        if action not in UNDO_ACTIONS:
            return (
                f"{reason}; controllers rolled back so far: {', '.join(self._changed) or 'none'}; see `flurm "
                "cluster status`"
            )
        problems = []
        not_confirmed = [name for name in self._initial if name not in self._changed]
        for member in (*not_confirmed, *reversed(self._changed)):
            if member in self._changed or self._release_of(member) == self._target:
                try:
                    self._change_release(member, UNDO_ACTIONS[action], "", self._initial[member])
                except MemberError as error:
                    self._report(str(error))
                    problems.append(f"{member} may still run release {self._target}")
            elif member in self._unanswered:
                problems.append(f"{member} may still switch to release {self._target}")
        if problems:
            return (
                f"{reason}; the rollback is incomplete: {', '.join(problems)}. Check `flurm cluster "
                "status`, then repeat "
                "the upgrade or run `flurm upgrade --cluster --rollback`"
            )
        others = f" except {', '.join(self._already_on_target)}" if self._already_on_target else ""
        return f"{reason}; all reachable controllers{others} run the previous release"


def _rollback_target(current: dict[str, str], previous: dict[str, str]) -> str:
    """Return the release that every controller runs or can roll back to.

    Both arguments map controller names to release versions. Raises RollingUpgradeError if there is no such release.
    """
    blockers = {
        version: [name for name in current if version not in (current[name], previous[name])]
        for version in filter(None, previous.values())
    }
    if not blockers:
        raise RollingUpgradeError(
            "nothing was changed: no controller has a previous release to roll back to (a restart discards it). "
            "Install the release that you want, and restart the controllers one at a time"
        )
    version = min(blockers, key=lambda text: len(blockers[text]))
    if blockers[version]:
        text = ", ".join(f"{name} (runs {current[name]})" for name in blockers[version])
        raise RollingUpgradeError(
            f"nothing was changed: {text} cannot roll back to release {version}, because a restart discards the "
            f"previous release. Install {version} on that controller, restart it, and repeat this command"
        )
    return version


def _check_all_respond(status: dict[str, Any]) -> None:
    """Raise MemberError if the data of `flurm cluster status` shows an unreachable controller."""
    if unreachable := [row["member"] for row in status["members"] if row["release"] == "?"]:
        raise MemberError(f"{', '.join(unreachable)} does not answer")


def _member_names(status: dict[str, Any]) -> list[str]:
    """Return the controller names in the data of `flurm cluster status`."""
    return [row["member"] for row in status["members"]]


def _member_status(status: dict[str, Any], member: str) -> dict[str, Any]:
    """Return one controller's row in the data of `flurm cluster status`, or {} if it has none."""
    return next((row for row in status["members"] if row["member"] == member), {})
