"""Backups on the console: `backup.create(FILE)` of the running cluster, and why it cannot be restored under it."""

from __future__ import annotations

import os
import time
from pathlib import Path

from actors.environment import ControllerSystem
from actors.net.members import Members
from flurm.accounting.errors import Away
from flurm.storage import backup

__all__ = ["Backups"]

CATCH_UP_S = 8.0
POLL_S = 0.05


class Refused(Exception):
    """The controller would not do it; the text says why."""


class Backups:
    """Backups of the cluster's state."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system

    def __repr__(self) -> str:
        return "<Backups: check, create, restore, writes_to>"

    def create(self, file: str) -> dict[str, object]:
        """Back up the running cluster to a file, given as an absolute path on this host."""
        path = Path(file)
        if not path.is_absolute():
            raise Refused(
                f"{file} is relative: give an absolute path, because the controller has a different working directory"
            )
        self._await_whole_state()
        config, store, published = self._system.env.config, self._system.env.store, self._system.env.published
        history = self._system.env.accounts.books.pages() if self._system.env.accounts else ()
        try:
            manifest = backup.create(store, path, config.cluster_name, lambda: published.state, history)
        except Away as error:
            raise Refused(f"no backup was written, because the accounting database cannot be read: {error}") from error
        return {"file": file, **manifest.summary()}

    def _await_whole_state(self) -> None:
        """A controller that starts has only its last snapshot until a leader says how much of the log counts, and one
        that is no member hears nothing new. Raises Refused."""
        published, member = self._system.env.published, self._system.env.config.member_name
        instead = (
            "take the backup on another controller, or stop this one (`flurm stop`) and repeat the command to back up "
            "its state directory"
        )
        if not published.has_vote(member):
            raise Refused(f"{member} is not a member of the cluster, so its state may be out of date: {instead}")
        members, deadline_s = Members(self._system), time.monotonic() + CATCH_UP_S
        stored = members.status().durable_index
        while (applied := published.cluster_index) < max(min(stored, members.status().durable_index), 1):
            if time.monotonic() > deadline_s:
                raise Refused(
                    f"{member} has applied {applied} of the {stored} entries of its Raft log, and needs a majority of "
                    f"the controllers to apply the rest: {instead}"
                )
            time.sleep(POLL_S)

    def writes_to(self, directory: str, device: int, inode: int) -> bool:
        """Return whether the controller can write to a directory and sees it with this device and inode."""
        if not os.access(directory, os.W_OK | os.X_OK):
            return False
        found = Path(directory).stat()
        return (found.st_dev, found.st_ino) == (device, inode)

    def check(self, file: str) -> dict[str, object]:
        """Verify a backup file and summarize its contents."""
        return {"file": file, **backup.check(Path(file)).summary()}

    def restore(self, file: str) -> None:
        """Refuse to restore a running controller. Stop it and run `flurm backup restore FILE` instead."""
        directory = self._system.env.config.state_dir
        raise Refused(
            f"a controller is running on {directory}; stop every controller of the cluster (`flurm stop`), then run "
            f"`flurm backup restore {file}`"
        )
