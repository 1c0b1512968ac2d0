"""This host's own accounts on a joined cluster: the names for which it vouches, and the accounts that names map to."""

import grp
import os
import pwd
from typing import NamedTuple

from flurm.config.named_users import directory_host_name
from flurm.config.records import Config
from flurm.slurm import name_service
from flurm.slurm.sanitize import restore_text, sanitize_text
from flurm.util.user_names import NO_ACCOUNT_ID, is_ordinary_uid


class ThisHost(NamedTuple):
    """The `protocol.auth.realm.LocalHost` that asks this host's name service."""

    name: str

    def user_name(self, uid: int) -> str | None:
        """Return the login name of a local uid, or None if it has none."""
        entry = name_service.local_entry(uid)
        return sanitize_text(entry.pw_name) if entry and uid else None

    def secondary_group(self, uid: int, gid: int) -> str | None:
        """Return the name of a local gid, or None if it has none or is the user's primary group."""
        entry = name_service.local_entry(uid)
        return name_service.local_group_name(gid) if entry and entry.pw_gid != gid else None


def this_host(config: Config) -> ThisHost | None:
    """Return this host, or None if its cluster does not translate users by name."""
    return None if (name := directory_host_name(config)) is None else ThisHost(name)


def find_account(name: str) -> pwd.struct_passwd | None:
    """Return the account that a cluster user has on this host, or None. It is never root or a system account.

    The uid must lead back to the name, or two users would share it.
    """
    entry = name_service.local_entry(name)
    if entry is None or not is_ordinary_uid(entry.pw_uid):
        return None
    owner = name_service.local_entry(entry.pw_uid)
    return entry if owner is not None and sanitize_text(owner.pw_name) == name else None


def describe_local_user(uid: int) -> dict[str, object] | None:
    """Return the ids and home with which a child process acts as a local uid, or None if this process cannot be it."""
    entry, own_uid = name_service.local_entry(uid), os.geteuid()
    if uid != own_uid and (own_uid or entry is None):
        return None
    if entry is None:
        return {"uid": uid, "gid": os.getegid(), "gids": os.getgroups(), "home": ""}
    gids = os.getgrouplist(entry.pw_name, entry.pw_gid)
    return {"uid": uid, "gid": entry.pw_gid, "gids": gids, "home": entry.pw_dir.rstrip("/")}


def local_uid_of(uid: int) -> int:
    """Return this host's uid for a uid in the controller's state, or NO_ACCOUNT_ID if the user has no account here."""
    directory = name_service.current_directory()
    if directory is None or (name := directory.index.user_names.get(uid)) is None:
        return uid
    return entry.pw_uid if (entry := find_account(name)) else NO_ACCOUNT_ID


def local_gid_of(gid: int) -> int:
    """Return this host's gid for a gid in the controller's state, or NO_ACCOUNT_ID if it lacks the group."""
    directory = name_service.current_directory()
    if directory is None or (name := directory.index.group_names.get(gid)) is None:
        return gid
    try:
        return grp.getgrnam(restore_text(name)).gr_gid
    except KeyError:
        return NO_ACCOUNT_ID
