"""How a daemon lives among a site's scripts, as Slurm's own daemons do: detached, named, one for each pid file.

Detaching forks twice, so that the daemon is in a session of its own and can never get a terminal. The caller's process
waits until the daemon says that it serves (exit status 0) or ends without having said so (1): what went wrong stands
on the caller's standard error by then, the one of its streams that the daemon keeps until it serves.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import pwd
import signal
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TextIO

from flurm.cli.daemons.early_signals import WITHOUT_EFFECT, has_come
from flurm.portable.files import chown
from flurm.portable.processes import signal_one
from flurm.storage import trusted_paths
from flurm.threads import helper

__all__ = [
    "DaemonError",
    "PidFile",
    "User",
    "detach",
    "keep_files_from_others",
    "on_signals",
    "prepare",
    "set_process_name",
    "stay",
    "told_to_systemd",
]

OLD_DAEMON_S = 60.0
_POLL_S = 0.02
_PIPE_BYTES = 4096
"""So much a pipe takes before anybody reads."""
_FLOCK = struct.Struct("hhqqi4x")
"""`struct flock` of fcntl(2)."""


class DaemonError(Exception):
    """The daemon cannot live here; the text says why and what to do."""


class User:
    """Whom a daemon becomes: SlurmUser, or SlurmdUser. Raises DaemonError for one that does not exist."""

    def __init__(self, name: str, key: str) -> None:
        self.name, self.key = name, key
        try:
            entry = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
        except KeyError:
            raise DaemonError(
                f"{key}={name}: there is no such user on this host; create the user, or configure a different one"
            ) from None
        self.uid, self.gid = entry.pw_uid, entry.pw_gid

    @property
    def is_other(self) -> bool:
        """Whether this process is somebody else."""
        return self.uid != os.geteuid()

    def check(self, code: tuple[Path, ...] = ()) -> None:
        """Raises DaemonError where this process can never become that user, or that user may not read the code."""
        if not self.is_other:
            return
        if os.geteuid() != 0:
            who = pwd.getpwuid(os.geteuid()).pw_name
            advice = "start it as root or that user"
            raise DaemonError(f"the daemon was started by {who}, who cannot become {self.key}={self.name}: {advice}")
        self.try_out(lambda: self._check_reads(code))

    def _check_reads(self, code: tuple[Path, ...]) -> None:
        if not all(os.access(each, os.R_OK) for each in code):
            where = " and ".join(str(each.parent) for each in code)
            raise DaemonError(
                f"{self.key}={self.name} may not read {where}: install FLURM in a directory that all users can read"
            )

    def try_out(self, work: Callable[[], object]) -> None:
        """Have a process do the work that is that user for good, as a site's scripts need it. Only before threads.

        Raises DaemonError with the words of what the work raises.
        """
        reader, writer = os.pipe()
        if (child := os.fork()) == 0:
            try:
                self.become()
                work()
                os._exit(0)
            except BaseException as error:
                os.write(writer, str(error).encode(errors="backslashreplace")[:_PIPE_BYTES])
            finally:
                os._exit(1)
        with os.fdopen(reader, "rb", buffering=0) as answer, os.fdopen(writer, "wb"):
            status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
            os.set_blocking(reader, False)
            why = (answer.read() or b"").decode(errors="replace")
        if status:
            raise DaemonError(why or f"the startup check as {self.key}={self.name} exited with status {status}")

    def own(self, file: int) -> None:
        """Give an open file to that user."""
        if self.is_other and os.geteuid() == 0:
            trusted_paths.give(file, self.uid, self.gid)

    def make_directory(self, path: Path) -> None:
        """Make a directory with all above it where they are missing, and give that user what was made."""
        os.close(trusted_paths.make_directory(path, self._own_directory))

    def own_directory(self, path: Path) -> None:
        """Give that user a directory with all in it, made where it is missing. Links in it give the user nothing."""
        directory = trusted_paths.make_directory(path, self._own_directory)
        try:
            if self.is_other and os.geteuid() == 0:
                trusted_paths.give_all(directory, self.uid, self.gid)
        finally:
            os.close(directory)

    def _own_directory(self, directory: int) -> None:
        if self.is_other and os.geteuid() == 0:
            chown(directory, self.uid, self.gid)

    @contextlib.contextmanager
    def at_work(self) -> Iterator[None]:
        """Have that user's rights for a while, and no others, where its files are worked on. Only before threads."""
        if not self.is_other or os.geteuid() != 0:
            yield
            return
        groups, gid = os.getgroups(), os.getegid()
        os.initgroups(pwd.getpwuid(self.uid).pw_name, self.gid)
        os.setegid(self.gid)
        os.seteuid(self.uid)
        try:
            yield
        finally:
            os.seteuid(0)
            os.setegid(gid)
            os.setgroups(groups)

    def become(self) -> None:
        """Be that user from now on, all threads, with the groups that it has. There is no way back."""
        if self.is_other:
            os.initgroups(pwd.getpwuid(self.uid).pw_name, self.gid)
            os.setresgid(self.gid, self.gid, self.gid)
            os.setresuid(self.uid, self.uid, self.uid)


class PidFile:
    """The pid of the daemon, locked while it lives. Whoever starts another ends the one before, as in Slurm.

    Everybody may read the file, and so put a lock for reading on it. A daemon's is one for writing: the kernel tells
    which it is, and whose, so that no stranger keeps a daemon from starting and none is ended for a number in a file.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._handle = -1

    def take(self, told: Callable[[str], None], check: Callable[[], None] = lambda: None) -> None:
        """Write our pid. A daemon that holds the file, Slurm's own too, is ended first. Raises DaemonError.

        check: called where there is one to end, which goes on if that raises.
        """
        self._open()
        if self._holder()[0] == fcntl.F_WRLCK:
            check()
        deadline_s, asked = time.monotonic() + OLD_DAEMON_S, 0
        while not self._locked():
            kind, old = self._holder()
            if kind == fcntl.F_RDLCK:
                self._begin_anew(old)
                continue
            if old > 0 and old != asked and self._ask_to_end(old):
                told(f"killing old daemon [{old}]")
                asked = old
            if time.monotonic() > deadline_s:
                who = old if old > 0 else "unknown"
                raise DaemonError(f"{self.path}: the previous daemon, process {who}, did not exit")
            time.sleep(_POLL_S)
        os.ftruncate(self._handle, 0)
        os.pwrite(self._handle, f"{os.getpid()}\n".encode(), 0)
        with contextlib.suppress(PermissionError):  # the file is somebody else's, who lets us write
            os.fchmod(self._handle, 0o644)

    def give_to(self, user: User) -> None:
        """Let the user that the daemon becomes write the file."""
        user.own(self._handle)

    def remove(self) -> None:
        """Remove the file; where the daemon's user may not, empty it. Nothing happens where it was never taken."""
        if self._handle < 0:
            return
        with contextlib.suppress(OSError):
            os.ftruncate(self._handle, 0)
            if trusted_paths.is_at(self.path, self._handle):
                self.path.unlink()
        os.close(self._handle)
        self._handle = -1

    def _open(self) -> None:
        """Open the file; one that is made can be locked by nobody else before it is ours."""
        try:
            self._handle = trusted_paths.open_file(self.path, os.O_RDWR | os.O_CREAT)
        except OSError as error:
            raise DaemonError(f"cannot write the pid file {self.path}: {error.strerror}") from error

    def _begin_anew(self, reader: int) -> None:
        """Put a new file in the place of one that somebody has locked who can only read it."""
        try:
            if trusted_paths.is_at(self.path, self._handle):
                self.path.unlink()
        except OSError as error:
            raise DaemonError(
                f"process {reader} has locked {self.path}; stop that process, or remove the file"
            ) from error
        os.close(self._handle)
        self._open()

    def _locked(self) -> bool:
        """Whether the lock is ours. POSIX record locks, because that is what Slurm's daemons hold on theirs."""
        try:
            fcntl.lockf(self._handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            if error.errno not in (errno.EACCES, errno.EAGAIN):
                raise DaemonError(f"cannot lock the pid file {self.path}: {error.strerror}") from error
            return False
        if trusted_paths.is_at(self.path, self._handle):
            return True
        os.close(self._handle)  # the one before has removed the file that we hold
        self._open()
        return False

    def _holder(self) -> tuple[int, int]:
        """The kind of lock that keeps us from ours, and whose it is; 0 or less for a process that we cannot see."""
        wanted = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        kind, _, _, _, pid = _FLOCK.unpack(fcntl.fcntl(self._handle, fcntl.F_GETLK, wanted))
        return kind, pid

    def _ask_to_end(self, pid: int) -> bool:
        try:
            return signal_one(pid, signal.SIGTERM, lambda: self._holder() == (fcntl.F_WRLCK, pid))
        except PermissionError:
            raise DaemonError(
                f"the daemon is already running as process {pid}, and this user has no permission to stop it"
            ) from None


def detach() -> Callable[..., None]:
    """Go on as a daemon; in the caller's process this never returns. Call what is returned once the daemon serves, or
    with the caller's exit status where it never will."""
    reader, writer = os.pipe()
    if os.fork():
        os.close(writer)
        told = os.read(reader, 1)
        os._exit(told[0] if told else 1)
    os.close(reader)
    os.setsid()
    if os.fork():
        os._exit(0)
    complaints = _let_go_of_streams()
    return lambda status=0: _let_go_of_caller(complaints, writer, status)


def stay(status: int = 0) -> None:
    """What a daemon in the foreground calls once it serves: there is no caller to let go of."""


def told_to_systemd() -> Callable[[], None]:
    """What a service of Type=notify calls once it serves (sd_notify(3)); programs that it starts are not to do so.

    Raises DaemonError where systemd does not wait for it.
    """
    address = os.environ.pop("NOTIFY_SOCKET", "")
    if not address:
        raise DaemonError("--systemd: NOTIFY_SOCKET is not set; set Type=notify in the systemd unit")

    def tell() -> None:
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.sendto(b"READY=1", "\0" + address[1:] if address.startswith("@") else address)

    return tell


def _let_go_of_streams() -> TextIO:
    """Keep the caller's standard error as sys.stderr, and so that no program started meanwhile has any of the three."""
    sys.stdout.flush()
    sys.stderr.flush()
    complaints = os.fdopen(os.dup(2), "w", buffering=1, errors="backslashreplace")
    null = os.open(os.devnull, os.O_RDWR)
    for number in (0, 1, 2):
        os.dup2(null, number)
    os.close(null)
    sys.stderr = complaints
    return complaints


def _let_go_of_caller(complaints: TextIO, writer: int, status: int) -> None:
    sys.stderr = sys.__stderr__
    with contextlib.suppress(OSError):
        complaints.close()
    with contextlib.suppress(BrokenPipeError):
        os.write(writer, bytes([status]))
    os.close(writer)


def set_process_name(name: str) -> None:
    """Be called that by ps, pgrep and killall, whatever program this is."""
    with contextlib.suppress(OSError):
        Path("/proc/self/comm").write_text(name)


def prepare(nice: int) -> None:
    """What Slurm's daemons do to themselves: files that others may read, and a priority. Raises DaemonError."""
    os.umask(0o022)
    if nice:
        try:
            os.nice(nice)
        except OSError as error:
            raise DaemonError(f"cannot run at nice value {nice}: {error.strerror}") from error


def keep_files_from_others() -> None:
    """Let nobody else write what this program and the site's programs that it runs make, whatever its caller's umask.

    What root makes is for all users, who must get at the clients' slurm.conf and their scripts. Secrets have own modes.
    """
    callers = os.umask(0o022)
    if os.geteuid():
        os.umask(callers & 0o077 | 0o022)


def on_signals(actions: dict[signal.Signals, Callable[[], Any]]) -> None:
    """Act on signals in threads of their own: the main one may hold the very lock that an action needs.

    Those of `WITHOUT_EFFECT` end no daemon; jobs and programs have them as ever, which they would not if they were
    ignored here. One that was put off is acted on now.
    """

    def in_a_thread(number: int, frame: object) -> None:
        helper(f"handles the signal {signal.Signals(number).name}", actions[signal.Signals(number)]).start()

    for number in WITHOUT_EFFECT:
        signal.signal(number, lambda *_: None)
    for number in actions:
        signal.signal(number, in_a_thread)
        if has_come(number):
            in_a_thread(number, None)
