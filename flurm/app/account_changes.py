"""Creates, locks and unlocks this host's accounts for `flurm users`, with the system's `useradd` and `usermod`.

The host acts on each order once, so an account that its administrator deletes later stays deleted. It records which
accounts it has created and which SSH keys it has installed, because only those are locked or taken out again.
"""

import grp
import os
import pwd
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.app import host_changes
from flurm.storage.files import write_atomically
from flurm.util.user_names import RESERVED_UIDS, is_ordinary_uid
from protocol.host_accounts import AccountOrder

RECORD_FILE = "accounts.json"
TIMEOUT_S = 60
_PATH = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin"
_ADD_KEY = """umask 077; mkdir -p .ssh; cd .ssh; touch authorized_keys
grep -qxF -- "$1" authorized_keys && exit
[ -z "$(tail -c 1 authorized_keys)" ] || echo >> authorized_keys
printf '%s\\n' "$1" >> authorized_keys; echo added"""
_REMOVE_KEY = """umask 077; [ -f .ssh/authorized_keys ] || exit 0; cd .ssh
grep -vxF -- "$1" authorized_keys > authorized_keys.$$ || [ $? = 1 ]
mv authorized_keys.$$ authorized_keys"""


log = structlog.get_logger(__name__)


class AccountError(Exception):
    """An order cannot be executed on this host. `flurm users list` shows the message."""


class AccountRecord(msgspec.Struct, omit_defaults=True):
    """The changes that FLURM has made to one account of this host."""

    revision: int = 0
    """The latest order that it has completed."""
    is_created: bool = False
    is_locked: bool = False
    ssh_keys: list[str] = []


class AccountChanges:
    """The record of this host's accounts, and the changes to them."""

    def __init__(self, state_dir: str) -> None:
        """Read the record. Raises OSError."""
        self._state_dir, self._path = state_dir, Path(state_dir, RECORD_FILE)
        try:
            self._records = msgspec.json.decode(self._path.read_bytes(), type=dict[str, AccountRecord])
        except FileNotFoundError:
            self._records = {}
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise OSError(f"{self._path} is corrupt ({error}); restore or delete it") from error

    def execute(self, orders: Iterable[AccountOrder]) -> dict[str, str]:
        """Execute the new and the failed orders, and return the problems by user name. Raises StorageError."""
        problems = {}
        for order in orders:
            record, entry = self._records.setdefault(order.name, AccountRecord()), _find(pwd.getpwnam, order.name)
            if entry is None and record.is_created:  # A later account of this name would be someone else's work.
                record.is_created = record.is_locked = False
                self._save()
            if record.revision == order.revision:
                continue
            try:
                (self._remove if order.is_removed else self._add)(order, record, entry)
                record.revision = order.revision
            except (AccountError, OSError) as error:
                problems[order.name] = str(error)[:500]
            else:
                self._save()
        return problems

    def _add(self, order: AccountOrder, record: AccountRecord, entry: pwd.struct_passwd | None) -> None:
        if entry is None:
            entry = self._create(order, record)
        if not is_ordinary_uid(entry.pw_uid):
            raise AccountError(f"{order.name} is a system account (uid {entry.pw_uid})")
        if record.is_locked:
            self._run("usermod", "--unlock", "--expiredate", "", "--", order.name)
            record.is_locked = False
        self._remove_keys(record, entry, keep=order.ssh_keys)  # This host may have been off during a removal.
        for key in order.ssh_keys:
            if self._run_as(entry, _ADD_KEY, key) and key not in record.ssh_keys:
                record.ssh_keys.append(key)
                self._save()

    def _create(self, order: AccountOrder, record: AccountRecord) -> pwd.struct_passwd:
        """Create an account without a password. Equal uids are not needed, but help with NFS."""
        self._check_allowed()
        is_free = not (_find(pwd.getpwuid, order.uid) or _find(grp.getgrgid, order.uid))
        uid = ("--uid", str(order.uid)) if is_free and order.uid < RESERVED_UIDS.start else ()
        self._check_home(order.name, order.uid if uid else None)
        record.is_created = True  # A crash after `useradd` must not turn the account into an adopted one.
        self._save()
        try:
            # Without PAM, sshd takes the default password, "!", for a locked account.
            self._run("useradd", "--create-home", "--shell", "/bin/bash", "--password", "*", *uid, "--", order.name)
        finally:
            entry = _find(pwd.getpwnam, order.name)
            record.is_created = entry is not None
            self._save()
        if entry is None:
            raise AccountError("useradd succeeded, but the name service does not know the account yet")
        log.info("created an account", user=order.name, uid=entry.pw_uid)
        return entry

    def _check_home(self, name: str, uid: int | None) -> None:
        """Refuse a home that is already there, unless it belongs to `uid`. `useradd` would take it as it is."""
        defaults = dict(line.partition("=")[::2] for line in self._run("useradd", "--defaults").splitlines())
        home = Path(defaults.get("HOME") or "/home", name)
        if not home.exists(follow_symlinks=False):
            return
        if (owner := home.stat(follow_symlinks=home.exists()).st_uid) != uid:
            raise AccountError(
                f"{home} exists and belongs to uid {owner}; move it away, or create the account with `useradd` yourself"
            )

    def _remove(self, order: AccountOrder, record: AccountRecord, entry: pwd.struct_passwd | None) -> None:
        if entry is None or not is_ordinary_uid(entry.pw_uid):
            return
        if record.is_created:
            record.is_locked = True
            self._save()
            self._run("usermod", "--lock", "--expiredate", "1", "--", order.name)  # Only the expiry stops SSH keys.
            log.info("locked an account", user=order.name)
        self._remove_keys(record, entry)

    def _remove_keys(self, record: AccountRecord, entry: pwd.struct_passwd, keep: tuple[str, ...] = ()) -> None:
        for key in [key for key in record.ssh_keys if key not in keep]:
            self._run_as(entry, _REMOVE_KEY, key)
            record.ssh_keys.remove(key)

    def _run_as(self, entry: pwd.struct_passwd, script: str, key: str) -> str:
        """Run a script in a user's home directory, as that user."""
        command = "sh", "-ec", f'cd -- "$2"; {script}', "authorized_keys", key, entry.pw_dir
        return self._run(*command, user=entry.pw_uid, group=entry.pw_gid, extra_groups=[])

    def _run(self, *command: str, **identity: Any) -> str:
        """Run a program that changes the host, and return its output. Raises AccountError or OSError."""
        self._check_allowed()
        try:
            result = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", cwd="/",
                env={"PATH": _PATH}, timeout=TIMEOUT_S, start_new_session=True, check=False, **identity,
            )  # fmt: skip
        except subprocess.TimeoutExpired:
            raise AccountError(f"{command[0]} did not finish within {TIMEOUT_S} seconds") from None
        if result.returncode:
            raise AccountError(" ".join(result.stderr.split()) or f"{command[0]} ended with status {result.returncode}")
        return str(result.stdout)

    def _check_allowed(self) -> None:
        if os.geteuid() != 0:
            raise AccountError("FLURM does not run as root there")
        if not host_changes.is_enabled(self._state_dir):
            raise AccountError("FLURM may not change this host; do it by hand, or run `flurm prepare-host` there")

    def _save(self) -> None:
        write_atomically(self._path, [msgspec.json.encode(self._records), b"\n"], 0o600)


def _find[T](look_up: Callable[[Any], T], key: str | int) -> T | None:
    try:
        return look_up(key)
    except KeyError:
        return None
