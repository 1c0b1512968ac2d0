"""Decoding of user-written text files, whichever editor saved them."""

from __future__ import annotations

import codecs
import os

__all__ = ["decode_text_file"]


def decode_text_file(data: bytes) -> str:
    """Decode a file, dropping the byte order mark and normalizing newlines. Invalid UTF-8 is preserved."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = data.decode("utf-16", errors="replace")
    else:
        text = os.fsdecode(data.removeprefix(codecs.BOM_UTF8))
    return text.replace("\r\n", "\n").replace("\r", "\n")
