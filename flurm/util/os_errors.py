"""One-line, human-readable descriptions of OS errors and other exceptions."""

import errno
import re

NO_THREAD_MESSAGE = "can't start new thread"
"""Python's error message when it cannot create a thread."""
_EXHAUSTION_ERRNOS = (errno.EAGAIN, errno.EMFILE, errno.ENFILE, errno.ENOMEM)


def is_resource_exhausted(error: BaseException) -> bool:
    """Return whether an error is a temporary shortage of processes, threads, descriptors or memory."""
    return error.errno in _EXHAUSTION_ERRNOS if isinstance(error, OSError) else str(error) == NO_THREAD_MESSAGE


def format_os_error(error: OSError) -> str:
    """Format an OSError with its path or address, if any: `/var/lib/flurm: Permission denied`."""
    paths = [str(path) for path in (error.filename, error.filename2) if path is not None]
    return ": ".join([*paths, error.strerror or str(error)])


def describe_error(error: BaseException) -> str:
    """Return an exception's message for users, without its class name.

    If the message is empty, return the class name split into lower-case words.
    """
    if isinstance(error, OSError) and (text := format_os_error(error)):
        return text
    if isinstance(error, KeyError) and error.args:
        return f"{error} was not found"
    if isinstance(error, SystemExit):
        return f"exited with status {error.code or 0}"
    return str(error) or " ".join(re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+", type(error).__name__)).lower()
