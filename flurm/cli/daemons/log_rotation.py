"""A log that is full makes room: `flurm.log` becomes `flurm.log.1`, that one `flurm.log.2`, and the oldest goes."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from flurm.storage import trusted_paths

__all__ = ["rotate"]


def rotate(path: Path, file: os.stat_result, most_files: int) -> None:
    """Move the log away that is `file`; where `path` is a link, in the directory that this leads to. Raises OSError.

    Older ones move as far as the first free number, so a try that fails half way costs no further one when repeated.
    """
    path = path.resolve()
    directory = trusted_paths.make_directory(path.parent)
    try:
        if not os.path.samestat(os.stat(path.name, dir_fd=directory, follow_symlinks=False), file):
            return
        names = [path.name, *(f"{path.name}.{number}" for number in range(1, most_files + 1))]
        free = next((at for at, name in enumerate(names) if not _exists(name, directory)), most_files)
        for at in range(free, 0, -1):
            os.rename(names[at - 1], names[at], src_dir_fd=directory, dst_dir_fd=directory)
    finally:
        os.close(directory)


def _exists(name: str, directory: int) -> bool:
    with contextlib.suppress(FileNotFoundError):
        return bool(os.stat(name, dir_fd=directory, follow_symlinks=False))
    return False
