"""The ciphers, MACs and compression methods of MUNGE credentials.

A credential identifies each by a number, as listed by `munge --list-ciphers` and the related options. AES comes from
`cryptography`, and the legacy algorithms (Blowfish, CAST5, RIPEMD-160) from pycryptodome. Compressed data has a header
with a magic number and the uncompressed length.
"""

import bz2
import hmac
import importlib
import zlib
from collections.abc import Callable
from enum import IntEnum
from functools import cache, lru_cache
from struct import Struct
from struct import error as StructError
from typing import Any, NamedTuple


class CipherType(IntEnum):
    """MUNGE cipher ids. DEFAULT occurs only in requests to munged."""

    NONE = 0
    DEFAULT = 1
    BLOWFISH = 2
    CAST5 = 3
    AES128 = 4
    AES256 = 5


class MacType(IntEnum):
    """MUNGE message authentication code ids. DEFAULT occurs only in requests to munged."""

    DEFAULT = 1
    MD5 = 2
    SHA1 = 3
    RIPEMD160 = 4
    SHA256 = 5
    SHA512 = 6


class ZipType(IntEnum):
    """MUNGE compression ids. DEFAULT occurs only in requests to munged."""

    NONE = 0
    DEFAULT = 1
    BZLIB = 2
    ZLIB = 3


CipherFunction = Callable[[bytes, bytes, bytes], bytes]
"""Takes (key, IV, whole blocks) and returns the same number of blocks."""


class BlockCipher(NamedTuple):
    """A block cipher in CBC mode. Sizes are in bytes."""

    key_size: int
    block_size: int
    encrypt: CipherFunction
    decrypt: CipherFunction


class Mac(NamedTuple):
    """An HMAC algorithm. `digest(key, data)` returns `size` bytes."""

    size: int
    digest: Callable[[bytes, bytes], bytes]


def _make_aes_cipher(key_size: int) -> BlockCipher:
    """Return AES-CBC for a key size in bytes. The library loads lazily, as the C extension usually suffices."""

    @cache
    def load_library() -> tuple[Any, Any, Any]:
        """Import `cryptography` and return its (Cipher, AES algorithm, CBC mode) classes."""
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

        return Cipher, algorithms.AES128 if key_size == 16 else algorithms.AES256, modes.CBC

    def encrypt(key: bytes, iv: bytes, data: bytes) -> bytes:
        """Encrypt whole blocks with AES-CBC, without adding padding."""
        cipher, algorithm, mode = load_library()
        ciphertext: bytes = cipher(algorithm(key), mode(iv)).encryptor().update(data)
        return ciphertext

    def decrypt(key: bytes, iv: bytes, data: bytes) -> bytes:
        """Decrypt whole blocks with AES-CBC, without removing padding."""
        cipher, algorithm, mode = load_library()
        plaintext: bytes = cipher(algorithm(key), mode(iv)).decryptor().update(data)
        return plaintext

    return BlockCipher(key_size, 16, encrypt, decrypt)


def _make_legacy_cipher(name: str) -> BlockCipher:
    """Return a rarely used pycryptodome cipher in CBC mode, which is imported on first use."""

    def new_cipher(key: bytes, iv: bytes) -> Any:
        """Import the pycryptodome module and create a CBC cipher object."""
        module = importlib.import_module(f"Crypto.Cipher.{name}")
        return module.new(key, module.MODE_CBC, iv=iv)

    return BlockCipher(
        16,
        8,
        lambda key, iv, data: new_cipher(key, iv).encrypt(data),
        lambda key, iv, data: new_cipher(key, iv).decrypt(data),
    )


def _hmac_ripemd160(key: bytes, data: bytes) -> bytes:
    from Crypto.Hash import HMAC, RIPEMD160

    return HMAC.new(key, data, RIPEMD160).digest()


def _make_hmac(name: str, size: int) -> Mac:
    """Return the HMAC algorithm for the named hash."""
    # Avoid `hmac.digest`, which would release the GIL for a microsecond of work, four times per request.
    get_keyed_hmac = lru_cache(16)(lambda key: hmac.new(key, digestmod=name))

    def digest(key: bytes, data: bytes) -> bytes:
        """Return the HMAC of `data`, reusing the cached initial state for `key`."""
        mac = get_keyed_hmac(key).copy()
        mac.update(data)
        return mac.digest()

    return Mac(size, digest)


CIPHERS: dict[int, BlockCipher] = {
    CipherType.BLOWFISH: _make_legacy_cipher("Blowfish"),
    CipherType.CAST5: _make_legacy_cipher("CAST"),
    CipherType.AES128: _make_aes_cipher(16),
    CipherType.AES256: _make_aes_cipher(32),
}
MACS: dict[int, Mac] = {
    MacType.MD5: _make_hmac("md5", 16),
    MacType.SHA1: _make_hmac("sha1", 20),
    MacType.RIPEMD160: Mac(20, _hmac_ripemd160),
    MacType.SHA256: _make_hmac("sha256", 32),
    MacType.SHA512: _make_hmac("sha512", 64),
}
ZIPS = (ZipType.BZLIB, ZipType.ZLIB)

_HEADER = Struct(">II")
_MAGIC = 0xCACACACA


def compress(zip_type: int, data: bytes) -> bytes:
    """Compress `data` and prepend MUNGE's compression header. Callers should use it only if it is shorter."""
    compressed = zlib.compress(data) if zip_type == ZipType.ZLIB else bz2.compress(data)
    return _HEADER.pack(_MAGIC, len(data)) + compressed


def decompress(zip_type: int, data: bytes, limit: int) -> bytes:
    """Decompress data with a MUNGE compression header, up to `limit` bytes. Raises ValueError."""
    try:
        magic, size = _HEADER.unpack_from(data)
        if magic != _MAGIC or size > limit:
            raise ValueError("the MUNGE payload has a bad compression header")
        compressed = data[_HEADER.size :]
        if zip_type == ZipType.ZLIB:
            plain = zlib.decompressobj().decompress(compressed, size + 1)
        else:
            plain = bz2.BZ2Decompressor().decompress(compressed, size + 1)
    except (StructError, zlib.error, OSError, EOFError) as error:
        raise ValueError(f"the MUNGE payload cannot be decompressed: {error}") from error
    if len(plain) != size:
        raise ValueError("the decompressed MUNGE payload does not have its declared length")
    return plain
