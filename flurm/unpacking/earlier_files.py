"""The files that a restore has taken out of a job's directory, which `flurm cp JOB:.flurm-earlier` fetches.

    flurm-jobs/job-12-5f3a9c/                                   the job's directory
    flurm-jobs/.earlier-UID/job-12-5f3a9c/.flurm-earlier/run-1  what run 1 had left there and the next one did not get

They lie outside the directory, so that a search for the newest checkpoint cannot find them. Functions run as the job's
user, and raise OSError.
"""

import contextlib
import os
import stat
from itertools import count
from pathlib import Path

from flurm.unpacking import cache_files
from protocol.job_directory import EARLIER_NAME

_UNFINISHED = ".moving"


def locate(directory: Path, *, creates_parent: bool = False) -> Path:
    """Return the directory that has `EARLIER_NAME` for a job's directory."""
    return cache_files.private_sibling(directory, ".earlier", creates=creates_parent) / directory.name


def find(directory: Path) -> Path | None:
    """Return the result of `locate` if it exists."""
    with contextlib.suppress(OSError):
        return path if ((path := locate(directory)) / EARLIER_NAME).is_dir() else None
    return None


class SetAside:
    """The moving of one run's files. Until it is `finish`ed, a later one continues it."""

    def __init__(self, directory: Path, run: int | None) -> None:
        """Begin to take files out of a job's directory, which this run has left."""
        self._directory, self._top = directory, locate(directory, creates_parent=True) / EARLIER_NAME
        self._top.parent.mkdir(0o700, exist_ok=True)
        if (directory / EARLIER_NAME).is_dir() and not self._top.exists():  # Release 0.5.0 kept them inside.
            (directory / EARLIER_NAME).rename(self._top)
        name = "unknown-run" if run is None else f"run-{run + 1}"
        self._target = next(self._top.glob(f"*{_UNFINISHED}"), self._top / f"{name}{_UNFINISHED}")
        self._target.mkdir(0o700, parents=True, exist_ok=True)

    @staticmethod
    def is_unfinished(directory: Path) -> bool:
        """Return whether the moving of files out of a job's directory has been interrupted."""
        return (path := find(directory)) is not None and any((path / EARLIER_NAME).glob(f"*{_UNFINISHED}"))

    def move(self, path: str) -> None:
        """Move a file, link or directory, also out of a write-protected one."""
        source, target = self._directory / path, self._target / path
        target.parent.mkdir(parents=True, exist_ok=True)
        with contextlib.ExitStack() as protections:
            for folder in (source.parent, source):
                mode = folder.lstat().st_mode
                if stat.S_ISDIR(mode) and mode & stat.S_IRWXU != stat.S_IRWXU:
                    folder.chmod(mode | stat.S_IRWXU)
                    protections.callback((target if folder == source else folder).chmod, mode)
            source.rename(target)

    def finish(self) -> str:
        """Return the path under which `flurm cp` finds the files, or "" if there were none."""
        if not any(self._target.iterdir()):
            self._target.rmdir()
            return ""
        stem = self._target.name.removesuffix(_UNFINISHED)
        names = (stem if number == 1 else f"{stem}.{number}" for number in count(1))
        name = next(name for name in names if not os.path.lexists(self._top / name))
        self._target.rename(self._top / name)
        return f"{EARLIER_NAME}/{name}"
