"""FLURM's programs take arguments, variables and file names as the bytes they are, whatever the locale says.

On the wire texts are UTF-8, and what is none stays as it is. Python does the same only in its UTF-8 mode or in such a
locale; in any other, `ä` would reach a job as other bytes than were typed.
"""

import contextlib
import fcntl
import io
import os
import sys


def speak_utf8() -> None:
    """Begin this program anew in that mode where it takes that, and have it print whatever it is given."""
    if sys.getfilesystemencoding() != "utf-8" and "utf8" not in sys._xoptions:
        os.execv(sys.executable, [sys.orig_argv[0], "-X", "utf8", *sys.orig_argv[1:]])  # noqa: S606 this program
    _take_back_locale()
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # closed by who has started it: the next socket would get its number
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115
    if fcntl.fcntl(2, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:  # where it was closed, bash puts its script there
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
    if isinstance(sys.stdout, io.TextIOWrapper):  # PYTHONIOENCODING counts even in that mode
        sys.stdout.reconfigure(encoding="utf-8", errors="surrogateescape")


def _take_back_locale() -> None:
    """In the C locale Python sets LC_CTYPE to one with UTF-8 (PEP 538). Jobs are to get what their user has set."""
    if "LC_CTYPE" not in os.environ:
        return
    with contextlib.suppress(OSError), open("/proc/self/environ", "rb") as file:
        inherited = dict(each.partition(b"=")[::2] for each in file.read().split(b"\0"))
        if b"LC_CTYPE" in inherited:
            os.environb[b"LC_CTYPE"] = inherited[b"LC_CTYPE"]
        else:
            del os.environ["LC_CTYPE"]
