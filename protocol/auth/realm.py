"""The names that FLURM states in the realm of a MUNGE credential, which munged accepts and Slurm ignores.

The realm starts with a proof that a holder of the key has stated these names for this uid, time and payload. The MAC
of the credential is not enough, because a real munged signs whatever realm its client asks for.
"""

import hashlib
import hmac
from typing import NamedTuple, Protocol

from protocol.auth.munge import Credential, MungeKey

PROOF_BYTES = 32
MAX_NAMES_BYTES = 255 - PROOF_BYTES


class Realm(NamedTuple):
    """The names behind a credential's ids. Each is None if it is not stated."""

    host: str | None = None
    """The host of a joined cluster whose uids and gids the credential and its message contain."""
    user: str | None = None
    group: str | None = None
    """The sender's group, unless that is the user's primary one."""
    reader: str | None = None
    """The only user who may decode the credential, whatever the uid of that user on the reading host."""

    def encode(self, key: MungeKey, uid: int, now_s: float, payload: bytes) -> bytes:
        """Return the proof and a `field=name` line for each name. One that does not fit is left out whole."""
        lines = b""
        for field, name in zip(self._fields, self, strict=True):
            if name and "\n" not in name and len(longer := lines + f"\n{field}={name}".encode()) <= MAX_NAMES_BYTES:
                lines = longer
        return lines and _prove(key.get_keys()[0], uid, int(now_s), payload, lines) + lines

    @classmethod
    def decode(cls, key: MungeKey, credential: Credential) -> Realm:
        """Return the names in a credential's realm. One from another MUNGE daemon has none."""
        proof, lines = credential.realm[:PROOF_BYTES], credential.realm[PROOF_BYTES:]
        facts = credential.uid, credential.encode_time_s, credential.payload, lines
        if not any(hmac.compare_digest(proof, _prove(each, *facts)) for each in key.get_keys()):
            return cls()
        names = dict(line.partition("=")[::2] for line in lines.decode(errors="replace").split("\n"))
        return cls(*(names.get(field) or None for field in cls._fields))


def _prove(key: MungeKey, uid: int, time_s: int, payload: bytes, lines: bytes) -> bytes:
    message = b"%d %d %d %s%s" % (uid, time_s, len(payload), payload, lines)
    return hashlib.blake2s(message, key=key.mac_key, person=b"realm", digest_size=PROOF_BYTES // 2).hexdigest().encode()


class LocalHost(Protocol):
    """A host of a joined cluster, which vouches for the names behind its own ids."""

    @property
    def name(self) -> str:
        """The host's name in the user directory."""

    def user_name(self, uid: int) -> str | None:
        """Return the login name of a local uid, or None if it has none."""

    def secondary_group(self, uid: int, gid: int) -> str | None:
        """Return the name of a local gid, or None if it has none or is the user's primary group."""
