"""Encodings of bitmaps, socket addresses and scaled floating-point numbers.

The compiled codecs call these functions. A reader takes a buffer and an offset and returns (value, end offset). It
raises ValueError for invalid data, and IndexError or struct.error at the end of the buffer. The codec converts these to
a DecodeError that names the field.
"""

import math
from ipaddress import IPv6Address, ip_address
from struct import Struct

import msgspec

_U16 = Struct(">H")
_U32 = Struct(">I")
_TWO_U32 = Struct(">II")
_PORT_LE = Struct("<H")
_IPV4 = Struct("<4BH")
_NO_BITS = 0xFFFFFFFE
_EMPTY_BITS = b"\0\0\0\0\0\0\0\x030x\0"
_DOUBLE_SCALE = 1_000_000.0
_INET, _INET6 = 2, 10
TOKEN_START = b"eyJ"
"""The prefix of every signed token: the base64 encoding of the `{"` that starts its JSON header."""


class Bits(msgspec.Struct, frozen=True):
    """A bitmap of `size` bits, stored in the integer `mask` with bit 0 as the least significant."""

    size: int = 0
    mask: int = 0

    def __bool__(self) -> bool:
        """Return True even if no bit is set, because only None stands for a missing bitmap."""
        return True


class Address(msgspec.Struct, frozen=True):
    """An IP address and port. The default value means "no address"."""

    host: str = ""
    port: int = 0
    family: int = -1

    def __post_init__(self) -> None:
        """Derive an omitted address family from `host`: IPv4, IPv6, or 0 if it is empty."""
        if self.family < 0:
            family = 0 if not self.host else _INET if ip_address(self.host).version == 4 else _INET6
            msgspec.structs.force_setattr(self, "family", family)


def read_bits(data: bytes, offset: int) -> tuple[Bits | None, int]:
    """Decode the bitmap at `offset` and return (bitmap or None, end offset)."""
    (size,) = _U32.unpack_from(data, offset)
    offset += 4
    if size == _NO_BITS:
        return None, offset
    (length,) = _U32.unpack_from(data, offset)
    offset += 4
    end = offset + length
    if length < 3 or data[end - 1] or data[offset : offset + 2] != b"0x":
        raise ValueError("the Slurm message has a bitmap without a hexadecimal mask")
    digits = data[offset + 2 : end - 1]
    mask = int(digits, 16) if digits else 0
    if len(digits) != (size + 3) // 4 or digits.translate(None, b"0123456789ABCDEF"):
        raise ValueError(f"bitmap of {size} bits has a mask of {len(digits)} digits")
    if mask >> size:
        raise ValueError(f"bitmap of {size} bits has bits beyond its size")
    return Bits(size, mask), end


def encode_bits(bitmap: Bits | None) -> bytes:
    """Encode a bitmap as its size and hexadecimal mask. Raises ValueError if the mask exceeds the size."""
    if bitmap is None:
        return b"\xff\xff\xff\xfe"
    size, mask = bitmap.size, bitmap.mask
    if mask < 0 or mask.bit_length() > size:
        raise ValueError(f"mask {mask:#x} does not fit into {size} bits")
    digits = (size + 3) // 4
    if not digits:
        return _EMPTY_BITS
    return b"%b0x%0*X\0" % (_TWO_U32.pack(size, digits + 3), digits, mask)


def to_bit_string(bitmap: Bits | None) -> str:
    """Return a bitmap as "0" and "1" characters, lowest bit first, for constant-time bit tests."""
    return "" if bitmap is None else format(bitmap.mask, "b")[::-1]


def read_address(data: bytes, offset: int) -> tuple[Address, int]:
    """Decode the socket address at `offset` and return (address, end offset).

    The port and an IPv4 address are byte-reversed, because Slurm converts them to network order twice.
    """
    (family,) = _U16.unpack_from(data, offset)
    offset += 2
    if family == _INET:
        d, c, b, a, port = _IPV4.unpack_from(data, offset)
        return Address(f"{a}.{b}.{c}.{d}", port, family), offset + 6
    if family != _INET6:
        return Address("", 0, family), offset
    (length,) = _U32.unpack_from(data, offset)
    if length != 16:
        raise ValueError(f"invalid IPv6 address length of {length} bytes")
    offset += 4
    (port,) = _PORT_LE.unpack_from(data, offset + 16)
    return Address(str(IPv6Address(data[offset : offset + 16])), port, family), offset + 18


def write_address(out: bytearray, address: Address) -> None:
    """Append an encoded socket address to `out`. Raises ValueError if the host is invalid for its family."""
    out += _U16.pack(address.family)
    if address.family == _INET:
        a, b, c, d = ip_address(address.host).packed
        out += _IPV4.pack(d, c, b, a, address.port)
    elif address.family == _INET6:
        out += _U32.pack(16)
        out += IPv6Address(address.host).packed
        out += _PORT_LE.pack(address.port)


def unscale_double(scaled: float) -> float:
    """Undo Slurm's scaling of a double by 1,000,000, such that re-encoding yields the same bits."""
    value = scaled / _DOUBLE_SCALE
    if value * _DOUBLE_SCALE == scaled:
        return value
    for neighbour in (math.nextafter(value, math.inf), math.nextafter(value, -math.inf)):
        if neighbour * _DOUBLE_SCALE == scaled:
            return neighbour
    return value
