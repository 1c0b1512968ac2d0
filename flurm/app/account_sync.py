"""Keeps a host of a joined cluster and the user directory in step: it executes the orders, and reports the accounts.

A node or login host learns of changes from its poll of the leader, and a controller from its own state. The work runs
in a background thread, because a name service or `useradd` may be slow.
"""

import contextlib
import grp
import hashlib
import os
import pwd
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec
import structlog

from flurm.app.account_changes import AccountChanges
from flurm.config import Config, ConfigError
from flurm.config.named_users import directory_host_name
from flurm.slurm.sanitize import restore_text, sanitize_text
from flurm.storage.errors import StorageError
from flurm.util.file_stamp import file_stamp
from flurm.util.threads import background_thread
from flurm.util.user_names import is_ordinary_uid
from protocol.host_accounts import MAX_ACCOUNTS, Account, AccountReport, UserList, UserStatus

PASSWD, GROUP = Path("/etc/passwd"), Path("/etc/group")
RESCAN_INTERVAL_S = 15.0
"""How soon a change in a network directory is noticed, and a failed order is tried again."""
RETRY_DELAY_S = 1.0

log = structlog.get_logger(__name__)


class SyncError(Exception):
    """The leader did not answer, or refused a report."""


class AccountSync:
    """One host's side of the user directory. Call `follow` from one thread."""

    def __init__(self, config: Config, fetch: Callable[[], UserList], send: Callable[[AccountReport], None]) -> None:
        """Serve the host with this configuration. `fetch` and `send` raise SyncError."""
        self.host = directory_host_name(config)
        self._config, self._fetch, self._send = config, fetch, send
        self._users, self._digest, self._problem = UserList(), "", ""
        self._scanned: tuple[object, ...] = ()
        self._rescan_s = self._retry_s = 0.0
        self._thread: threading.Thread | None = None

    def follow(self, status: UserStatus | None, wait_s: float = 0) -> None:
        """Act on the cluster's latest status if anything has changed, and wait up to `wait_s` for the result."""
        now_s = time.monotonic()
        if status is None or self.host is None or now_s < self._retry_s or (self._thread and self._thread.is_alive()):
            return
        inputs = status.revision, status.user_count, file_stamp(PASSWD), file_stamp(GROUP)
        if inputs != self._scanned or status.report_digest != self._digest or now_s >= self._rescan_s:
            self._thread = background_thread("reports this host's accounts", lambda: self._attempt(status, inputs))
            self._thread.start()
            self._thread.join(wait_s)

    def _attempt(self, status: UserStatus, inputs: tuple[object, ...]) -> None:
        try:
            self._synchronize(status)
            self._scanned, self._rescan_s, self._problem = inputs, time.monotonic() + RESCAN_INTERVAL_S, ""
        except (SyncError, ConfigError, OSError) as error:
            if str(error) != self._problem:
                log.warning("cannot report this host's accounts; will retry", reason=str(error))
            self._problem, self._retry_s = str(error), time.monotonic() + RETRY_DELAY_S

    def _synchronize(self, status: UserStatus) -> None:
        if (status.revision, status.user_count) != (self._users.revision, len(self._users.names)):
            self._users = self._fetch()
        try:
            problems = AccountChanges(self._config.state_dir).execute(self._users.orders)
        except (OSError, StorageError) as error:  # The accounts that exist must still be reported.
            problems = {order.name: str(error)[:500] for order in self._users.orders}
        accounts = scan_accounts(self._users.names)
        report = AccountReport(self.host or "", self._config.host_role or "", accounts, self._users.revision, problems)
        report.digest = self._digest = hashlib.sha256(msgspec.json.encode(report)).hexdigest()[:32]
        if report.digest != status.report_digest:
            self._send(report)


def scan_accounts(cluster_names: Iterable[str]) -> tuple[Account, ...]:
    """Return this host's ordinary accounts: those of /etc/passwd, and the cluster's users in any name service.

    Listing a network directory could take minutes. Its users enter the cluster with their first request.
    """
    local_names = (os.fsdecode(line.partition(b":")[0]) for line in PASSWD.read_bytes().splitlines())
    accounts = []
    for name in sorted({*local_names, *map(restore_text, cluster_names)}):
        with contextlib.suppress(KeyError, ValueError):  # This host has no such account.
            entry = pwd.getpwnam(name)
            if is_ordinary_uid(entry.pw_uid) and pwd.getpwuid(entry.pw_uid).pw_name == name:
                gids = dict.fromkeys((entry.pw_gid, *sorted(os.getgrouplist(name, entry.pw_gid))))
                groups = tuple((_group_name(gid), gid) for gid in gids)
                home, shell = sanitize_text(entry.pw_dir), sanitize_text(entry.pw_shell)
                accounts.append(Account(sanitize_text(name), entry.pw_uid, home, shell, groups))
    return tuple(accounts[:MAX_ACCOUNTS])


def _group_name(gid: int) -> str:
    try:
        return sanitize_text(grp.getgrgid(gid).gr_name)
    except KeyError:
        return str(gid)
