"""The releases on a daemon's disk: the installed package, and those in its `releases` directory."""

import contextlib
import re
import shutil
import time
from collections.abc import Sequence
from pathlib import Path

import flurm
from flurm import nesting
from flurm.otp.code import CodeError
from flurm.otp.release import MANIFEST, Release, read_release
from flurm.otp.release_layout import convert_layout
from flurm.otp.upgrade import Generation, UpgradeError
from flurm.upgrade import handover
from flurm.upgrade.installation import selected_release
from flurm.upgrade.trust import resolve_trusted

DIRECTORY = "releases"
RESHAPED = ".reshaped"
"""The subdirectory for copies of releases converted between the checkout and wheel layouts."""
_INSTALLED_LABEL = "installed package (used after a restart)"
_VERSION = re.compile(r'^__version__ = "(.+)"$', re.M)


def running_directory() -> Path:
    """Return the directory from which this process currently imports the `flurm` package."""
    return Path(flurm.__path__[0]).parent


def running_version() -> str:
    """Return the version of the running code, which in a release's directory is that of its manifest."""
    if handover.received is not None:
        return handover.received.release.version
    with contextlib.suppress(CodeError):
        return read_release(running_directory()).version
    return flurm.__version__


class Catalog:
    """Finds, verifies and lists releases. `data_dir` is the daemon's state or spool directory."""

    def __init__(self, data_dir: Path) -> None:
        self._releases_dir = data_dir / DIRECTORY
        self.installed = Path(handover.received.installed) if handover.received else running_directory()
        """The directory of the code that an ordinary start runs."""

    def find(self, location: str) -> Release:
        """Return the verified release with a given version or path. Raises UpgradeError, CodeError or OSError."""
        candidates = dict.fromkeys((self._releases_dir / location, Path(location)))
        for path in candidates:
            if (path / MANIFEST).exists():
                return read_release(resolve_trusted(path, self.installed))
        searched = ", nor in ".join(map(str, reversed(candidates)))
        raise UpgradeError(f"there is no release in {searched}; create one with `flurm release make`")

    def check_intact(self, release: handover.ReleaseLocation) -> None:
        """Raise UpgradeError unless the files of a release that this daemon has run can be started again."""
        directory = Path(release.directory)
        try:
            if directory == self.installed and self.installed_version() == release.version:
                return
            if (directory / MANIFEST).exists() and self.find(release.directory).version == release.version:
                return
            reason = "they were replaced or removed"
        except CodeError as error:
            reason = str(error)
        raise UpgradeError(
            f"a rollback needs the files of release {release.version} in {directory}, but {reason}. Restore them, "
            "or install the release that you want and restart the daemon"
        )

    def in_running_layout(self, release: Release) -> Release:
        """Return the release, or a copy of it with the package layout of the running code. Raises CodeError."""
        return convert_layout(release, nesting.IS_NESTED, self._releases_dir / RESHAPED)

    def remove_unused_copies(self) -> None:
        """Delete release copies made to convert the package layout, once they are off the import path."""
        used = {Path(path).parent for path in flurm.__path__}
        for path in set((self._releases_dir / RESHAPED).glob("*")) - used:
            shutil.rmtree(path, ignore_errors=True)

    def installed_version(self) -> str | None:
        """Return the version that an ordinary start would run now, or None if it is unknown."""
        try:
            match = _VERSION.search((self.installed / "flurm" / "__init__.py").read_text(encoding="utf-8"))
        except OSError:
            return None
        return match[1] if match else None

    def list_releases(self, generations: Sequence[Generation]) -> list[dict[str, str]]:
        """Return the rows of `flurm versions`, starting with the running and the previous release."""
        selected, rows = selected_release(), []
        installed = selected or self.installed_version()
        for number, generation in enumerate(generations):
            origin = str(generation.directory)
            if generation.directory in (None, self.installed) or generation.version == selected:
                is_current = generation.version == installed
                origin = _INSTALLED_LABEL if is_current else "package that was installed when the daemon started"
            rows.append(_make_row(generation.version, "before" if number else "runs", origin, generation.since_s))
        known = {row["version"] for row in rows}
        if installed is not None and installed not in known:
            rows.append(_make_row(installed, "installed", _INSTALLED_LABEL))
        for path in sorted(self._releases_dir.glob(f"*/{MANIFEST}")):
            try:
                version = read_release(path.parent).version
            except CodeError:
                version = path.parent.name + " (incomplete)"
            if version not in known:
                rows.append(_make_row(version, "ready", str(path.parent)))
        return rows


def _make_row(version: str, state: str, origin: str, since_s: float = 0.0) -> dict[str, str]:
    since, zone = (
        time.strftime(form, time.localtime(since_s)) if since_s else "" for form in ("%Y-%m-%dT%H:%M:%S", "%z")
    )
    return {"version": version, "state": state, "since": since, "zone": zone, "from": origin}
