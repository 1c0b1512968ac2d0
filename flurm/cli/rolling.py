"""A release that goes through all controllers of a running cluster, one after the other, or not at all.

    1. every member must answer and lead to the same release; else nothing is begun
    2. the members that do not lead change over, one by one, each waited for until it has caught up with the others
    3. leadership goes to one of them, and the one that led changes over last
    4. what the release's state machine can do comes into force when the last member can do it, never before

A member that was restarted runs what is installed there, and knows of no release before: so members may differ, and one
that is where all are to go is left as it is. Where a member fails, those that changed over go back to the release
before, the last one first. What is done is said at each step. What the cluster is, is behind `Cluster`: this only
decides what comes next.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from typing import Any, Protocol

CATCH_UP_S = 30.0
SWITCH_S = 10.0
LATE_RESULT_S = 60.0
"""How long to poll a member's release after a request to change it got no reply."""
POLL_S = 0.1
BACK = {"upgrade": "rollback"}


class MemberFailed(Exception):
    """A controller does not do what it is asked, or does not answer; the text says which and why."""


class OutcomeUnknown(MemberFailed):
    """A request got no reply. The controller may have executed it, or may still do so."""


class RollingFailed(Exception):
    """Not all controllers changed over; the text says why and what runs now."""


class Cluster(Protocol):
    """The running cluster, by way of one of its controllers."""

    def status(self) -> dict[str, Any]:
        """What `flurm cluster status --json` shows. Raises MemberFailed."""

    def run(self, member: str, what: str, where: str = "") -> str:
        """Have a member `check` a release, `upgrade` to it, name that `before`, `rollback`. Raises MemberFailed."""

    def transfer(self, to: str) -> str:
        """Have a member lead. Raises MemberFailed."""


class Rolling:
    """One way through the cluster. `say` gets a line for each step."""

    def __init__(
        self,
        cluster: Cluster,
        say: Callable[[str], None],
        sleep: Callable[[float], None] = time.sleep,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._cluster, self._say, self._sleep, self._now_s = cluster, say, sleep, now_s
        self._done: list[str] = []
        self._there: list[str] = []
        """Those that need not change over."""
        self._target = ""
        self._initial: dict[str, str] = {}
        """The release that each member ran before it was asked to change."""
        self._unanswered: set[str] = set()
        """Members whose last request has an unknown outcome."""

    def check(self, where: str) -> None:
        """Whether every member could go to the release. Raises RollingFailed."""
        try:
            found = {name: self._cluster.run(name, "check", where) for name in _names(self._cluster.status())}
            status = self._cluster.status()  # checks take seconds, in which an interrupted upgrade may end its step
        except MemberFailed as error:
            raise RollingFailed(f"nothing was changed: {error}") from error
        if len(set(found.values())) > 1:
            each = "; ".join(f"{name}: {said}" for name, said in found.items())
            raise RollingFailed(f"nothing was changed: the release files differ between controllers: {each}")
        version = next(iter(found.values())).rpartition(" (")[0]
        self._leave_alone(status, version)
        if len(self._there) == len(found):
            raise RollingFailed(f"nothing was changed: release {version} is already running")
        for name, said in found.items():
            if name not in self._there:
                self._say(f"{name} can be upgraded to release {said}")

    def upgrade(self, where: str) -> None:
        """Go to a release on every member. Raises RollingFailed; then those that had changed over are back."""
        self.check(where)
        self._through("upgrade", where)
        self._await_switch()

    def rollback(self) -> None:
        """Go back to the release before on every member. Raises RollingFailed; then it stopped where it failed."""
        try:
            status = self._cluster.status()
            _check_all_answer(status)
            before = {name: self._cluster.run(name, "before") for name in _names(status)}
        except MemberFailed as error:
            raise RollingFailed(f"nothing was changed: {error}") from error
        self._leave_alone(status, _way_back({row["member"]: row["release"] for row in status["members"]}, before))
        self._through("rollback", "")

    def _leave_alone(self, status: dict[str, Any], version: str) -> None:
        self._target = version
        self._there = [row["member"] for row in status["members"] if row["release"] == version]
        for name in self._there:
            self._say(f"{name} already runs release {version}")

    def _through(self, what: str, where: str) -> None:
        try:
            while (member := self._next()) is not None:
                self._change_release(member, what, where, self._target)
                self._done.append(member)
                self._await_caught_up(member)
        except MemberFailed as error:
            raise RollingFailed(self._give_up(what, str(error))) from error
        except KeyboardInterrupt:
            back = ", or roll back with `flurm upgrade --cluster --rollback`" * (what in BACK)
            self._say(
                "interrupted: the controllers may run different releases now; see `flurm cluster status`. Repeat the "
                f"command{back}"
            )
            raise

    def _change_release(self, member: str, what: str, where: str, version: str) -> None:
        """Bring a member to `version`. If the request gets no reply, poll for its result. Raises MemberFailed."""
        self._unanswered.discard(member)
        try:
            self._say(f"{member}: {self._cluster.run(member, what, where)}")
        except OutcomeUnknown as error:
            self._say(f"{error}; waiting up to {LATE_RESULT_S:g} s for the {what} to finish")
            deadline_s = self._now_s() + LATE_RESULT_S
            while self._release_of(member) != version:
                if self._now_s() > deadline_s:
                    self._unanswered.add(member)
                    raise
                self._sleep(POLL_S)
            self._say(f"{member}: release {version} is running")

    def _release_of(self, member: str) -> str:
        """Return the release that a member reports, or "?" if it cannot be reached."""
        with contextlib.suppress(MemberFailed):
            return str(_row(self._cluster.status(), member).get("release", "?"))
        return "?"

    def _next(self) -> str | None:
        """The member whose turn it is; leadership is moved away from it where it leads. None: all are done."""
        status = self._cluster.status()
        names, leader = _names(status), status["leader"]
        over = self._done + self._there
        left = [name for name in names if name not in over]
        _check_all_answer(status)
        self._initial |= {name: _row(status, name)["release"] for name in left}
        if not left:
            return None
        followers = [name for name in left if name != leader]
        if followers:
            return followers[0]
        if over:
            self._say(f"transferring leadership from {leader} to {over[0]}")
            self._say(self._cluster.transfer(over[0]))
        return left[0]

    def _await_caught_up(self, member: str) -> None:
        """Nobody else changes over before this one has applied what all had applied when it was done."""
        status = self._cluster.status()
        index = max(row.get("applied", 0) for row in status["members"])
        deadline_s = self._now_s() + CATCH_UP_S
        while (applied := _row(status, member).get("applied", 0)) < index or status["leader"] == "none":
            if self._now_s() > deadline_s:
                raise MemberFailed(
                    f"{member} did not catch up with the Raft log: it has applied entry {applied} after "
                    f"{CATCH_UP_S:g} s, expected {index}"
                )
            self._sleep(POLL_S)
            status = self._cluster.status()
        self._say(f"{member}: has caught up with the Raft log (entry {index})")

    def _await_switch(self) -> None:
        deadline_s = self._now_s() + SWITCH_S
        while True:
            status = self._cluster.status()
            able = min(int(row["machine"].rpartition("-")[2]) for row in status["members"] if row["machine"] != "?")
            if status["machine_version"] >= able or self._now_s() > deadline_s:
                break
            self._sleep(POLL_S)
        self._say(f"state machine: version {status['machine_version']} is active")
        if status["machine_version"] < able:
            self._say(
                f"all controllers support state machine version {able}; it becomes active once the leader has heard "
                "from all of them"
            )

    def _give_up(self, what: str, why: str) -> str:
        self._say(f"failed: {why}")
        if what not in BACK:
            return (
                f"{why}; controllers rolled back so far: {', '.join(self._done) or 'none'}; see `flurm cluster status`"
            )
        problems = []
        not_confirmed = [name for name in self._initial if name not in self._done]
        for member in (*not_confirmed, *reversed(self._done)):
            if member in self._done or self._release_of(member) == self._target:
                try:
                    self._change_release(member, BACK[what], "", self._initial[member])
                except MemberFailed as error:
                    self._say(str(error))
                    problems.append(f"{member} may still run release {self._target}")
            elif member in self._unanswered:
                problems.append(f"{member} may still switch to release {self._target}")
        if problems:
            return (
                f"{why}; the rollback is incomplete: {', '.join(problems)}. Check `flurm cluster status`, then repeat "
                "the upgrade or run `flurm upgrade --cluster --rollback`"
            )
        others = f" except {', '.join(self._there)}" if self._there else ""
        return f"{why}; all reachable controllers{others} run the previous release"


def _way_back(runs: dict[str, str], before: dict[str, str]) -> str:
    """The release that each member runs or can go back to. Raises RollingFailed."""
    lacking = {
        version: [name for name in runs if version not in (runs[name], before[name])]
        for version in filter(None, before.values())
    }
    if not lacking:
        raise RollingFailed(
            "nothing was changed: no controller has a previous release to roll back to (a restart discards it). "
            "Install the release that you want, and restart the controllers one at a time"
        )
    version = min(lacking, key=lambda each: len(lacking[each]))
    if lacking[version]:
        each = ", ".join(f"{name} (runs {runs[name]})" for name in lacking[version])
        raise RollingFailed(
            f"nothing was changed: {each} cannot roll back to release {version}, because a restart discards the "
            f"previous release. Install {version} on that controller, restart it, and repeat this command"
        )
    return version


def _check_all_answer(status: dict[str, Any]) -> None:
    if silent := [row["member"] for row in status["members"] if row["release"] == "?"]:
        raise MemberFailed(f"{', '.join(silent)} does not answer")


def _names(status: dict[str, Any]) -> list[str]:
    return [row["member"] for row in status["members"]]


def _row(status: dict[str, Any], member: str) -> dict[str, Any]:
    return next((row for row in status["members"] if row["member"] == member), {})
