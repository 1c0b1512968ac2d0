"""Log rotation: `flurm.log` becomes `flurm.log.1`, that becomes `flurm.log.2`, and the oldest is dropped."""

import contextlib
import os
from pathlib import Path

from flurm.portable import trusted_paths


def rotate(path: Path, expected_stat: os.stat_result, max_files: int) -> None:
    """Rotate the log at `path`, if it is still the file that `expected_stat` describes.

    A symbolic link is followed. Older logs shift only up to the first free number, so retrying after a partial failure
    loses no additional file. Raises OSError.
    """
    path = path.resolve()
    directory = trusted_paths.make_directory(path.parent)
    try:
        if not os.path.samestat(os.stat(path.name, dir_fd=directory, follow_symlinks=False), expected_stat):
            return
        names = [path.name, *(f"{path.name}.{number}" for number in range(1, max_files + 1))]
        free = next((index for index, name in enumerate(names) if not _exists(name, directory)), max_files)
        for index in range(free, 0, -1):
            os.rename(names[index - 1], names[index], src_dir_fd=directory, dst_dir_fd=directory)
    finally:
        os.close(directory)


def _exists(name: str, directory: int) -> bool:
    """Return whether the open directory descriptor has an entry `name`, not following symlinks."""
    with contextlib.suppress(FileNotFoundError):
        return bool(os.stat(name, dir_fd=directory, follow_symlinks=False))
    return False
