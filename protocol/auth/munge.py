"""In-process encoding and decoding of MUNGE credentials, using munge.key instead of munged.

A credential asserts that a uid and gid created a payload at a given time. Its security depends on the secrecy of the
key that all hosts of the cluster share. The format is `MUNGE:<base64>:`, with three parts:

1. Outer part, in plaintext: version, cipher, MAC type and compression (one byte each), realm and IV.
2. The MAC.
3. Inner part, optionally compressed, then encrypted: salt, address, time, TTL, uid, gid, restrictions, payload.

With k1 = SHA-1(key + "1") and k2 = SHA-1(key + "2"), the MAC is HMAC(k2, outer + inner) and the cipher key is HMAC(k1,
MAC).

FLURM puts names into the realm (`protocol.auth.realm`).

The defaults match munged's: AES-128-CBC, SHA-256 and no compression. The C extension handles only these; the other
algorithms are in `munge_algorithms`. The caller supplies the time and owns the `ReplayCache`.
"""

import binascii
import contextlib
import hashlib
import hmac
import os
from collections.abc import Callable, Container
from struct import Struct
from struct import error as StructError

import msgspec

from protocol.auth.munge_algorithms import (
    CIPHERS,
    MACS,
    ZIPS,
    BlockCipher,
    CipherType,
    MacType,
    ZipType,
    compress,
    decompress,
)
from protocol.errors import ProtocolError
from protocol.native import core, load_libcrypto

ANY = 0xFFFFFFFF
"""No restriction to a uid or gid."""
DEFAULT_TTL_S = 300
MAX_TTL_S = 3600

_PREFIX, _SUFFIX = "MUNGE:", ":"
_VERSION = 3
_SALT_BYTES = 8
_INNER = Struct(">6I")
_U32 = Struct(">I")
_MAX_INNER_BYTES = (1 << 20) + 1024
_DEFAULT_ALGORITHMS = (CipherType.AES128, MacType.SHA256, ZipType.NONE)
_IV_AND_SALT_BYTES = 16 + _SALT_BYTES


class CredentialError(ProtocolError):
    """Base class of authentication failures.

    The controller reports a refused request under the subclass's name, so operators see these names.
    """


class MalformedCredential(CredentialError):
    """The credential cannot be parsed or uses an unsupported algorithm."""


class UnsupportedMeans(MalformedCredential):
    """An unsupported MUNGE algorithm or format. `part` is "version", "cipher", "mac" or "zip"."""

    def __init__(self, part: str, detail: str) -> None:
        """Name the unsupported `part` of a MUNGE credential: "version", "cipher", "mac" or "zip"."""
        super().__init__(f"unsupported MUNGE {part}: {detail}")
        self.part = part


class ForgedCredential(CredentialError):
    """The credential was created with a different key or has been altered."""


class ExpiredCredential(CredentialError):
    """The credential is older than its time to live."""


class RewoundCredential(CredentialError):
    """The credential is dated further in the future than its time to live."""


class ReplayedCredential(CredentialError):
    """The credential has already been used."""


class RestrictedCredential(CredentialError):
    """The credential is restricted to a different user or group."""


class MungeKey:
    """The cipher and MAC keys derived from the shared MUNGE secret. `repr` hides them."""

    __slots__ = ("cipher_key", "mac_key")

    def __init__(self, secret: bytes) -> None:
        """Derive the cipher and MAC keys from munge.key's contents. Raises ValueError below 32 bytes."""
        if len(secret) < 32:
            raise ValueError(f"a MUNGE key of {len(secret)} bytes is too short; the minimum is 32 bytes")
        load_libcrypto()
        self.cipher_key = hashlib.sha1(secret + b"1").digest()  # noqa: S324  # required by MUNGE
        self.mac_key = hashlib.sha1(secret + b"2").digest()  # noqa: S324  # required by MUNGE

    def get_keys(self) -> tuple[MungeKey, ...]:
        """Return the keys that are accepted now. The first one signs. A subclass may follow a key that changes."""
        return (self,)

    def __repr__(self) -> str:
        """Return a placeholder that keeps the key material out of logs."""
        return "MungeKey(...)"


class Credential(msgspec.Struct, frozen=True):
    """The contents of a decoded MUNGE credential.

    `mac` identifies it uniquely. `algorithms` is (cipher, MAC type, compression).
    """

    uid: int
    gid: int
    payload: bytes
    encode_time_s: int
    ttl_s: int
    uid_restriction: int = ANY
    gid_restriction: int = ANY
    addr: bytes = b""
    realm: bytes = b""
    mac: bytes = b""
    algorithms: tuple[int, int, int] = (CipherType.AES128, MacType.SHA256, ZipType.NONE)


def seal(
    key: MungeKey,
    payload: bytes,
    *,
    uid: int,
    gid: int,
    now_s: float,
    ttl_s: int = DEFAULT_TTL_S,
    uid_restriction: int = ANY,
    gid_restriction: int = ANY,
    addr: bytes = b"\x7f\0\0\1",
    realm: bytes = b"",
    cipher: int = CipherType.AES128,
    mac: int = MacType.SHA256,
    compression: int = ZipType.NONE,
    random: Callable[[int], bytes] = os.urandom,
) -> str:
    """Create a MUNGE credential that carries `payload`.

    `addr` is the creator's packed IPv4 address, and `random(n)` returns n random bytes. Compression is skipped if it
    does not reduce the size. Raises UnsupportedMeans.
    """
    key = key.get_keys()[0]
    metadata = (int(now_s), ttl_s, uid, gid, uid_restriction, gid_restriction)
    if core is not None and (cipher, mac, compression) == _DEFAULT_ALGORITHMS:
        preset_random = None if random is os.urandom else random(_IV_AND_SALT_BYTES)
        text: str | None = core.munge_seal(key.cipher_key, key.mac_key, payload, addr, realm, preset_random, *metadata)
        if text is not None:
            return text
    check_algorithms(cipher, mac, compression)
    block_size = CIPHERS[cipher].block_size if cipher else 0
    random_bytes = random(block_size + _SALT_BYTES)
    iv, salt = random_bytes[:block_size], random_bytes[block_size:]
    inner = b"".join((salt, bytes((len(addr),)), addr, _INNER.pack(*metadata), _U32.pack(len(payload)), payload))
    if compression:
        compressed = compress(compression, inner)
        inner, compression = (compressed, compression) if len(compressed) < len(inner) else (inner, ZipType.NONE)
    outer = bytes((_VERSION, cipher, mac, compression, len(realm))) + realm + iv
    compute_mac = MACS[mac].digest
    digest = compute_mac(key.mac_key, outer + inner)
    if cipher:
        block_cipher = CIPHERS[cipher]
        pad = block_size - len(inner) % block_size
        inner = block_cipher.encrypt(
            compute_mac(key.cipher_key, digest)[: block_cipher.key_size], iv, inner + bytes((pad,)) * pad
        )
    return f"{_PREFIX}{binascii.b2a_base64(outer + digest + inner, newline=False).decode()}{_SUFFIX}"


def unseal(
    key: MungeKey,
    text: str | None,
    *,
    now_s: float,
    reader_uid: int | None = None,
    reader_gid: int | None = None,
    max_ttl_s: int = MAX_TTL_S,
) -> Credential:
    """Decode a MUNGE credential and verify its MAC, age and restrictions.

    `reader_uid` and `reader_gid` are checked against the restrictions unless they are None. Raises a CredentialError
    subclass.
    """
    credential = inspect_credential(key, text)
    if reader_uid is not None or reader_gid is not None:
        check_restrictions(credential, reader_uid, None if reader_gid is None else (reader_gid,))
    check_age(credential, now_s, max_ttl_s)
    return credential


def check_restrictions(credential: Credential, uid: int | None, gids: Container[int] | None) -> None:
    """Raise RestrictedCredential if this uid or these groups may not decode the credential.

    Passing None skips the respective check.
    """
    if uid is not None and credential.uid_restriction not in (ANY, uid):
        restriction, reader = f"uid {credential.uid_restriction}", f"uid {uid}"
    elif gids is not None and credential.gid_restriction != ANY and credential.gid_restriction not in gids:
        restriction, reader = f"gid {credential.gid_restriction}", "the recipient's groups"
    else:
        return
    raise RestrictedCredential(
        f"credential of uid {credential.uid} is restricted to {restriction} and cannot be decoded by {reader}"
    )


def check_age(credential: Credential, now_s: float, max_ttl_s: int = MAX_TTL_S) -> None:
    """Raise ExpiredCredential or RewoundCredential if `now_s` is outside the credential's TTL."""
    ttl_s = min(credential.ttl_s, max_ttl_s)
    if now_s > credential.encode_time_s + ttl_s:
        raise ExpiredCredential(f"credential of uid {credential.uid} expired after {ttl_s} s")
    if now_s < credential.encode_time_s - ttl_s:
        raise RewoundCredential(
            f"credential of uid {credential.uid} is dated in the future; check that the clocks are in sync"
        )


def check_algorithms(cipher: int, mac: int, compression: int) -> None:
    """Raise UnsupportedMeans for an unknown algorithm or a MAC shorter than the cipher's key."""
    if cipher and cipher not in CIPHERS:
        raise UnsupportedMeans("cipher", str(cipher))
    if mac not in MACS:
        raise UnsupportedMeans("mac", str(mac))
    if cipher and CIPHERS[cipher].key_size > MACS[mac].size:
        raise UnsupportedMeans("mac", f"{mac} is too short for cipher {cipher}")
    if compression and compression not in ZIPS:
        raise UnsupportedMeans("zip", str(compression))


def inspect_credential(key: MungeKey, text: str | None) -> Credential:
    """Decode a MUNGE credential and verify its MAC, ignoring its age and restrictions.

    This suits tools and tests, but is not enough to authenticate a sender.
    """
    keys = key.get_keys()
    for accepted in keys:
        if core is not None and (fields := core.munge_open(accepted.cipher_key, accepted.mac_key, text)) is not None:
            return Credential(*fields)
    raw = _unarmor(text)
    for accepted in keys[1:]:
        with contextlib.suppress(ForgedCredential):
            return _decode_credential(accepted, raw)
    return _decode_credential(keys[0], raw)


def get_credential_serial(text: str | None) -> str:
    """Return a MUNGE credential's unique id: the start of its MAC, independent of the text encoding.

    The credential is not verified. Raises MalformedCredential.
    """
    serial: str | None = None if core is None else core.munge_serial(text)
    if serial is not None:
        return serial
    _, mac, _ = _split_credential(_unarmor(text))
    return binascii.b2a_base64(mac[:16], newline=False).decode().rstrip("=")


def _unarmor(text: str | None) -> bytes:
    """Return the binary data inside a `MUNGE:<base64>:` string. Raises MalformedCredential."""
    if text is None or not text.startswith(_PREFIX):
        raise MalformedCredential("not a MUNGE credential")
    end = text.find(_SUFFIX, len(_PREFIX))
    if end < 0:
        raise MalformedCredential("the MUNGE credential has no terminator")
    try:
        return binascii.a2b_base64(text[len(_PREFIX) : end], strict_mode=True)
    except ValueError as error:
        raise MalformedCredential(f"the MUNGE credential is not valid base64: {error}") from error


def _split_credential(raw: bytes) -> tuple[bytes, bytes, bytes]:
    """Split a binary MUNGE credential into (plaintext header with IV, MAC, encrypted remainder)."""
    if len(raw) < 5:
        raise MalformedCredential("the MUNGE credential is truncated")
    if raw[0] != _VERSION:
        raise UnsupportedMeans("version", str(raw[0]))
    cipher, mac_type, compression, realm_size = raw[1:5]
    check_algorithms(cipher, mac_type, compression)
    outer_size = 5 + realm_size + (CIPHERS[cipher].block_size if cipher else 0)
    mac_end = outer_size + MACS[mac_type].size
    return raw[:outer_size], raw[outer_size:mac_end], raw[mac_end:]


def _decode_credential(key: MungeKey, raw: bytes) -> Credential:
    """Decrypt a binary MUNGE credential, verify its MAC and parse it."""
    outer, mac, inner = _split_credential(raw)
    cipher, mac_type, compression, realm_size = outer[1:5]
    block_cipher = CIPHERS[cipher] if cipher else None
    digest = MACS[mac_type].digest
    if block_cipher is not None:
        inner = _decrypt(
            block_cipher, digest(key.cipher_key, mac)[: block_cipher.key_size], outer[-block_cipher.block_size :], inner
        )
    if not hmac.compare_digest(digest(key.mac_key, outer + inner), mac):
        raise ForgedCredential("credential was not made with this cluster's MUNGE key")
    if compression:
        try:
            inner = decompress(compression, inner, _MAX_INNER_BYTES)
        except ValueError as error:
            raise MalformedCredential(f"invalid compressed MUNGE credential: {error}") from error
    return _parse_inner(inner, realm=raw[5 : 5 + realm_size], mac=mac, algorithms=(cipher, mac_type, compression))


def _decrypt(block_cipher: BlockCipher, secret: bytes, iv: bytes, ciphertext: bytes) -> bytes:
    """Decrypt the encrypted part of a MUNGE credential, then check and remove the padding."""
    if not ciphertext or len(ciphertext) % block_cipher.block_size:
        raise MalformedCredential("the MUNGE credential is truncated")
    padded = block_cipher.decrypt(secret, iv, ciphertext)
    pad = padded[-1]
    if not 1 <= pad <= block_cipher.block_size or padded[-pad:] != padded[-1:] * pad:
        raise ForgedCredential("credential was not made with this cluster's MUNGE key")
    return padded[:-pad]


def _parse_inner(inner: bytes, realm: bytes, mac: bytes, algorithms: tuple[int, int, int]) -> Credential:
    """Parse a MUNGE credential's decrypted and decompressed data: times, ids, restrictions and payload."""
    try:
        addr_end = _SALT_BYTES + 1 + inner[_SALT_BYTES]
        encoded_s, ttl_s, uid, gid, for_uid, for_gid = _INNER.unpack_from(inner, addr_end)
        (size,) = _U32.unpack_from(inner, addr_end + _INNER.size)
    except (StructError, IndexError) as error:
        raise MalformedCredential("the MUNGE credential is truncated") from error
    payload = inner[addr_end + _INNER.size + 4 :]
    if len(payload) != size:
        raise MalformedCredential("the MUNGE credential has a wrong payload length")
    addr = inner[_SALT_BYTES + 1 : addr_end]
    return Credential(uid, gid, payload, encoded_s, ttl_s, for_uid, for_gid, addr, realm, mac, algorithms)
