"""The choice between a hot upgrade and a restart in place, and the health check and rollback of both.

    verify the release -> hot upgrade ------------------------------> health check -> embedded node -> done
                              | impossible                            ^        | fails
                              +-> check in a subprocess -> restart ---+        +-> previous release

A change runs on its own thread. A restart in place ends that thread and the client's connection, so the client is told
to ask for the outcome, and the manager of the next release continues with the health check.
"""

import contextlib
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import structlog
from msgspec import structs

from flurm.otp import Crash, RuntimeEvent
from flurm.otp.code import CodeError
from flurm.otp.release import Release
from flurm.otp.runtime.system import SystemCore
from flurm.otp.upgrade import Generation, RestartRequiredError, UpgradeError, Upgrader
from flurm.portable import IS_LINUX
from flurm.upgrade import handover
from flurm.upgrade.catalog import Catalog, running_directory
from flurm.upgrade.handover import CheckResult, Handover, ReleaseLocation
from flurm.upgrade.requests import IN_PROGRESS, NODE_RETRY, TIMEOUT_S
from flurm.upgrade.restart_reasons import find_restart_reasons
from flurm.util import systemd
from flurm.util.threads import background_thread

REPLY_TIMEOUT_S = 35.0
"""A change that takes longer is reported as being in progress, before the client's request times out."""
HEALTH_INTERVAL_S = 0.25
HEALTHY_CHECKS = 8
"""A release is healthy after this many consecutive checks without a problem or a crashed actor."""
HOT_UPGRADE, RESTART = "hot upgrade", "restart in place"
_REQUESTED = "it was requested with --restart"

log = structlog.get_logger(__name__)


class ReleaseManager(ABC):
    """Changes the release of one daemon, one change at a time. Public methods raise UpgradeError."""

    helper_packages: tuple[str, ...] = ()
    """The packages that the daemon's helper processes import, which a hot upgrade does not reach."""

    def __init__(
        self,
        system: SystemCore[Any],
        upgrader: Upgrader,
        data_dir: Path,
        lock_file: Path,
        interrupt: Callable[[], None],
    ) -> None:
        """Manage the daemon that runs `system`, keeps its releases under `data_dir` and holds `lock_file`.

        `interrupt` makes the daemon's main thread call `hand_over`.
        """
        self._interrupt = interrupt
        self.catalog = Catalog(data_dir)
        self._upgrader, self._lock_file, self._base = upgrader, lock_file, running_directory()
        self._busy, self._can_reply = threading.Lock(), threading.Event()
        self._outcome: str | UpgradeError = UpgradeError("the daemon was restarted and runs its installed release")
        self._before_restart: list[Generation] = []
        self._plugin_bases: dict[str, ReleaseLocation] = {}
        """The FLURM release on which each plugin-only release was loaded. A restart can run only the former."""
        self._needs_final_reply = False
        self._restart: handover.Restart | None = None
        self._hot_fallback: Handover | None = None
        """The restart that undoes an unconfirmed hot upgrade if the new code brings down the supervision tree."""
        self._trial_failure = self._last_crash = ""
        self._created_s = time.monotonic()
        self.is_unconfirmed = False
        """Whether the release may still have to be rolled back."""
        if (received := handover.received) is not None:
            upgrader.generations = [Generation(received.release.version, self._base, time.time())]
            if received.previous is not None:
                self._before_restart = [Generation(received.previous.version, Path(received.previous.directory), 0)]
            self._busy.acquire()
            self.is_unconfirmed = True
            self._outcome = f"{IN_PROGRESS}waiting for release {self.version} to become healthy"
        system.observers.append(self._note_crash)

    @abstractmethod
    def _find_problem(self) -> str:
        """Return why the daemon is not healthy, or an empty string."""

    @abstractmethod
    def _check_can_restart(self, result: CheckResult) -> None:
        """Raise UpgradeError if the checked release or the running one could not start now."""

    def _finish_change(self, is_rollback: bool, timeout_s: float) -> str:
        """Do what remains once the release is healthy, and return text to append to the outcome."""
        return ""

    @property
    def version(self) -> str:
        """The version of the running release."""
        return self._upgrader.current.version

    @property
    def previous(self) -> ReleaseLocation | None:
        """The release to which `rollback` returns, if any."""
        for generation in self._generations()[1:]:
            return ReleaseLocation(generation.version, str(generation.directory or self.catalog.installed))
        return None

    @property
    def is_incomplete(self) -> bool:
        """Whether the latest change has ended without its last step, which a repeated upgrade retries."""
        return self.is_unconfirmed and not self._busy.locked()

    def versions(self) -> list[dict[str, str]]:
        """List the running, previous and available releases."""
        return self.catalog.list_releases(self._generations())

    def dry_run(self, location: str, restart: bool = False) -> dict[str, Any]:
        """Check an upgrade without changing anything. Return the `method` with its reason, and the `steps`."""
        with translate_errors():
            release = self._find_new(location)
            if release.version == self.version:
                return {"method": NODE_RETRY, "steps": []}
            try:
                steps = self._upgrader.dry_run(self._prepare_hot_upgrade(release, restart))
            except RestartRequiredError as error:
                target = self._build_handover(_locate(release), self._running(), TIMEOUT_S)
                return {"method": self._check_restart(target, error.reason), "steps": []}
        rows = [{"do": step.do, "module": step.module, "extra": step.extra} for step in steps]
        return {"method": f"{HOT_UPGRADE}, because all changes can be loaded into the running process", "steps": rows}

    def upgrade(self, location: str, restart: bool = False, timeout_s: float = TIMEOUT_S, wait: bool = False) -> str:
        """Switch to the release with a given version or path, and return the `outcome` so far.

        With `wait`, return the final outcome, and refuse a restart in place because it would end the call.
        """
        return self._start_change(lambda: self._upgrade(location, restart, timeout_s), wait)

    def rollback(self, restart: bool = False, timeout_s: float = TIMEOUT_S, wait: bool = False) -> str:
        """Switch to the previous release. The options and the result are those of `upgrade`."""
        return self._start_change(lambda: self._rollback(restart, timeout_s), wait)

    def outcome(self) -> str:
        """Return the result of the latest change, or a message that starts with `IN_PROGRESS`."""
        if isinstance(outcome := self._outcome, UpgradeError):
            raise UpgradeError(str(outcome))
        return outcome

    def resume(self) -> None:
        """Continue the change that restarted this daemon in place, if any. Call this once the daemon has started."""
        if (received := handover.received) is not None:
            background_thread("changes the release", lambda: self._run_change(lambda: self._confirm(received))).start()

    def hand_over(self, drain: Callable[[], int], is_stop_requested: Callable[[], bool]) -> None:
        """Replace this process if a restart in place or its rollback is due. Return if the daemon should stop.

        `drain` ends the service and returns the PID of the embedded node daemon, or 0.
        """
        if (fallback := self._hot_fallback) and fallback.command and IS_LINUX and not is_stop_requested():
            self._restart = handover.Restart(fallback, fallback, [self._lock_file])
        if (self._restart or self._trial_failure) and not is_stop_requested():
            self._can_reply.set()
            systemd.relax_watchdog()
            node_pid = 0
            try:
                node_pid = drain()
            except Exception:
                log.exception("the daemon did not stop cleanly; restarting it in place anyway")
            if not is_stop_requested():
                if self._restart is not None:
                    self._restart.execute(node_pid)
                handover.report(self._trial_failure)
        if is_stop_requested():
            handover.report()  # Otherwise the launcher would treat the exit as a failure of this release.
            if self._restart is not None:
                self._restart.cancel()

    def _generations(self) -> list[Generation]:
        return [*self._upgrader.generations, *self._before_restart][:2]

    def _running(self) -> ReleaseLocation:
        return self._plugin_bases.get(self.version) or ReleaseLocation(self.version, str(running_directory()))

    def _start_change(self, change: Callable[[], str], wait: bool) -> str:
        """Run `change` on its own thread, and wait until it has ended or is about to restart the daemon."""
        if not self._busy.acquire(blocking=False):
            raise UpgradeError("another upgrade is in progress; try again when it is done")
        self._outcome, self._can_reply = f"{IN_PROGRESS}changing the release", threading.Event()
        can_reply, self._needs_final_reply = self._can_reply, wait
        try:
            background_thread("changes the release", lambda: self._run_change(change)).start()
        except RuntimeError:
            self._busy.release()
            raise
        can_reply.wait(None if wait else REPLY_TIMEOUT_S)
        if (outcome := self.outcome()).startswith(IN_PROGRESS) and wait:
            raise UpgradeError(f"the change did not complete ({outcome}); check `flurm versions`")
        return outcome

    def _run_change(self, change: Callable[[], str]) -> None:
        """Record the outcome of `change`, and then either restart the daemon or allow the next change."""
        can_reply = self._can_reply
        try:
            with translate_errors():
                self._outcome = change()
            log.info("release change", outcome=self._outcome)
        except Exception as error:
            log.error("release change failed", reason=str(error), exc_info=not isinstance(error, UpgradeError))
            self._outcome = UpgradeError(str(error))
        if self._restart or self._trial_failure or self._hot_fallback:
            self._interrupt()
        else:
            self._busy.release()
        can_reply.set()

    def _find_new(self, location: str) -> Release:
        release = self.catalog.find(location)
        if release.version == self.version and not self.is_unconfirmed:
            raise UpgradeError(f"release {release.version} is already running")
        return release

    def _prepare_hot_upgrade(self, release: Release, restart: bool) -> Path:
        """Return the directory from which to load a release. Raises RestartRequiredError."""
        if restart:
            raise RestartRequiredError(_REQUESTED)
        release = self.catalog.in_running_layout(release)
        for reason in find_restart_reasons(release, self._upgrader.loader, self.helper_packages, self._base):
            raise RestartRequiredError(reason)
        return release.directory

    def _upgrade(self, location: str, restart: bool, timeout_s: float) -> str:
        """Load a release and check the daemon's health, or prepare a restart in place."""
        release, was_healthy = self._find_new(location), not self._find_problem()
        if release.version == self.version:
            return self._complete(NODE_RETRY, False, timeout_s)
        fallback = self._build_handover(self._running(), self.previous, TIMEOUT_S)
        started_s, was_unconfirmed, self.is_unconfirmed = time.monotonic(), self.is_unconfirmed, True
        try:
            self._upgrader.upgrade(self._prepare_hot_upgrade(release, restart))
        except Exception as error:
            self.is_unconfirmed = was_unconfirmed
            if not isinstance(error, RestartRequiredError):
                raise
            return self._begin_restart(self._build_handover(_locate(release), self._running(), timeout_s), error.reason)
        self._plugin_bases.pop(release.version, None)
        if self._upgrader.current.directory != running_directory():
            self._plugin_bases[release.version] = fallback.release
        method = f"{HOT_UPGRADE}, {(time.monotonic() - started_s) * 1000:.0f} ms"
        failure = f"release {release.version} did not come up"
        self._hot_fallback = structs.replace(fallback, failure=f"{failure}: its actors failed; see the daemon's log")
        # A problem that the daemon already had, such as a missing quorum, says nothing about the release.
        if was_healthy and (problem := self._await_health(timeout_s)):
            try:
                self._upgrader.rollback()
            except UpgradeError as error:
                return f"{IN_PROGRESS}{failure}: {problem}; rolling back by a {RESTART}, because {error}"
            self.is_unconfirmed, self._hot_fallback = was_unconfirmed, None
            raise UpgradeError(f"{failure}: {problem}; rolled back to {self.version}")
        self._hot_fallback = None
        self._before_restart = []
        self.catalog.remove_unused_copies()
        return self._complete(method, False, timeout_s)

    def _rollback(self, restart: bool, timeout_s: float) -> str:
        """Load the previous release if this process has run it, or else prepare a restart in place."""
        reason = _REQUESTED if restart else "the previous release is not loaded in this process"
        previous, started_s = self.previous, time.monotonic()
        if previous is None or (len(self._upgrader.generations) > 1 and not restart):
            try:
                self._upgrader.rollback()
            except RestartRequiredError as error:
                reason = error.reason
            else:
                return self._complete(f"{HOT_UPGRADE}, {(time.monotonic() - started_s) * 1000:.0f} ms", True, timeout_s)
        assert previous is not None
        previous = self._plugin_bases.get(previous.version, previous)
        self.catalog.check_intact(previous)
        target = structs.replace(self._build_handover(previous, None, timeout_s), is_rollback=True)
        return self._begin_restart(target, reason)

    def _build_handover(self, release: ReleaseLocation, previous: ReleaseLocation | None, timeout_s: float) -> Handover:
        return Handover(
            format=handover.FORMAT,
            command=handover.invocation.command if handover.invocation else (),
            release=release,
            previous=self._plugin_bases.get(previous.version, previous) if previous else None,
            installed=str(self.catalog.installed),
            timeout_s=timeout_s,
        )

    def _check_restart(self, target: Handover, reason: str) -> str:
        """Check that a restart in place and its rollback can work, and return a description of the method."""
        if not (IS_LINUX and target.command):
            raise UpgradeError(
                f"{reason}, and a {RESTART} needs a daemon process on Linux; install the release and restart the daemon"
            )
        if not target.is_rollback:  # Damaged files must not prevent a rollback away from them.
            self.catalog.check_intact(self._running())
        self._check_can_restart(result := handover.check(target))
        return "; warning: ".join((f"{RESTART}, because {reason}", *result.warnings))

    def _begin_restart(self, target: Handover, reason: str) -> str:
        if self._needs_final_reply:
            raise UpgradeError(
                f"{reason}: this change needs a {RESTART}; use the `flurm upgrade` command of the running release"
            )
        method = self._check_restart(target, reason)
        fallback = self._build_handover(self._running(), self.previous, max(target.timeout_s, TIMEOUT_S))
        self._restart = handover.Restart(target, fallback, [self._lock_file])
        return f"{IN_PROGRESS}switching to release {target.release.version} by a {method}"

    def _confirm(self, received: Handover) -> str:
        """Decide after a restart in place whether this release stays."""
        problem = self._await_health(received.timeout_s - (time.monotonic() - self._created_s))
        if problem and not received.failure:
            self._trial_failure = problem
            return f"{IN_PROGRESS}rolling back, because {problem}"
        handover.report()
        if received.failure:
            self.is_unconfirmed = False
            raise UpgradeError(f"{received.failure}; rolled back to {self.version}")
        return self._complete(RESTART, received.is_rollback, received.timeout_s)

    def _complete(self, method: str, is_rollback: bool, timeout_s: float) -> str:
        details = self._finish_change(is_rollback, timeout_s)
        self.is_unconfirmed = False
        again = " again" if is_rollback else ""
        return f"release {self.version} is running{again} ({method}){details}"

    def _await_health(self, timeout_s: float) -> str:
        """Return "" once the daemon has stayed healthy, or the first problem that it has after `timeout_s`."""
        deadline_s, healthy_checks = time.monotonic() + timeout_s, 0
        while healthy_checks < HEALTHY_CHECKS:
            self._last_crash = ""
            time.sleep(HEALTH_INTERVAL_S)
            try:
                problem = self._find_problem() or self._last_crash
            except Exception as error:  # The check itself runs the new code.
                problem = f"the health check failed with {error!r}"
            if problem and time.monotonic() > deadline_s:
                return problem
            healthy_checks = 0 if problem else healthy_checks + 1
        return ""

    def _note_crash(self, event: RuntimeEvent) -> None:
        if isinstance(event.reason, Crash):
            self._last_crash = f"{event.name or 'an actor'} crashed with {event.reason.exception!r}"


@contextlib.contextmanager
def translate_errors() -> Iterator[None]:
    """Raise UpgradeError for a release that is invalid or cannot be read."""
    try:
        yield
    except (CodeError, OSError, UnicodeDecodeError, SyntaxError) as error:
        raise UpgradeError(str(error)) from error


def _locate(release: Release) -> ReleaseLocation:
    return ReleaseLocation(release.version, str(release.directory))
