"""JSON that is followed by its CRC-32, with a space for each 0 bit and a tab for each 1.

Any JSON parser still reads it, so a stored record keeps its format. Text without the seal, as release 0.5.0 wrote, is
accepted unchecked. No damage to a few bytes can remove a seal and also change the text.
"""

import json
import zlib
from typing import Any

_BLANKS = bytes.maketrans(b"01", b" \t")


def dumps(value: object) -> bytes:
    """Return a value's sealed text."""
    text = json.dumps(value).encode()
    return text + _seal(text)


def loads(data: bytes) -> Any:
    """Return the value in some text. Raises ValueError."""
    text = data.rstrip()
    if is_sealed(data) and data != text + _seal(text):
        raise ValueError("it does not match its checksum")
    return json.loads(text)


def is_sealed(data: bytes) -> bool:
    """Return whether some text has a checksum."""
    return data[-2:].isspace()


def _seal(text: bytes) -> bytes:
    return f"{zlib.crc32(text):032b}".encode().translate(_BLANKS)
