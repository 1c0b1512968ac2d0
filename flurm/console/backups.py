"""Backups on the console: `backup.create(FILE)` of the running cluster, and why it cannot be restored under it."""

from __future__ import annotations

import os
from pathlib import Path

from actors.environment import ControllerSystem
from flurm.storage import backup

__all__ = ["Backups"]


class Refused(Exception):
    """The controller would not do it; the text says why."""


class Backups:
    """Backups of the cluster's state."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system

    def __repr__(self) -> str:
        return "<Backups: check, create, restore, writes_to>"

    def create(self, file: str) -> dict[str, object]:
        """Back up the state with scripts and the history to FILE, a path on this host; nothing has to stop for it."""
        path = Path(file)
        if not path.is_absolute():
            raise Refused(
                f"{file} is relative: give an absolute path, the controller has a working directory of its own"
            )
        config, store, published = self._system.env.config, self._system.env.store, self._system.env.published
        history = self._system.env.accounts.books.pages() if self._system.env.accounts else ()
        manifest = backup.create(store, path, config.cluster_name, lambda: published.state, history)
        return {"file": file, **manifest.summary()}

    def writes_to(self, directory: str, device: int, inode: int) -> bool:
        """Whether the controller may write to DIRECTORY, and finds under that name the one with these numbers."""
        if not os.access(directory, os.W_OK | os.X_OK):
            return False
        found = Path(directory).stat()
        return (found.st_dev, found.st_ino) == (device, inode)

    def check(self, file: str) -> dict[str, object]:
        """Read all of the backup FILE and say what it is of."""
        return {"file": file, **backup.check(Path(file)).summary()}

    def restore(self, file: str) -> None:
        """Refused: stop the controller, then `flurm backup restore FILE`."""
        directory = self._system.env.config.state_dir
        raise Refused(
            f"a controller is running on {directory}; stop every controller of the cluster (`flurm stop`), then run "
            f"`flurm backup restore {file}`"
        )
