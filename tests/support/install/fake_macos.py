"""A Python that imitates macOS: Linux-only APIs are removed and a few documented macOS ones emulated.

`create_macos_python(directory)` creates it. Child processes started through `sys.executable` imitate macOS too.
"""

import ctypes
import errno
import fcntl
import importlib
import os
import re
import socket
import struct
import sys
import types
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
"""A pattern for the Linux-only names of each module."""
_F_FULLFSYNC, _SO_NWRITE = 51, 0x1024


def create_macos_python(directory: Path) -> Path:
    """Create a virtualenv that imitates macOS and shares this one's packages. Return its interpreter."""
    import sysconfig
    import venv

    venv.create(directory, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(directory)}))
    (packages / "fake_macos.py").symlink_to(__file__)
    current_packages = sysconfig.get_path("purelib")
    (packages / "mac.pth").write_text(
        f"import site; site.addsitedir({current_packages!r}); import fake_macos as m; m.activate()\n"
    )
    return directory / "bin" / "python"


def activate() -> None:
    """Make this process imitate macOS.

    psutil has its own macOS backend, so it may keep reading /proc through a differently spelled path.
    """
    import psutil

    import flurm.portable

    if not flurm.portable.IS_LINUX:
        return
    flurm.portable.IS_LINUX = False
    psutil.PROCFS_PATH = "/./proc"
    _emulate_macos_apis()
    import selectors

    # The default selector stands in for macOS's, whose kqueue is also a descriptor that can be polled.
    selectors.select = types.SimpleNamespace(**vars(selectors.select))
    del selectors.EpollSelector
    for name, pattern in LINUX_ONLY.items():
        module = importlib.import_module(name)
        for attribute in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, attribute)
    sys.addaudithook(_block_linux_only)
    stat, sysconf = os.stat, os.sysconf
    os.stat = lambda path, **kwargs: _block_linux_only("open", (path,)) or stat(path, **kwargs)
    os.supports_dir_fd.add(os.stat), os.supports_fd.add(os.stat), os.supports_follow_symlinks.add(os.stat)
    os.sysconf = lambda name: sysconf(name.replace("SC_AVPHYS_PAGES", "none of a Mac's"))


def _block_linux_only(event: str, arguments: tuple) -> None:
    """Audit hook that hides /proc, /sys, /dev/shm, abstract sockets and Linux-only C functions."""
    if event == "ctypes.dlsym" and arguments[1] in ("prctl", "syscall", "unshare"):
        raise AttributeError(arguments[1])
    if event in ("socket.connect", "socket.bind"):
        path = arguments[1]
    elif event in ("open", "os.listdir", "os.scandir", "os.chmod", "os.chown"):
        path = arguments[0]
    else:
        return
    if isinstance(path, str | bytes | os.PathLike) and re.match(r"/(proc|sys|dev/shm)(/|$)|\0", os.fsdecode(path)):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def _emulate_macos_apis() -> None:
    getsockopt, accept, real_fcntl = socket.socket.getsockopt, socket.socket.accept, fcntl.fcntl
    peercred = socket.SO_PEERCRED

    def macos_getsockopt(self, level, name, *size):
        if self.family == socket.AF_UNIX and level == 0:
            pid, uid, gid = struct.unpack("iII", getsockopt(self, socket.SOL_SOCKET, peercred, 12))
            return {1: struct.pack("IIh16I", 0, uid, 1, gid, *[0] * 15), 2: struct.pack("i", pid)}[name]
        if (level, name) == (socket.SOL_SOCKET, _SO_NWRITE):
            return ctypes.c_int.from_buffer_copy(fcntl.ioctl(self, 0x5411, bytes(4))).value
        if level == socket.SOL_SOCKET and name in (peercred, 59):
            raise OSError(errno.ENOPROTOOPT, os.strerror(errno.ENOPROTOOPT))
        return getsockopt(self, level, name, *size)

    def macos_accept(self):
        connection, peer = accept(self)
        if self.gettimeout() == 0:  # macOS inherits O_NONBLOCK, unknown to Python
            os.set_blocking(connection.fileno(), False)
        return connection, peer

    socket.socket.getsockopt, socket.socket.accept = macos_getsockopt, macos_accept
    fcntl.F_FULLFSYNC = _F_FULLFSYNC
    fcntl.fcntl = lambda file, command, *args: (
        os.fsync(file) if command == _F_FULLFSYNC else real_fcntl(file, command, *args)
    )
