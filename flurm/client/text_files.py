"""Reading of the text files that users name in a command's options."""

from __future__ import annotations

from pathlib import Path

from flurm.client.errors import CommandError

__all__ = ["read_text_file"]


def read_text_file(path: str) -> str:
    """Return a UTF-8 file's text, with bytes of other encodings preserved. Raises OSError or CommandError."""
    text = Path(path).read_text("utf-8-sig", "surrogateescape")
    if "\0" in text:
        raise CommandError(f"{path} is not UTF-8 text: it contains a NUL byte. Save it as UTF-8")
    return text
