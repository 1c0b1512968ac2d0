"""Console calls that back up the running cluster."""

import os
import time
from pathlib import Path

from flurm.accounting.errors import AccountingUnavailableError
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha.membership import Membership
from flurm.storage import backup

CATCH_UP_TIMEOUT_S = 8.0
POLL_S = 0.05


class BackupRefusedError(Exception):
    """The controller refused a backup or restore request. The message gives the reason."""


class Backups:
    """The console's `backup` object, which creates and verifies backups of the cluster state."""

    def __init__(self, system: ControllerSystem) -> None:
        """Bind the admin console's `backup` calls to the running controller."""
        self._system = system

    def __repr__(self) -> str:
        """List the available calls, for display in the admin console."""
        return "<Backups: check, create, restore, writes_to>"

    def create(self, file: str) -> dict[str, object]:
        """Back up the running cluster to a file, given as an absolute path on this host."""
        path = Path(file)
        if not path.is_absolute():
            raise BackupRefusedError(
                f"{file} is relative: give an absolute path, because the controller has a different working directory"
            )
        self._await_current_state()
        config, store, published = self._system.env.config, self._system.env.store, self._system.env.published
        history = self._system.env.accounts.store.backup_pages() if self._system.env.accounts else ()
        try:
            manifest = backup.create(store, path, config.cluster_name, lambda: published.state, history)
        except AccountingUnavailableError as error:
            raise BackupRefusedError(
                f"no backup was written, because the accounting database cannot be read: {error}"
            ) from error
        return {"file": file, **manifest.summary()}

    def _await_current_state(self) -> None:
        """Wait until this controller has applied its stored Raft log. Raises BackupRefusedError.

        A starting controller has only its last snapshot until a leader reports the commit index. A controller that is
        not a member receives no updates.
        """
        published, member = self._system.env.published, self._system.env.config.member_name
        advice = (
            "take the backup on another controller, or stop this one (`flurm stop`) and repeat the command to back up "
            "its state directory"
        )
        if not published.has_vote(member):
            raise BackupRefusedError(
                f"{member} is not a member of the cluster, so its state may be out of date: {advice}"
            )
        members, deadline_s = Membership(self._system), time.monotonic() + CATCH_UP_TIMEOUT_S
        stored = members.status().durable_index
        while (applied := published.cluster_index) < max(min(stored, members.status().durable_index), 1):
            if time.monotonic() > deadline_s:
                raise BackupRefusedError(
                    f"{member} has applied {applied} of the {stored} entries of its Raft log, and needs a majority of "
                    f"the controllers to apply the rest: {advice}"
                )
            time.sleep(POLL_S)

    def writes_to(self, directory: str, device: int, inode: int) -> bool:
        """Return whether the controller can write to a directory and sees it with this device and inode."""
        if not os.access(directory, os.W_OK | os.X_OK):
            return False
        info = Path(directory).stat()
        return (info.st_dev, info.st_ino) == (device, inode)

    def check(self, file: str) -> dict[str, object]:
        """Verify a backup file and summarize its contents."""
        return {"file": file, **backup.check(Path(file)).summary()}

    def restore(self, file: str) -> None:
        """Refuse to restore a running controller. Stop it and run `flurm backup restore FILE` instead."""
        directory = self._system.env.config.state_dir
        raise BackupRefusedError(
            f"a controller is running on {directory}; stop every controller of the cluster (`flurm stop`), then run "
            f"`flurm backup restore {file}`"
        )
