"""The releases that `flurm upgrade --cluster PACKAGE` adds to this host's installation of FLURM.

    site-packages/flurm/                     the package that pip installed, which is never changed
    site-packages/flurm-releases/RELEASE/    a release, with those of its dependencies that the installation lacks
    site-packages/flurm-release.pth          puts the selected release on the path of every new process

Running programs keep their files, and one rename selects a release or undoes that. pip's record of FLURM's files lists
the .pth file, so installing FLURM with pip again deselects the release.
"""

import contextlib
import importlib.metadata
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from flurm import nesting
from flurm.otp.release import build_release
from flurm.otp.upgrade import UpgradeError
from flurm.portable.files import sync_file_system
from flurm.storage.files import write_atomically

RELEASES, SELECTOR = "flurm-releases", "flurm-release.pth"
PREVIOUS = "previous-release"
"""A file in a release's directory that names the release that was selected before it, if any."""
STEP_TIMEOUT_S = 900.0
_WITHOUT_RELEASES = f"import sys; sys.path[:] = [entry for entry in sys.path if '/{RELEASES}/' not in entry]; "
_PIP = _WITHOUT_RELEASES + "import runpy; runpy.run_module('pip', run_name='__main__')"
"""pip must not count the dependencies that came with an earlier release as installed."""
_CHECK = "sys.path.insert(0, sys.argv[1]); from flurm.release_entry import check; check('foreground'); check('flurmd')"


class Installation:
    """The installation from which this process's Python runs FLURM. Methods raise UpgradeError or OSError."""

    def __init__(self) -> None:
        """Locate the installation."""
        try:
            self._distribution = importlib.metadata.distribution("flurm")
        except importlib.metadata.PackageNotFoundError:
            raise UpgradeError(f"FLURM was not installed with pip for {sys.executable}") from None
        self._site = Path(str(self._distribution.locate_file("")))
        self.releases = self._site / RELEASES

    def selected(self) -> str:
        """Return the release that new processes run, or "" if they run the package that pip installed."""
        try:
            return (self._site / SELECTOR).read_text().partition("\n")[0].removeprefix("# ")
        except FileNotFoundError:
            return ""

    def select(self, release: str) -> None:
        """Make new processes run a release, or with "" the package that pip installed."""
        if replaced := self.selected():
            os.utime(self.releases / replaced)  # `delete_unused` needs the time.
        if not release:
            (self._site / SELECTOR).unlink(missing_ok=True)
            return
        if SELECTOR not in (files := (record := self._metadata_file("RECORD")).read_text()):
            write_atomically(record, [f"{files}{SELECTOR},,\n".encode()], 0o644)
        site, directory = str(self._site), str(self.releases / release)
        text = f"# {release}\nimport sys; sys.path.insert(sys.path.index({site!a}), {directory!a})\n"
        write_atomically(self._site / SELECTOR, [text.encode()], 0o644)

    def previous(self, release: str) -> str:
        """Return what was selected before a release."""
        return (self.releases / release / PREVIOUS).read_text()

    def remember_previous(self, release: str) -> None:
        """Record what is selected now as the way back from a release."""
        if (selected := self.selected()) != release:
            write_atomically(self.releases / release / PREVIOUS, [selected.encode()], 0o644)

    def directory_of(self, release: str) -> Path:
        """Return the directory that contains the `flurm` package of a release, or of "" as pip installed it."""
        if release:
            return self.releases / release
        code = _WITHOUT_RELEASES + "import flurm; print(flurm.__path__[0])"
        return Path(_run_python("cannot find the installed package", code).strip()).parent

    def has(self, release: str) -> bool:
        """Return whether a release is installed."""
        return (self.releases / release).is_dir()

    def install(self, release: str, package: Path) -> None:
        """Install a wheel or sdist as a release, and check that its daemons can be imported."""
        with self._creating(release) as directory:
            _run_pip("--no-deps", "--target", str(directory), str(package))
            (metadata,) = directory.glob("flurm-*.dist-info")
            requirements = importlib.metadata.Distribution.at(metadata).requires or []
            shutil.rmtree(metadata)  # Otherwise pip would take this copy for the one that it has installed.
            report = json.loads(_run_pip("--dry-run", "--report", "-", *requirements))
            if missing := ["{name}=={version}".format_map(item["metadata"]) for item in report["install"]]:
                _run_pip("--no-deps", "--upgrade", "--target", str(directory), *missing)
            _run_python("the release cannot be imported", _WITHOUT_RELEASES + _CHECK, str(directory))

    def copy_original(self) -> str:
        """Make a release of the package that pip installed, to which daemons can switch, and return its name."""
        if not self.has(name := f"installed-{self._metadata_file('METADATA').stat().st_mtime_ns}"):
            with self._creating(name, self._distribution.version) as directory:
                nesting.copy(self.directory_of(""), directory, nested=True)
        return name

    def delete_unused(self, boot_s: float) -> None:
        """Delete the releases that were deselected before the host booted, unless a rollback needs them."""
        selected = self.selected()
        for directory in self.releases.iterdir() if selected else ():
            if directory.name not in (selected, self.previous(selected)) and directory.stat().st_mtime < boot_s:
                shutil.rmtree(directory)

    def _metadata_file(self, name: str) -> Path:
        return self._site / f"flurm-{self._distribution.version}.dist-info" / name

    @contextlib.contextmanager
    def _creating(self, release: str, version: str = "") -> Iterator[Path]:
        """Yield an empty directory, which becomes a release if the block succeeds."""
        self.releases.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.releases, prefix=".") as temporary:
            (directory := Path(temporary, release)).mkdir()
            yield directory
            build_release(directory, "flurm", version or release, nesting.packages(nested=True))
            sync_file_system(directory)  # The next boot may run these files.
            directory.rename(self.releases / release)


def selected_release() -> str:
    """Return the release that a new process would run, or "" if it would run the package as it was installed."""
    with contextlib.suppress(UpgradeError):
        return Installation().selected()
    return ""


def _run_pip(*arguments: str) -> str:
    options = "--quiet", "--no-input", "--disable-pip-version-check", "--root-user-action=ignore"
    return _run_python("pip failed", _PIP, "install", *options, *arguments)


def _run_python(failure: str, code: str, *arguments: str) -> str:
    """Run Python code in a new process, and return its output."""
    argv = [sys.executable, "-P", "-c", code, *arguments]
    try:
        result = subprocess.run(argv, capture_output=True, text=True, errors="replace", timeout=STEP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise UpgradeError(f"{failure}: no result after {STEP_TIMEOUT_S:g} s") from None
    if result.returncode:
        raise UpgradeError(f"{failure}: {(result.stderr.strip().splitlines() or ['it printed no error'])[-1]}")
    return result.stdout
