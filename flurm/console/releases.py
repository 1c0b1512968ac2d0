"""Releases on the console: which run, and how to go to another and back (`flurm upgrade`, `reload`, `versions`)."""

from __future__ import annotations

import hashlib
import re
import shutil
import time
from pathlib import Path
from typing import Any

import structlog

import flurm
from actors import messages as m
from actors.environment import ControllerSystem
from actors.names import SCHEDULER
from actors.snapshots import snapshot_now
from flurm import nesting
from flurm.otp import OtpError
from flurm.otp.code import CodeError
from flurm.otp.release import MANIFEST, read
from flurm.otp.reshaping import reshaped
from flurm.otp.upgrade import UpgradeFailed

__all__ = ["Releases"]

DIRECTORY = "releases"
RESHAPED = ".reshaped"
"""In that directory: copies of releases that came in the other shape."""
PLAN_S = 35.0
_INSTALLED = Path(flurm.__spec__.origin or "")
"""Unlike `__file__` it stays through upgrades."""
_VERSION = re.compile(r'^__version__ = "(.+)"$', re.M)

log = structlog.get_logger(__name__)


class Releases:
    """The code that runs."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system
        assert system.env.upgrader is not None
        self._upgrader = system.env.upgrader
        self._home = Path(system.env.config.state_dir) / DIRECTORY

    def versions(self) -> list[dict[str, Any]]:
        """List the running, previous and available releases."""
        installed = _installed()
        at_the_start = "installed package (used after a restart)"
        rows = [
            {
                "version": each.version,
                "state": "runs" if number == 0 else "before",
                "since": time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(each.since_s)),
                "zone": time.strftime("%z", time.localtime(each.since_s)),
                "from": str(
                    each.directory
                    or (
                        at_the_start
                        if each.version == installed
                        else "package that was installed when the controller started"
                    )
                ),
            }
            for number, each in enumerate(self._upgrader.generations)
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
        for path in sorted(self._home.glob("*/release.toml")):
            try:
                version = read(path.parent).version
            except CodeError:
                version = path.parent.name + " (incomplete)"
            if version not in known:
                rows.append({"version": version, "state": "ready", "since": "", "zone": "", "from": str(path.parent)})
        return rows

    def plan(self, where: str) -> list[dict[str, Any]]:
        """Check an upgrade and return its steps without changing anything."""
        steps = self._upgrader.rehearse(self._in_own_shape(where))
        return [{"do": step.do, "module": step.module, "extra": step.extra} for step in steps]

    def upgrade(self, where: str) -> str:
        """Upgrade to a release, given as a directory or as a version in STATE_DIR/releases."""
        began_s = time.monotonic()
        snapshot_now(self._system.env)
        generation = self._upgrader.upgrade(self._in_own_shape(where))
        self._clear_copies()
        self._plan_anew()
        return f"release {generation.version} is running ({(time.monotonic() - began_s) * 1000:.0f} ms)"

    def rollback(self) -> str:
        """Roll back to the previous release."""
        began_s = time.monotonic()
        snapshot_now(self._system.env)
        generation = self._upgrader.rollback()
        self._plan_anew()
        return f"release {generation.version} is running again ({(time.monotonic() - began_s) * 1000:.0f} ms)"

    def reload(self, module: str) -> str:
        """Reload one Python module from its source file."""
        said = self._upgrader.reload(nesting.meant(module))
        self._plan_anew()
        return said

    def check(self, where: str) -> str:
        """Check that this controller can run a release, and return its version and manifest digest."""
        directory = self._directory(where)
        try:
            version = read(directory).version
        except CodeError as error:
            raise UpgradeFailed(str(error)) from error
        if version != self.version:
            self.plan(where)
        digest = hashlib.sha256((directory / MANIFEST).read_bytes()).hexdigest()[:12]
        return f"{version} ({digest})"

    @property
    def version(self) -> str:
        """The release that runs."""
        return self._upgrader.current.version

    @property
    def before(self) -> str:
        """The release that `rollback` leads to; empty where there is none."""
        return next((each.version for each in self._upgrader.generations[1:]), "")

    def _plan_anew(self) -> None:
        """What was decided by other code may be decided otherwise now, though nothing in the cluster has changed."""
        try:
            self._system.call(SCHEDULER, m.RunCycle(), PLAN_S)
        except OtpError as error:
            log.warning("could not run a scheduling cycle after the code upgrade", reason=str(error))

    def _in_own_shape(self, where: str) -> Path:
        """The release's directory, or that of a copy."""
        directory = self._directory(where)
        if nesting.is_nested(directory) == nesting.IS_NESTED:
            return directory
        try:
            return reshaped(read(directory), nesting.IS_NESTED, self._home / RESHAPED).directory
        except CodeError as error:
            raise UpgradeFailed(str(error)) from error

    def _clear_copies(self) -> None:
        """Those stay in which imports still look."""
        used = {Path(each).parent for each in flurm.__path__}
        for each in set((self._home / RESHAPED).glob("*")) - used:
            shutil.rmtree(each, ignore_errors=True)

    def _directory(self, where: str) -> Path:
        places = dict.fromkeys((self._home / where, Path(where)))
        for path in places:
            if (path / "release.toml").exists():
                return path.absolute()
        looked_in = ", nor in ".join(map(str, reversed(places)))
        raise UpgradeFailed(f"there is no release in {looked_in}; create one with `flurm release make`")


def _installed() -> str | None:
    """The version that lies now where this process has started from; None where none does."""
    try:
        found = _VERSION.search(_INSTALLED.read_text(encoding="utf-8"))
    except OSError:
        return None
    return found[1] if found else None
