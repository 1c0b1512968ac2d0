"""Files that people write for a command, as whichever editor has saved them."""

from __future__ import annotations

import codecs
import os

__all__ = ["text_of"]


def text_of(data: bytes) -> str:
    """Without a byte order mark, and with plain ends of lines; bytes that are no UTF-8 stay as they are."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = data.decode("utf-16", errors="replace")
    else:
        text = os.fsdecode(data.removeprefix(codecs.BOM_UTF8))
    return text.replace("\r\n", "\n").replace("\r", "\n")
