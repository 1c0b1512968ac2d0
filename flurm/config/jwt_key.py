"""Ties the key that signs user tokens to the MUNGE key.

Any MUNGE key holder can obtain a token for root, so such tokens must end with that key. A file beside a JWT key
that FLURM has generated therefore names the MUNGE key with which it is valid. After a change, each controller derives
the same new JWT key. A key that an administrator has supplied is left alone.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable
from pathlib import Path

from flurm.config.errors import ConfigError
from flurm.config.key_file import MungeKeyFile, key_id
from flurm.config.munge_key import GENERATED_KEY_BYTES
from flurm.util.atomic_write import replace_file, temp_path_for
from protocol.auth.tokens import TokenKey

ORIGIN_SUFFIX = ".origin"
SUPPLIED = "supplied"
"""The origin of a controller's copy of a key that an administrator has supplied."""


def read_origin(path: str) -> str:
    """Return the ID of the MUNGE key with which the JWT key at `path` is valid, `SUPPLIED`, or "" if unrecorded."""
    try:
        return Path(path + ORIGIN_SUFFIX).read_text(errors="replace")
    except OSError:
        return ""


def bind_generated_key(path: str, secret: bytes, munge_secret: bytes) -> bytes:
    """Return the generated key `secret` from `path`, or its replacement if the MUNGE key has changed."""
    origin, current = read_origin(path), key_id(munge_secret)
    if origin == current:
        return secret
    # The result does not depend on these writes, and the next start repeats them if they fail.
    with contextlib.suppress(OSError):
        if origin:
            secret = hashlib.shake_256(b"JWT key\0" + munge_secret).digest(GENERATED_KEY_BYTES)
            with temp_path_for(Path(path)) as temp_path:
                with os.fdopen(os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb", 0) as file:
                    file.write(secret)
                    os.fsync(file.fileno())
                temp_path.rename(path)
        replace_file(Path(path + ORIGIN_SUFFIX), current.encode(), 0o644)
    return secret


class FollowingTokenKey(TokenKey):
    """The JWT key of a managed host. It is loaded again as soon as a replaced MUNGE key is no longer accepted."""

    __slots__ = ("_load", "_loaded", "_munge_key")

    def __init__(self, key: TokenKey, munge_key: MungeKeyFile, load: Callable[[], TokenKey | None]) -> None:
        """Use `key` now, and the result of `load` after each change of `munge_key`."""
        self.name = None
        self._load, self._munge_key, self._loaded = load, munge_key, (munge_key.oldest_secret, key)

    @property
    def secret(self) -> bytes:  # type: ignore[override]
        """The present key's secret."""
        return self.get_signing_key().secret

    def get_signing_key(self) -> TokenKey:
        """Return the present key. If it cannot be read, no earlier token is valid until the daemon restarts."""
        if (munge_secret := self._munge_key.oldest_secret) != self._loaded[0]:
            key = None
            with contextlib.suppress(ConfigError):
                key = self._load()
            self._loaded = munge_secret, key or TokenKey(hashlib.sha256(b"unreadable\0" + munge_secret).digest())
        return self._loaded[1]

    def get_verification_key(self, token: str, now_s: float) -> TokenKey:
        """Return the present key."""
        return self.get_signing_key()
