"""The open files of a running process."""

from contextlib import suppress
from pathlib import Path


def list_open_files(pid: int) -> list[str]:
    """Return the targets of a process's descriptors, such as `socket:[123]`, except those that it closes meanwhile."""
    targets = []
    for entry in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            targets.append(str(entry.readlink()))
    return targets
