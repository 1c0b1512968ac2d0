"""Atomic file replacement: write a temporary file in the same directory, then rename it.

This is for commands. Daemon data that must survive a power failure uses `flurm.storage.files`, which also syncs.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def temp_path_for(path: Path) -> Iterator[Path]:
    """Yield an unused path next to `path`, and delete any file left there afterwards. Raises OSError."""
    temp_path = path.with_name(f".{path.name}.{os.getpid()}")
    temp_path.unlink(missing_ok=True)  # Left by a killed process. In a container, each run has the same PID.
    try:
        yield temp_path
    finally:
        with contextlib.suppress(OSError):
            temp_path.unlink()


def replace_file(path: Path, content: bytes, mode: int | None = None) -> None:
    """Atomically replace a file. Do not use this for secrets. Raises OSError.

    If `mode` is None, the umask determines the permissions.
    """
    with temp_path_for(path) as temp_path:
        temp_path.write_bytes(content)
        if mode is not None:
            temp_path.chmod(mode)
        temp_path.replace(path)
