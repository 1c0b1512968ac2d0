"""A Python without what only Linux has, and with the few things that a Mac has in its place, by its manual.

`python_in(folder)` makes one. Whatever it starts by `sys.executable` is such a Python too.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import importlib
import os
import re
import socket
import struct
import sys
from pathlib import Path

LINUX_ONLY = {
    "os": r"O_PATH|O_TMPFILE|O_DIRECT|O_NOATIME|EFD_\w+|MFD_\w+|POSIX_FADV_\w+|P_PIDFD|eventfd\w*|pidfd_open"
    r"|memfd_create|fdatasync|posix_f\w+|sched_[gs]et\w+|[gs]etres[ug]id|\w+xattr|pipe2|waitid|splice|copy_file_range"
    r"|unshare|setns",
    "select": r"epoll|EPOLL\w*|POLLRDHUP",
    "signal": r"pidfd_send_signal|sigtimedwait|sigwaitinfo|SIGPWR|SIGRTM\w+",
    "socket": r"SO_PEERCRED|SO_PASSCRED|SOCK_NONBLOCK|SOCK_CLOEXEC|MSG_NOSIGNAL|MSG_CMSG_CLOEXEC|MSG_MORE"
    r"|SOCK_SEQPACKET|TCP_USER_TIMEOUT|TCP_KEEPIDLE|TCP_CORK|TCP_QUICKACK",
    "resource": r"prlimit|RUSAGE_THREAD",
    "fcntl": r"F_SETSIG|F_[GS]ETLEASE|F_[GS]ETPIPE_SZ",
    "time": r"CLOCK_BOOTTIME|pthread_getcpuclockid",
}
"""The names in each module."""
_F_FULLFSYNC, _SO_NWRITE = 51, 0x1024


def python_in(folder: Path) -> Path:
    """The interpreter of a new environment that has the packages of this one."""
    import sysconfig
    import venv

    venv.create(folder, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(folder)}))
    (packages / "like_a_mac.py").symlink_to(__file__)
    ours = sysconfig.get_path("purelib")
    (packages / "mac.pth").write_text(f"import site; site.addsitedir({ours!r}); import like_a_mac; like_a_mac.be()\n")
    return folder / "bin" / "python"


def be() -> None:
    """Make this process one. psutil, which has its own way on a Mac, goes on reading /proc, by another name."""
    import psutil

    import flurm.portable

    if not flurm.portable.IS_LINUX:
        return
    flurm.portable.IS_LINUX = False
    psutil.PROCFS_PATH = "/./proc"
    _as_a_mac_has_them()
    for name, pattern in LINUX_ONLY.items():
        module = importlib.import_module(name)
        for each in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, each)
    import selectors

    selectors.DefaultSelector = selectors.PollSelector
    sys.addaudithook(_refuse)
    stat, sysconf = os.stat, os.sysconf
    os.stat = lambda path, **more: _refuse("open", (path,)) or stat(path, **more)
    os.supports_dir_fd.add(os.stat), os.supports_fd.add(os.stat), os.supports_follow_symlinks.add(os.stat)
    os.sysconf = lambda name: sysconf(name.replace("SC_AVPHYS_PAGES", "none of a Mac's"))


def _refuse(event: str, arguments: tuple) -> None:
    if event == "ctypes.dlsym" and arguments[1] in ("prctl", "syscall", "unshare"):
        raise AttributeError(arguments[1])
    if event in ("socket.connect", "socket.bind"):
        place = arguments[1]
    elif event in ("open", "os.listdir", "os.scandir", "os.chmod", "os.chown"):
        place = arguments[0]
    else:
        return
    if isinstance(place, str | bytes | os.PathLike) and re.match(r"/(proc|sys|dev/shm)(/|$)|\0", os.fsdecode(place)):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), place)


def _as_a_mac_has_them() -> None:
    getsockopt, accept, control = socket.socket.getsockopt, socket.socket.accept, fcntl.fcntl
    peercred = socket.SO_PEERCRED

    def option(self, level, name, *size):
        if self.family == socket.AF_UNIX and level == 0:
            pid, uid, gid = struct.unpack("iII", getsockopt(self, socket.SOL_SOCKET, peercred, 12))
            return {1: struct.pack("IIh16I", 0, uid, 1, gid, *[0] * 15), 2: struct.pack("i", pid)}[name]
        if (level, name) == (socket.SOL_SOCKET, _SO_NWRITE):
            return ctypes.c_int.from_buffer_copy(fcntl.ioctl(self, 0x5411, bytes(4))).value
        if level == socket.SOL_SOCKET and name in (peercred, 59):
            raise OSError(errno.ENOPROTOOPT, os.strerror(errno.ENOPROTOOPT))
        return getsockopt(self, level, name, *size)

    def accepted(self):
        connection, peer = accept(self)
        if self.gettimeout() == 0:  # there it is handed down, and Python does not know
            os.set_blocking(connection.fileno(), False)
        return connection, peer

    socket.socket.getsockopt, socket.socket.accept = option, accepted
    fcntl.F_FULLFSYNC = _F_FULLFSYNC
    fcntl.fcntl = lambda file, what, *more: os.fsync(file) if what == _F_FULLFSYNC else control(file, what, *more)
