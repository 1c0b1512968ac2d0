"""How one machine sees a directory, and whether two machines see the very same one.

A path proves nothing, since each machine may have its own clone there. Under one kernel, the device and inode numbers
identify a directory. A network file system has another device number on each machine, but shows the inode numbers and
change times of its server, which no copy keeps. Nothing is written, so this also works for a read-only directory.

Run as a program, this module answers one `look` request on stdin, as the user that it names.
"""

import contextlib
import os
import re
import zlib
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any, NamedTuple

from flurm.portable.machine import boot_id

MAX_MARKED_ENTRIES = 8
VIEW_PATTERN = r"([0-9a-f]{0,32}):([0-9]{1,20}):([0-9]{1,20}):([01]):((?:[0-9a-f]{8}){0,9})"
NETWORK_FILE_SYSTEMS = frozenset({
    "9p", "afs", "beegfs", "ceph", "cifs", "fuse.ceph-fuse", "fuse.glusterfs", "fuse.juicefs", "fuse.mfs", "fuse.sshfs",
    "gfs2", "gpfs", "lustre", "nfs", "nfs4", "ocfs2", "panfs", "smb3", "virtiofs", "wekafs",
})  # fmt: skip


class View(NamedTuple):
    """The identity of a directory on one machine."""

    kernel: str
    device: int
    inode: int
    is_network: bool
    marks: frozenset[str]
    """Checksums of the inode numbers and change times of the directory and of some entries. A write changes one."""

    def encode(self) -> str:
        """Return the text that `parse` reads."""
        return f"{self.kernel}:{self.device}:{self.inode}:{self.is_network:d}:{''.join(sorted(self.marks))}"

    @classmethod
    def parse(cls, text: str) -> View | None:
        """Return the view in the result of `encode`, or None for any other text."""
        if not (match := re.fullmatch(VIEW_PATTERN, text)):
            return None
        return cls(match[1], int(match[2]), int(match[3]), match[4] == "1", frozenset(re.findall(".{8}", match[5])))

    def shows(self, other: View) -> bool:
        """Return whether this is a view of the same directory as another."""
        is_shared = (self.is_network or other.is_network) and not self.marks.isdisjoint(other.marks)
        return self.inode == other.inode and (self._is_on_device_of(other) or is_shared)

    def still_shows(self, other: View) -> bool:
        """Return whether a machine that had the directory has kept its mount. The directory may have been replaced."""
        return self.is_network or self._is_on_device_of(other) or (other.is_network and self.inode == other.inode)

    def _is_on_device_of(self, other: View) -> bool:
        return bool(self.kernel) and (self.kernel, self.device) == (other.kernel, other.device)


def view_of(path: str) -> View | None:
    """Return this machine's view of a directory, or None if the caller cannot enter it."""
    try:
        marks = _mark_entries(path)  # Opening the directory also refreshes an NFS client's cached attributes.
        status = os.stat(f"{path}/.")  # noqa: PTH116
    except OSError, ValueError:
        return None
    marks.add(_mark(status))
    kernel = boot_id().replace("-", "")[:16]
    return View(kernel, status.st_dev, status.st_ino, _is_network(status.st_dev), frozenset(marks))


def _mark_entries(path: str) -> set[str]:
    marks = set()
    with contextlib.suppress(PermissionError), os.scandir(path) as entries:
        for entry in islice(entries, MAX_MARKED_ENTRIES):
            # The entry may be a mount point, whose server may hang, so only files are examined.
            with contextlib.suppress(OSError):
                if not entry.is_dir(follow_symlinks=False):
                    marks.add(_mark(entry.stat(follow_symlinks=False)))
    return marks


def _mark(status: os.stat_result) -> str:
    return f"{zlib.crc32(b'%d %d' % (status.st_ino, status.st_ctime_ns // 1000)):08x}"  # SMB rounds times.


def _is_network(device: int) -> bool:
    try:
        with open("/proc/self/mountinfo", "rb") as file:
            return file_system_type(file.read(), device) in NETWORK_FILE_SYSTEMS
    except OSError:
        return False


def file_system_type(mountinfo: bytes, device: int) -> str:
    """Return the type of a device's file system in the text of /proc/self/mountinfo, or "" if it is not listed."""
    match = re.search(rb"(?m)^\d+ \d+ %d:%d .*? - (\S+)" % (os.major(device), os.minor(device)), mountinfo)
    return os.fsdecode(match[1]) if match else ""


def is_home(directory: str, home: str) -> bool:
    """Return whether a directory is the home directory itself, under any name."""
    with contextlib.suppress(OSError, ValueError):
        return home.startswith("/") and os.path.samefile(directory, home)  # noqa: PTH121
    return False


def names_file_in(home: str, words: Iterable[str]) -> bool:
    """Return whether one of the words of a command line that runs in the home directory is a path that exists in it."""
    roots = {home.rstrip("/") + "/", os.path.realpath(home).rstrip("/") + "/"}
    for word in words:
        relative = re.sub(r"^(~|\$HOME|\$\{HOME\}|\$PWD|\$\{PWD\})/+", "", word)
        path = os.path.normpath(os.path.join(home, relative))  # noqa: PTH118
        if path.startswith(tuple(roots)) and _exists(path):
            return True
    return False


def _exists(path: str) -> bool:
    if os.path.lexists(path):
        return True
    if "\0" in path or not re.search(r"[*?\[]", path):
        return False
    import glob  # Most commands need no pattern.

    return next(glob.iglob(path), None) is not None  # noqa: PTH207


def look(request: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a `protocol.extensions.Sighting` for those of its request and the user's `home`."""
    path, home, words = request["path"], request["home"], request["words"]
    for other in request["homes"]:  # A job's paths move in the same way (`flurm.node.daemon.job_user`).
        if f"{path}/".startswith(f"{other}/") and home and _is_missing(other):
            path = home + path.removeprefix(other)
            break
    if (view := view_of(path)) is None:
        return {}
    is_unneeded = words is not None and is_home(path, home) and not names_file_in(home, words)
    return {"view": view.encode(), "is_needed": not is_unneeded}


def _is_missing(path: str) -> bool:
    try:
        os.stat(path)  # noqa: PTH116
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def prepare_look() -> Callable[[dict[str, Any]], dict[str, Any]]:
    """Return `look`, after loading what it needs. The user that it runs as may be unable to read Python's modules."""
    import glob  # noqa: F401

    return look


def _main() -> None:
    import json
    import signal
    import sys

    request, answer = json.load(sys.stdin), prepare_look()
    signal.alarm(request["timeout_s"])
    if os.geteuid() == 0 and request["uid"]:
        os.setgroups(request["gids"])
        os.setgid(request["gid"])
        os.setuid(request["uid"])
    json.dump(answer(request), sys.stdout)


if __name__ == "__main__":
    _main()
