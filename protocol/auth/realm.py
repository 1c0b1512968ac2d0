"""What FLURM states in the realm of a MUNGE credential, which munged accepts and Slurm ignores.

The MAC covers the realm, and only a holder of the key writes it: the MUNGE socket replaces what its client asks for.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

MAX_REALM_BYTES = 255


class Realm(NamedTuple):
    """The names behind a credential's ids. Each is None if it is not stated."""

    host: str | None = None
    """The host of a joined cluster whose uids and gids the credential and its message contain."""
    user: str | None = None
    group: str | None = None
    """The sender's group, unless that is the user's primary one."""
    reader: str | None = None
    """The only user who may decode the credential, whatever the uid of that user on the reading host."""

    def encode(self) -> bytes:
        """Return one `key=value` line for each name. A name that does not fit is left out, and never shortened."""
        realm = b""
        for key, name in zip(self._fields, self, strict=True):
            if name and "\n" not in name and len(longer := realm + f"\n{key}={name}".encode()) <= MAX_REALM_BYTES + 1:
                realm = longer
        return realm[1:]

    @classmethod
    def decode(cls, realm: bytes) -> Realm:
        """Return the names in a realm. One from another MUNGE daemon has none."""
        names = dict(line.partition("=")[::2] for line in realm.decode(errors="replace").split("\n"))
        return cls(*(names.get(key) or None for key in cls._fields))


class LocalHost(Protocol):
    """A host of a joined cluster, which vouches for the names behind its own ids."""

    @property
    def name(self) -> str:
        """The host's name in the user directory."""

    def user_name(self, uid: int) -> str | None:
        """Return the login name of a local uid, or None if it has none."""

    def secondary_group(self, uid: int, gid: int) -> str | None:
        """Return the name of a local gid, or None if it has none or is the user's primary group."""
