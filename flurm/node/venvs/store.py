"""Where a user's environments are on a node, and their removal.

    flurm-jobs/job-12-5f3a9c/                   a job's directory
    flurm-jobs/.venvs-UID/job-12-5f3a9c/        its own layer, which is not copied to other machines
    flurm-jobs/.venvs-UID/job-12-5f3a9c.tools/  its wrapper of uv
    flurm-jobs/.venvs-UID/KEY/                  a shared layer
    flurm-jobs/.venvs-UID/KEY.jobs/job-12-...   an empty file for each job that uses it
    flurm-jobs/.venvs-UID/NAME.lock             locked while a layer is built, gains a job or is removed

A job's layer lasts as long as its directory, and a shared layer as long as any job's.
"""

import contextlib
import errno
import fcntl
import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

from flurm.util.atomic_write import replace_file

TOOLS_SUFFIX = ".tools"
_READY = ".flurm-ready"


class Store:
    """The environments beside one job directory. Methods raise OSError."""

    def __init__(self, job_dir: Path) -> None:
        """Locate the current user's store. Several users may have the same `job_directory`."""
        self.root = job_dir.parent / f".venvs-{os.geteuid()}"
        self.own = self.root / job_dir.name
        """The job's own layer."""
        self.tools = self.own.with_suffix(TOOLS_SUFFIX)

    def exists(self) -> bool:
        """Return whether the store exists. One that another user has put there, with any code, is refused."""
        try:
            info = self.root.lstat()
        except FileNotFoundError:
            return False
        if info.st_uid != os.geteuid() or not stat.S_ISDIR(info.st_mode):
            raise OSError(errno.EPERM, "it is not a directory of the job's user", str(self.root))
        return True

    def create(self) -> None:
        """Create the store if it does not exist."""
        with contextlib.suppress(FileExistsError):
            self.root.mkdir(0o700)
        self.exists()

    def is_built(self, run: int) -> bool:
        """Return whether the job's layer is there for this run. A power failure may have damaged an earlier one's."""
        with contextlib.suppress(FileNotFoundError):
            return (self.tools / _READY).read_text() == str(run)
        return read_stamp(self.own) == str(run)

    def keep_own_layer(self) -> None:
        """Keep the job's layer, which must be locked, for the rest of this run, even if the job has uv replace it."""
        if (stamp := read_stamp(self.own)) is not None:
            replace_file(self.tools / _READY, stamp.encode())

    def remove_own_layer(self) -> None:
        """Remove the job's layer and its wrapper."""
        remove_layer(self.tools)
        remove_layer(self.own)

    def add_job(self, shared: Path) -> None:
        """Record that the job uses a shared layer, which must be locked."""
        (jobs := shared.with_suffix(".jobs")).mkdir(exist_ok=True)
        (jobs / self.own.name).touch()

    def remove_job(self) -> None:
        """Remove the job's layer, and the shared layers that no job is left to use."""
        with contextlib.suppress(PermissionError):
            if not self.exists():
                return
            self.remove_own_layer()
            self.own.with_suffix(".lock").unlink(missing_ok=True)
            for jobs in self.root.glob("*.jobs"):
                (jobs / self.own.name).unlink(missing_ok=True)
                # The process that holds the lock is about to use the layer.
                with contextlib.suppress(BlockingIOError, FileNotFoundError), lock(jobs.with_suffix(""), waits=False):
                    if not any(jobs.iterdir()):
                        remove_layer(jobs.with_suffix(""))
                        jobs.rmdir()


@contextlib.contextmanager
def lock(layer: Path, *, waits: bool = True) -> Iterator[None]:
    """Hold the lock of a layer. Raises OSError, which is BlockingIOError if it is taken and `waits` is false."""
    with layer.with_suffix(".lock").open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
        yield


def read_stamp(layer: Path) -> str | None:
    """Return the text with which a layer was completed, or None if it is incomplete or its Python is gone."""
    try:
        return (layer / _READY).read_text() if (layer / "bin/python").exists() else None
    except OSError:
        return None


def write_stamp(layer: Path, text: str) -> None:
    """Mark a layer as complete. Raises OSError."""
    (layer / _READY).write_text(text)


def remove_layer(layer: Path) -> None:
    """Remove a layer if it exists. After an interruption, the rest counts as incomplete. Raises OSError."""
    (layer / _READY).unlink(missing_ok=True)
    with contextlib.suppress(FileNotFoundError):
        shutil.rmtree(layer)
