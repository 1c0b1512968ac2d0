"""Files that appear whole or not at all: each is written as a draft beside its place, and then moved there.

This is for commands. What the daemon must find after a power cut goes through `flurm.storage.files`, which also syncs.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

__all__ = ["draft_of", "put"]


@contextlib.contextmanager
def draft_of(path: Path) -> Iterator[Path]:
    """A free name beside `path`; what still has it when the block ends is deleted. Raises OSError."""
    draft = path.with_name(f".{path.name}.{os.getpid()}")
    draft.unlink(missing_ok=True)  # of a process that was killed: in a container each has the same id
    try:
        yield draft
    finally:
        with contextlib.suppress(OSError):
            draft.unlink()


def put(path: Path, content: bytes, mode: int | None = None) -> None:
    """Replace a file that holds no secret, or leave what was there. With no mode the umask decides. Raises OSError."""
    with draft_of(path) as draft:
        draft.write_bytes(content)
        if mode is not None:
            draft.chmod(mode)
        draft.replace(path)
