"""A host's own credential, which no other key of the cluster reveals.

It is an Ed25519 key, with which the host signs its requests for new keys, and an X25519 key, to which those are
encrypted with HPKE (RFC 9180). The private halves never leave the host.
"""

import secrets
from pathlib import Path

import msgspec
from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from flurm.config.munge_key import read_key
from flurm.storage.files import write_atomically

CREDENTIAL_FILE = "host.key"
"""The name in the state directory."""
_HALF = 32
_INFO = b"flurm cluster keys"


class ClusterKeys(msgspec.Struct, frozen=True, omit_defaults=True):
    """The new keys for one host. Only a controller gets `jwt_key` and `ca_key`. The CA is set if it is replaced."""

    munge_key: bytes
    ca_certificate: bytes = b""
    ca_key: bytes = b""
    jwt_key: bytes = b""
    identity: bytes = b""
    """The TLS certificate and key of a node or login host, from the new CA."""


class HostCredential:
    """The private keys of this host."""

    def __init__(self, secret: bytes | None = None) -> None:
        """Use the contents of a credential file, or generate new keys."""
        self._secret = secret or secrets.token_bytes(2 * _HALF)
        self._signing = Ed25519PrivateKey.from_private_bytes(self._secret[:_HALF])
        self._decrypting = X25519PrivateKey.from_private_bytes(self._secret[-_HALF:])
        self.public_key = (
            self._signing.public_key().public_bytes_raw() + self._decrypting.public_key().public_bytes_raw()
        )

    @classmethod
    def load(cls, state_dir: str) -> HostCredential | None:
        """Return the host's credential, or None if it has none. Raises ConfigError."""
        path = Path(state_dir, CREDENTIAL_FILE)
        return cls(read_key(str(path), "state_dir", min_bytes=2 * _HALF)) if path.exists() else None

    def save(self, state_dir: str) -> None:
        """Store the credential where only the daemon's user can read it. Raises StorageError."""
        write_atomically(Path(state_dir, CREDENTIAL_FILE), [self._secret], 0o600)

    def sign(self, host_id: str, attempt: str) -> bytes:
        """Return the signature of a request for new keys."""
        return self._signing.sign(_request_text(host_id, attempt))

    def unseal(self, sealed: bytes) -> ClusterKeys:
        """Decrypt the result of `seal`. Raises ValueError."""
        try:
            return msgspec.json.decode(_suite().decrypt(sealed, self._decrypting, info=_INFO), type=ClusterKeys)
        except InvalidTag as error:
            raise ValueError("the new keys were not encrypted to this host's credential") from error


def check_public_key(public_key: bytes) -> str | None:
    """Return why keys could not be encrypted to a public key, or None if they can."""
    if len(public_key) != 2 * _HALF:
        return f"invalid public key: expected {2 * _HALF} bytes"
    try:
        X25519PrivateKey.generate().exchange(X25519PublicKey.from_public_bytes(public_key[_HALF:]))
    except ValueError as error:
        return f"invalid public key: {error}"
    return None


def seal(keys: ClusterKeys, public_key: bytes) -> bytes:
    """Encrypt keys to a host whose public key has passed `check_public_key`."""
    recipient = X25519PublicKey.from_public_bytes(public_key[_HALF:])
    return _suite().encrypt(msgspec.json.encode(keys), recipient, info=_INFO)


def is_signed_by(public_key: bytes, signature: bytes, host_id: str, attempt: str) -> bool:
    """Return whether the host with this public key has signed a request for new keys."""
    try:
        Ed25519PublicKey.from_public_bytes(public_key[:_HALF]).verify(signature, _request_text(host_id, attempt))
    except InvalidSignature, ValueError:
        return False
    return True


def _request_text(host_id: str, attempt: str) -> bytes:
    return b"\0".join((_INFO, host_id.encode(), attempt.encode()))


def _suite() -> hpke.Suite:
    return hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
