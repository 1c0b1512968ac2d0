"""A MUNGE key that follows its file, so that a joined cluster can replace the key while programs keep running.

Hosts never switch at exactly the same moment. A process therefore also accepts the key that is about to be installed,
and the previous one for `GRACE_S` after the file was written.
"""

import contextlib
import hmac
import os
import time
from pathlib import Path
from typing import NamedTuple

from flurm.config.errors import ConfigError
from flurm.config.munge_key import read_key
from protocol.auth.munge import MungeKey

NEXT_SUFFIX = ".next"
CHECK_INTERVAL_S, GRACE_S = 0.25, 3


def key_id(secret: bytes) -> str:
    """Return a public identifier of a MUNGE key, which reveals nothing about it."""
    return hmac.digest(secret, b"identifier of the MUNGE key", "sha256")[:16].hex()


class _Reading(NamedTuple):
    checked_s: float
    secret: bytes
    keys: tuple[MungeKey, ...]
    previous: bytes = b""
    previous_until_s: float = 0.0


class MungeKeyFile(MungeKey):
    """The key in a file, which is read again when it is used after `CHECK_INTERVAL_S`. Thread-safe."""

    __slots__ = ("_path", "_reading")

    def __init__(self, path: str) -> None:
        """Read the key. Raises ConfigError. If the file becomes unusable later, the last key stays in use."""
        secret = read_key(path, "munge_key")
        super().__init__(secret)
        self._path, self._reading = path, _Reading(float("-inf"), secret, ())

    @property
    def secret(self) -> bytes:
        """The key that signs credentials."""
        return self._read().secret

    @property
    def oldest_secret(self) -> bytes:
        """The previous key for as long as it is accepted, and then the present one."""
        reading = self._read()
        return reading.previous or reading.secret

    def get_keys(self) -> tuple[MungeKey, ...]:
        """Return the key in the file, followed by the next and the previous one if they are accepted."""
        return self._read().keys

    def _read(self) -> _Reading:
        last, now_s = self._reading, time.monotonic()
        if now_s < last.checked_s + CHECK_INTERVAL_S:
            return last
        secret, previous, until_s, upcoming = last.secret, last.previous, last.previous_until_s, b""
        # The file exists only shortly before a switch. A ConfigError refers to itself, so raising one each time would
        # keep the callers' messages in memory until the next garbage collection.
        if os.access(self._path + NEXT_SUFFIX, os.F_OK):
            with contextlib.suppress(ConfigError):
                upcoming = read_key(self._path + NEXT_SUFFIX, "munge_key")
        with contextlib.suppress(ConfigError, OSError):  # An administrator may be writing it.
            if (secret := read_key(self._path, "munge_key")) != last.secret:
                age_s = max(time.time() - Path(self._path).stat().st_mtime, 0)
                previous, until_s = last.secret, now_s + GRACE_S - age_s
        previous = previous if now_s < until_s else b""
        keys = tuple(map(MungeKey, filter(None, (secret, upcoming, previous))))
        self._reading = reading = _Reading(now_s, secret, keys, previous, until_s)
        return reading
