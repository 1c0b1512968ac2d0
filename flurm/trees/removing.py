"""Deleting what a job has made."""

import contextlib
import shutil
import stat
from pathlib import Path


def remove_path(path: Path) -> None:
    """Delete a file, link or directory, if it exists, whatever its permissions. Raises OSError."""
    if path.is_symlink() or not path.is_dir():
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            path.unlink()
        return
    shutil.rmtree(path, ignore_errors=True)
    if path.exists():  # Package managers make their directories read-only.
        path.chmod(stat.S_IRWXU)
        for parent, names, _ in path.walk():
            for name in names:
                (parent / name).chmod(stat.S_IRWXU)
        shutil.rmtree(path)
