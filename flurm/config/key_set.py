"""Files with sets of keys, which daemons read again when they are reconfigured.

slurm.jwks (RFC 7517) has secrets of auth/slurm, so that a site can go from one to the next while its cluster runs. One
of them, the default, signs, and a token names the key that it was signed with. A new key is first added everywhere,
then made the default, then the old one is taken out: so every token is signed with a key that its reader has.

The file that `jwks` names has the public keys of who signs tokens of users (`protocol.auth.provider`).
"""

from __future__ import annotations

import base64
import os
import stat
from pathlib import Path
from typing import Literal

import msgspec

from flurm.config.errors import ConfigError
from flurm.config.munge_key import NOT_FOR_OTHERS, read_key
from protocol.auth.munge import ExpiredCredential, ForgedCredential
from protocol.auth.provider import ProviderKeys
from protocol.auth.tokens import TokenKey, header_of

__all__ = ["SUFFIX", "KeySet", "ProviderFile"]

SUFFIX = ".jwks"
_LOWEST_BYTES = 16


class KeySet(TokenKey):
    """The keys in a file, as it was when it was last read. Raises ConfigError."""

    __slots__ = ("_keys", "_path")

    def __init__(self, path: str) -> None:
        self._path = path
        self.read_again()
        super().__init__(self.signing().secret)

    def read_again(self) -> None:
        """Go by the file as it is now. Raises ConfigError, and then nothing has changed."""
        text = read_key(self._path, "slurm_key", lowest_bytes=0, forbidden=NOT_FOR_OTHERS)
        try:
            self._keys = _keys_in(text)
        except (msgspec.DecodeError, ValueError) as error:
            raise ConfigError(f"invalid JWKS key file: {error}", key="slurm_key", value=self._path) from error

    def signing(self) -> TokenKey:
        """The default."""
        return self._keys[None][0]

    def that_signed(self, token: str, now_s: float) -> TokenKey:
        """The one that a token names, or the default. Raises CredentialError."""
        if (found := self._keys.get(header_of(token, len(token)).get("kid"))) is None:
            raise ForgedCredential(f"the token was signed with a key that is not in {self._path}")
        key, ends_s = found
        if ends_s and now_s > ends_s:
            raise ExpiredCredential(f"the token was signed with the key {key.name}, which has expired")
        return key


class ProviderFile(ProviderKeys):
    """The public keys in a file, as it was when it was last read. Raises ConfigError."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self._path = path
        self.read_again()

    def read_again(self) -> None:
        """Go by the file as it is now. Raises ConfigError, and then nothing has changed."""
        try:
            with Path(self._path).open("rb") as file:
                if os.fstat(file.fileno()).st_mode & stat.S_IWOTH:
                    raise ValueError(
                        "the file is world-writable, so anyone could add a key and impersonate any user; run "
                        f"`chmod o-w {self._path}`"
                    )
                self.take(file.read())
        except (OSError, ValueError) as error:
            why = f"cannot load the identity provider's public keys: {getattr(error, 'strerror', error)}"
            raise ConfigError(why, key="jwks", value=self._path) from error


class _Entry(msgspec.Struct):
    kid: str
    k: str
    alg: Literal["HS256"]
    kty: Literal["oct"]
    use: str = ""
    exp: int = 0


class _File(msgspec.Struct):
    keys: list[_Entry]


def _keys_in(text: bytes) -> dict[str | None, tuple[TokenKey, int]]:
    """Name -> the key and when it ends, 0 for never; the default also under None."""
    entries = msgspec.json.decode(text, type=_File).keys
    found: dict[str | None, tuple[TokenKey, int]] = {e.kid: (TokenKey(_secret_of(e), e.kid), e.exp) for e in entries}
    defaults = [each for each in entries if each.use.lower() == "default"]
    if not entries:
        raise ValueError("the file contains no keys")
    if len(found) < len(entries):
        raise ValueError("two keys have the same key ID (`kid`)")
    if len(defaults) > 1:
        raise ValueError('more than one key has `"use": "default"`')
    return found | {None: found[(defaults or entries)[0].kid]}


def _secret_of(entry: _Entry) -> bytes:
    """Sites write either alphabet of base64, padded or not."""
    text = entry.k.rstrip("=")
    try:
        secret = base64.b64decode(text + "=" * (-len(text) % 4), b"-_", validate=True)
    except ValueError:
        raise ValueError(f"the secret (`k`) of key {entry.kid} is not base64") from None
    if len(secret) < _LOWEST_BYTES:
        raise ValueError(f"the secret (`k`) of key {entry.kid} has fewer than {_LOWEST_BYTES} bytes")
    return secret
