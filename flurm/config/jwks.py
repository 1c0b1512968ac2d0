"""JSON Web Key Set files (RFC 7517), which daemons reload on reconfigure.

slurm.jwks holds the auth/slurm secrets and allows key rotation on a running cluster. The default key signs, and each
token names its key. To rotate, add the new key on all hosts, make it the default, then remove the old one. This way the
receiver of a token always has its key.

The file in the `jwks` setting holds the public keys of the identity provider that signs user tokens (see
`protocol.auth.jwks`).
"""

import base64
import os
import stat
from pathlib import Path
from typing import Literal

import msgspec

from flurm.config.errors import ConfigError
from flurm.config.munge_key import DENY_OTHERS, read_key
from protocol.auth.jwks import ProviderKeys
from protocol.auth.munge import ExpiredCredential, ForgedCredential
from protocol.auth.tokens import TokenKey, read_unverified_header

JWKS_SUFFIX = ".jwks"
_MIN_SECRET_BYTES = 16


class KeySet(TokenKey):
    """The auth/slurm keys last loaded from a slurm.jwks file. Raises ConfigError if the file is invalid."""

    __slots__ = ("_keys", "_path")

    def __init__(self, path: str) -> None:
        """Load the auth/slurm keys from the slurm.jwks file at `path`. Raises ConfigError."""
        self._path = path
        self.reload()
        super().__init__(self.get_signing_key().secret)

    def reload(self) -> None:
        """Reload the auth/slurm keys from slurm.jwks. On failure, keep the old keys and raise ConfigError."""
        text = read_key(self._path, "slurm_key", min_bytes=0, forbidden=DENY_OTHERS)
        try:
            self._keys = _parse_jwks(text)
        except (msgspec.DecodeError, ValueError) as error:
            raise ConfigError(f"invalid JWKS key file: {error}", key="slurm_key", value=self._path) from error

    def get_signing_key(self) -> TokenKey:
        """Return the default key, which signs new tokens."""
        return self._keys[None][0]

    def get_verification_key(self, token: str, now_s: float) -> TokenKey:
        """Return the key named in a token's header, or the default key if the header names none.

        Raises CredentialError if the key is unknown or has expired.
        """
        if (entry := self._keys.get(read_unverified_header(token, len(token)).get("kid"))) is None:
            raise ForgedCredential(f"the token was signed with a key that is not in {self._path}")
        key, expires_s = entry
        if expires_s and now_s > expires_s:
            raise ExpiredCredential(f"the token was signed with the key {key.name}, which has expired")
        return key


class ProviderKeyFile(ProviderKeys):
    """An identity provider's public keys, as last loaded from a JWKS file. Raises ConfigError."""

    def __init__(self, path: str) -> None:
        """Load an identity provider's public keys from the JWKS file at `path`. Raises ConfigError."""
        super().__init__()
        self._path = path
        self.reload()

    def reload(self) -> None:
        """Reload the identity provider's JWKS file. On failure, keep the old keys and raise ConfigError."""
        try:
            with Path(self._path).open("rb") as file:
                if os.fstat(file.fileno()).st_mode & stat.S_IWOTH:
                    raise ValueError(
                        "the file is world-writable, so anyone could add a key and impersonate any user; run "
                        f"`chmod o-w {self._path}`"
                    )
                self.load(file.read())
        except (OSError, ValueError) as error:
            message = f"cannot load the identity provider's public keys: {getattr(error, 'strerror', error)}"
            raise ConfigError(message, key="jwks", value=self._path) from error


class _Jwk(msgspec.Struct):
    """One symmetric key in slurm.jwks."""

    kid: str
    k: str
    alg: Literal["HS256"]
    kty: Literal["oct"]
    use: str = ""
    exp: int = 0


class _JwkSet(msgspec.Struct):
    """The top-level JSON object of slurm.jwks."""

    keys: list[_Jwk]


def _parse_jwks(text: bytes) -> dict[str | None, tuple[TokenKey, int]]:
    """Parse slurm.jwks into a mapping from key ID to (key, expiry time), where 0 means no expiry.

    The default key is also stored under None.
    """
    entries = msgspec.json.decode(text, type=_JwkSet).keys
    keys: dict[str | None, tuple[TokenKey, int]] = {e.kid: (TokenKey(_decode_secret(e), e.kid), e.exp) for e in entries}
    defaults = [entry for entry in entries if entry.use.lower() == "default"]
    if not entries:
        raise ValueError("the file contains no keys")
    if len(keys) < len(entries):
        raise ValueError("two keys have the same key ID (`kid`)")
    if len(defaults) > 1:
        raise ValueError('more than one key has `"use": "default"`')
    return keys | {None: keys[(defaults or entries)[0].kid]}


def _decode_secret(entry: _Jwk) -> bytes:
    """Decode a key's secret from standard or URL-safe base64, with or without padding."""
    try:
        secret = base64.b64decode(entry.k.rstrip("=").translate(str.maketrans("-_", "+/")), validate=True, padded=False)
    except ValueError:
        raise ValueError(f"the secret (`k`) of key {entry.kid} is not base64") from None
    if len(secret) < _MIN_SECRET_BYTES:
        raise ValueError(f"the secret (`k`) of key {entry.kid} has fewer than {_MIN_SECRET_BYTES} bytes")
    return secret
