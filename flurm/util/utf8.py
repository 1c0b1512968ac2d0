"""Locale-independent handling of arguments, environment variables and file names.

Strings on the wire are UTF-8, and invalid bytes pass through unchanged. Python does the same only in UTF-8 mode or a
UTF-8 locale. Otherwise, `ä` would reach a job as different bytes than the user typed.
"""

import contextlib
import fcntl
import io
import os
import sys


def ensure_utf8_mode() -> None:
    """Re-execute the program in UTF-8 mode if necessary, and prepare the standard streams.

    Closed streams are opened on /dev/null, and stdout passes invalid bytes through.
    """
    if sys.getfilesystemencoding() != "utf-8" and "utf8" not in sys._xoptions:
        os.execv(sys.executable, [sys.orig_argv[0], "-X", "utf8", *sys.orig_argv[1:]])  # noqa: S606  # this program
    _restore_lc_ctype()
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # Closed by the parent. The next socket would take its descriptor.
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115
    if fcntl.fcntl(2, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:  # If fd 2 was closed, bash opens its script there.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
    if isinstance(sys.stdout, io.TextIOWrapper):  # PYTHONIOENCODING applies even in UTF-8 mode.
        sys.stdout.reconfigure(encoding="utf-8", errors="surrogateescape")


def _restore_lc_ctype() -> None:
    """Undo Python's coercion of LC_CTYPE in the C locale (PEP 538), so jobs inherit the user's value."""
    if "LC_CTYPE" not in os.environ:
        return
    with contextlib.suppress(OSError), open("/proc/self/environ", "rb") as file:
        inherited = dict(entry.partition(b"=")[::2] for entry in file.read().split(b"\0"))
        if b"LC_CTYPE" in inherited:
            os.environb[b"LC_CTYPE"] = inherited[b"LC_CTYPE"]
        else:
            del os.environ["LC_CTYPE"]
