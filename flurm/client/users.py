"""The cluster's users as a command sees them: from this host's name service, or through the gateway after a login."""

import os
from typing import Protocol

from flurm.slurm import name_service


class Directory(Protocol):
    """The users of a cluster to which this host does not belong."""

    @property
    def uid(self) -> int:
        """The uid of the user who has logged in."""

    def find_user(self, text: str) -> tuple[int, str] | None:
        """Return the uid and name for a name or number, or None if there is no such user."""


remote: Directory | None = None
"""The directory of the cluster to which this process has last connected, if that took a login."""


def current_uid() -> int:
    """Return the uid that the user has on the cluster."""
    return os.getuid() if remote is None else remote.uid


def find_uid(text: str) -> int | None:
    """Return the uid of the existing user with this name or number, or None."""
    found = name_service.uid_and_gid(text) if remote is None else remote.find_user(text)
    return None if found is None else found[0]


def find_name(uid: int) -> str | None:
    """Return the name of the user with this uid, or None."""
    return name_service.user_name(uid) if remote is None else (remote.find_user(str(uid)) or (uid, None))[1]


def uid_of(text: str) -> int | None:
    """Resolve a name, or else a number that needs no user, to a uid. Return None on failure."""
    if remote is None:
        return name_service.uid_of(text)
    uid = find_uid(text)
    return int(text) if uid is None and text.isascii() and text.isdecimal() and len(text) < 10 else uid
