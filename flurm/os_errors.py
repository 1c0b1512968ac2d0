"""What the operating system refuses, and any other failure, in a line for people."""

from __future__ import annotations

import errno
import re

__all__ = ["NO_THREAD", "in_words", "is_shortage", "told"]

NO_THREAD = "can't start new thread"
"""Python's words."""
_SHORTAGES = (errno.EAGAIN, errno.EMFILE, errno.ENFILE, errno.ENOMEM)


def is_shortage(error: BaseException) -> bool:
    """Whether the system has no further process, thread or open file to give, which passes."""
    return error.errno in _SHORTAGES if isinstance(error, OSError) else str(error) == NO_THREAD


def told(error: OSError) -> str:
    """The file or address where there is one, and what the system says: `/var/lib/flurm: Permission denied`."""
    places = [str(each) for each in (error.filename, error.filename2) if each is not None]
    return ": ".join([*places, error.strerror or str(error)])


def in_words(error: BaseException) -> str:
    """Without the name of its class, which is for the log; where it says nothing, the words of that name."""
    if isinstance(error, OSError) and (said := told(error)):
        return said
    if isinstance(error, KeyError) and error.args:
        return f"{error} was not found"
    if isinstance(error, SystemExit):
        return f"exited with status {error.code or 0}"
    return str(error) or " ".join(re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+", type(error).__name__)).lower()
