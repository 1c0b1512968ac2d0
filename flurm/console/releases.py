"""Console calls that list, upgrade and roll back releases (`flurm upgrade`, `reload`, `versions`)."""

from __future__ import annotations

import hashlib
import re
import shutil
import time
from pathlib import Path
from typing import Any

import structlog

import flurm
from flurm import nesting
from flurm.aliases.importer import current_module_name
from flurm.controller import messages as m
from flurm.controller.environment import ControllerSystem
from flurm.controller.names import SCHEDULER
from flurm.controller.snapshots import snapshot_now
from flurm.otp import OtpError
from flurm.otp.code import CodeError
from flurm.otp.release import MANIFEST, read_release
from flurm.otp.release_layout import convert_layout
from flurm.otp.upgrade import UpgradeError

__all__ = ["Releases"]

DIRECTORY = "releases"
RESHAPED = ".reshaped"
"""The subdirectory for copies of releases converted between the checkout and wheel layouts."""
CYCLE_TIMEOUT_S = 35.0
_INSTALLED = Path(flurm.__spec__.origin or "")
"""Unlike `__file__`, this path does not change during an upgrade."""
_VERSION = re.compile(r'^__version__ = "(.+)"$', re.M)

log = structlog.get_logger(__name__)


class Releases:
    """The console's `releases` object, which manages the code that this controller runs."""

    def __init__(self, system: ControllerSystem) -> None:
        """Bind the admin console's `releases` calls to the controller's code upgrader, which must exist."""
        self._system = system
        assert system.env.upgrader is not None
        self._upgrader = system.env.upgrader
        self._releases_dir = Path(system.env.config.state_dir) / DIRECTORY

    def versions(self) -> list[dict[str, Any]]:
        """List the running, previous and available releases."""
        installed = _installed_version()
        installed_label = "installed package (used after a restart)"
        rows = [
            {
                "version": generation.version,
                "state": "runs" if number == 0 else "before",
                "since": time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(generation.since_s)),
                "zone": time.strftime("%z", time.localtime(generation.since_s)),
                "from": str(
                    generation.directory
                    or (
                        installed_label
                        if generation.version == installed
                        else "package that was installed when the controller started"
                    )
                ),
            }
            for number, generation in enumerate(self._upgrader.generations)
        ]
        known = {row["version"] for row in rows}
        if installed is not None and installed not in known:
            rows.append(
                {
                    "version": installed,
                    "state": "installed",
                    "since": "",
                    "zone": "",
                    "from": "installed package (used after a restart)",
                }
            )
        for path in sorted(self._releases_dir.glob("*/release.toml")):
            try:
                version = read_release(path.parent).version
            except CodeError:
                version = path.parent.name + " (incomplete)"
            if version not in known:
                rows.append({"version": version, "state": "ready", "since": "", "zone": "", "from": str(path.parent)})
        return rows

    def plan(self, where: str) -> list[dict[str, Any]]:
        """Check an upgrade and return its steps without changing anything."""
        steps = self._upgrader.dry_run(self._prepare_layout(where))
        return [{"do": step.do, "module": step.module, "extra": step.extra} for step in steps]

    def upgrade(self, where: str) -> str:
        """Upgrade to a release, given as a directory or as a version in STATE_DIR/releases."""
        started_s = time.monotonic()
        snapshot_now(self._system.env)
        generation = self._upgrader.upgrade(self._prepare_layout(where))
        self._remove_unused_copies()
        self._run_scheduler_cycle()
        return f"release {generation.version} is running ({(time.monotonic() - started_s) * 1000:.0f} ms)"

    def rollback(self) -> str:
        """Roll back to the previous release."""
        started_s = time.monotonic()
        snapshot_now(self._system.env)
        generation = self._upgrader.rollback()
        self._run_scheduler_cycle()
        return f"release {generation.version} is running again ({(time.monotonic() - started_s) * 1000:.0f} ms)"

    def reload(self, module: str) -> str:
        """Reload one Python module from its source file."""
        name = nesting.resolve_module_name(module)
        message = self._upgrader.reload(current_module_name(name) or name)
        self._run_scheduler_cycle()
        return message

    def check(self, where: str) -> str:
        """Check that this controller can run a release, and return its version and manifest digest."""
        directory = self._find_directory(where)
        try:
            version = read_release(directory).version
        except CodeError as error:
            raise UpgradeError(str(error)) from error
        if version != self.version:
            self.plan(where)
        digest = hashlib.sha256((directory / MANIFEST).read_bytes()).hexdigest()[:12]
        return f"{version} ({digest})"

    @property
    def version(self) -> str:
        """The version of the running release."""
        return self._upgrader.current.version

    @property
    def before(self) -> str:
        """The version that `rollback` returns to, or "" if there is none."""
        return next((generation.version for generation in self._upgrader.generations[1:]), "")

    def _run_scheduler_cycle(self) -> None:
        """Run a scheduling cycle, because new code may decide differently for the same state."""
        try:
            self._system.call(SCHEDULER, m.RunCycle(), CYCLE_TIMEOUT_S)
        except OtpError as error:
            log.warning("could not run a scheduling cycle after the code upgrade", reason=str(error))

    def _prepare_layout(self, location: str) -> Path:
        """Return the directory from which to load the release at `location`, a version or path.

        If it has a checkout's package layout and the running code has a wheel's, or the reverse, make a converted copy
        and return that. Raises UpgradeError.
        """
        directory = self._find_directory(location)
        if nesting.is_nested(directory) == nesting.IS_NESTED:
            return directory
        try:
            return convert_layout(read_release(directory), nesting.IS_NESTED, self._releases_dir / RESHAPED).directory
        except CodeError as error:
            raise UpgradeError(str(error)) from error

    def _remove_unused_copies(self) -> None:
        """Delete release copies made to convert the package layout, once they are off the import path."""
        used = {Path(path).parent for path in flurm.__path__}
        for path in set((self._releases_dir / RESHAPED).glob("*")) - used:
            shutil.rmtree(path, ignore_errors=True)

    def _find_directory(self, location: str) -> Path:
        """Return the directory of a release given as a version or path. Raises `UpgradeError`."""
        candidates = dict.fromkeys((self._releases_dir / location, Path(location)))
        for path in candidates:
            if (path / "release.toml").exists():
                return path.absolute()
        searched = ", nor in ".join(map(str, reversed(candidates)))
        raise UpgradeError(f"there is no release in {searched}; create one with `flurm release make`")


def _installed_version() -> str | None:
    """Return the version now installed at the path from which this process started, or None."""
    try:
        match = _VERSION.search(_INSTALLED.read_text(encoding="utf-8"))
    except OSError:
        return None
    return match[1] if match else None
