"""Deletion of a directory that a running process writes to."""

import errno
import shutil
from pathlib import Path

from tests.support.waiting import wait_until


def delete_while_in_use(directory: Path) -> None:
    """Delete a directory tree, and start over whenever another process adds or removes a file meanwhile."""
    assert directory.is_dir()

    def try_delete() -> bool:
        try:
            shutil.rmtree(directory)
        except OSError as error:
            if error.errno not in (errno.ENOTEMPTY, errno.ENOENT):
                raise
            return not directory.exists()
        return True

    wait_until(try_delete)
