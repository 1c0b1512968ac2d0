"""Reading of the text files that users name in a command's options."""

import re
from pathlib import Path

from flurm.client.errors import CommandError


def read_text_file(path: str) -> str:
    """Return a UTF-8 file's text, with bytes of other encodings preserved. Raises OSError or CommandError."""
    return require_utf8(Path(path).read_text("utf-8-sig", "surrogateescape"), path)


def require_utf8(text: str, path: str) -> str:
    """Return a file's text, unless it is binary or was saved as UTF-16. Raises CommandError."""
    if "\0" in text:
        raise CommandError(f"{path} is not UTF-8 text: it contains a NUL byte. Save it as UTF-8")
    return text


def to_unix_text(text: str) -> str:
    """Remove a script's byte order mark and convert its line endings. A carriage return inside a line is kept."""
    has_mac_endings = "\r" in text.lstrip().partition("\n")[0].rstrip("\r")
    return re.sub(r"\r\n?" if has_mac_endings else r"(?<!\r)\r++\n", "\n", text.removeprefix("\ufeff"))
