"""Unix daemon helpers that behave like Slurm's: detaching, user switching, pid files and signals.

Detaching forks twice, so the daemon has its own session and cannot acquire a terminal. The original process exits with
0 when the daemon reports that it is serving, or with 1 if the daemon exits first. Until then the daemon keeps the
caller's stderr for startup errors.
"""

import contextlib
import errno
import fcntl
import os
import pwd
import signal
import struct
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TextIO

from flurm.cli.daemons.early_signals import NOOP_SIGNALS, take_pending_signal
from flurm.portable import trusted_paths
from flurm.portable.files import chown
from flurm.portable.processes import send_signal
from flurm.util import systemd
from flurm.util.threads import background_thread

OLD_DAEMON_TIMEOUT_S = 60.0
_POLL_S = 0.02
_PIPE_BYTES = 4096
"""The number of bytes that can be written to a pipe without waiting for a reader."""
_FLOCK = struct.Struct("hhqqi4x")
"""`struct flock` of fcntl(2)."""


class DaemonError(Exception):
    """The daemon cannot start on this host. The message gives the reason and a fix."""


class DaemonUser:
    """The user that a daemon runs as, such as SlurmUser or SlurmdUser.

    `key` names the setting in error messages. Raises DaemonError if the user does not exist.
    """

    def __init__(self, name: str, key: str) -> None:
        """Look up the user by name or numeric UID, without switching to it.

        `key` is the setting that names the user, such as "SlurmUser", for error messages. Raises DaemonError if the
        user does not exist.
        """
        self.name, self.key = name, key
        try:
            entry = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
        except KeyError:
            raise DaemonError(
                f"{key}={name}: there is no such user on this host; create the user, or configure a different one"
            ) from None
        self.uid, self.gid = entry.pw_uid, entry.pw_gid

    @property
    def needs_switch(self) -> bool:
        """Whether this user differs from the process's effective user."""
        return self.uid != os.geteuid()

    def check_can_become(self, code_paths: tuple[Path, ...] = ()) -> None:
        """Raise DaemonError unless the process can switch to this user and then read `code_paths`."""
        if not self.needs_switch:
            return
        if os.geteuid() != 0:
            current_user = pwd.getpwuid(os.geteuid()).pw_name
            advice = "start it as root or that user"
            raise DaemonError(
                f"the daemon was started by {current_user}, who cannot become {self.key}={self.name}: {advice}"
            )
        self.run_in_child(lambda: self._check_readable(code_paths))

    def _check_readable(self, code_paths: tuple[Path, ...]) -> None:
        """Raise DaemonError unless the current process can read all of `code_paths`."""
        if not all(os.access(path, os.R_OK) for path in code_paths):
            directories = " and ".join(str(path.parent) for path in code_paths)
            raise DaemonError(
                f"{self.key}={self.name} may not read {directories}: install FLURM in a directory that all "
                "users can read"
            )

    def run_in_child(self, work: Callable[[], object]) -> None:
        """Call `work` in a forked child that has permanently switched to this user, as site scripts require.

        Use this only before threads are started. If `work` raises, raise DaemonError with its message.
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
        with os.fdopen(reader, "rb", buffering=0) as pipe, os.fdopen(writer, "wb"):
            status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
            os.set_blocking(reader, False)
            message = (pipe.read() or b"").decode(errors="replace")
        if status:
            raise DaemonError(message or f"the startup check as {self.key}={self.name} exited with status {status}")

    def chown_file(self, fd: int) -> None:
        """Make this user the owner of an open file, if the process is root."""
        if self.needs_switch and os.geteuid() == 0:
            trusted_paths.chown_file(fd, self.uid, self.gid)

    def make_directory(self, path: Path) -> None:
        """Create a directory and its missing parents, owned by this user."""
        os.close(trusted_paths.make_directory(path, self._chown_directory))

    def chown_tree(self, path: Path) -> None:
        """Make this user the owner of a directory and its contents, creating it if necessary.

        Links in the directory cannot give the user ownership of other files.
        """
        directory = trusted_paths.make_directory(path, self._chown_directory)
        try:
            if self.needs_switch and os.geteuid() == 0:
                trusted_paths.chown_tree(directory, self.uid, self.gid)
        finally:
            os.close(directory)

    def _chown_directory(self, directory: int) -> None:
        """Make this user the owner of an open directory descriptor, if the process is root."""
        if self.needs_switch and os.geteuid() == 0:
            chown(directory, self.uid, self.gid)

    @contextlib.contextmanager
    def impersonate(self) -> Iterator[None]:
        """Run the block with this user's effective IDs and groups. Use only before threads are started."""
        if not self.needs_switch or os.geteuid() != 0:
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
        """Permanently switch all threads of the process to this user and the user's groups."""
        if self.needs_switch:
            os.initgroups(pwd.getpwuid(self.uid).pw_name, self.gid)
            os.setresgid(self.gid, self.gid, self.gid)
            os.setresuid(self.uid, self.uid, self.uid)


class PidFile:
    """A daemon's pid file, locked while it runs. As in Slurm, a new daemon stops the previous one.

    Any user can read the file and so take a read lock, but only a daemon holds a write lock. The lock's type and owner
    come from the kernel. Another user therefore cannot block startup, and no process is killed because of the file's
    contents.
    """

    def __init__(self, path: Path) -> None:
        """Record the pid file's path, without opening or locking the file."""
        self.path = path
        self._fd = -1

    def acquire(self, report: Callable[[str], None], check: Callable[[], None] = lambda: None) -> None:
        """Lock the file and write this process's PID, first stopping any FLURM or Slurm daemon that holds it.

        `check` is called before a daemon is stopped. If it raises, that daemon keeps running. Raises DaemonError.
        """
        self._open()
        if self._conflicting_lock()[0] == fcntl.F_WRLCK:
            check()
        deadline_s, signalled_pid = time.monotonic() + OLD_DAEMON_TIMEOUT_S, 0
        while not self._try_lock():
            lock_type, holder_pid = self._conflicting_lock()
            if lock_type == fcntl.F_RDLCK:
                self._recreate(holder_pid)
                continue
            if holder_pid > 0 and holder_pid != signalled_pid and self._terminate_holder(holder_pid):
                report(f"killing old daemon [{holder_pid}]")
                signalled_pid = holder_pid
            if time.monotonic() > deadline_s:
                pid_text = holder_pid if holder_pid > 0 else "unknown"
                raise DaemonError(f"{self.path}: the previous daemon, process {pid_text}, did not exit")
            time.sleep(_POLL_S)
        self._write_pid()

    def reacquire(self, report: Callable[[str], None]) -> None:
        """Take the file again after `execve` has released its lock, and only report a failure.

        The daemon may have lost the privileges to replace the file. Its state or spool directory is still locked.
        """
        try:
            self.acquire(report)
        except (DaemonError, OSError) as error:
            report(f"continuing without a lock on the pid file: {error}")
            if self._fd >= 0 and self._conflicting_lock()[0] != fcntl.F_WRLCK:
                with contextlib.suppress(OSError):
                    self._write_pid()

    def _write_pid(self) -> None:
        os.ftruncate(self._fd, 0)
        os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)
        with contextlib.suppress(PermissionError):  # The file is writable but belongs to another user.
            os.fchmod(self._fd, 0o644)

    def chown(self, user: DaemonUser) -> None:
        """Make `user` the file's owner, so that the daemon can still write it after switching users."""
        user.chown_file(self._fd)

    def remove(self) -> None:
        """Remove the file, or empty it if removal is not permitted. Do nothing if it was never acquired."""
        if self._fd < 0:
            return
        with contextlib.suppress(OSError):
            os.ftruncate(self._fd, 0)
            if trusted_paths.is_same_file(self.path, self._fd):
                self.path.unlink()
        os.close(self._fd)
        self._fd = -1

    def _open(self) -> None:
        """Open the file, creating it with a mode that keeps other users from locking it first."""
        self._fd = -1  # The caller has closed any previous descriptor.
        try:
            self._fd = trusted_paths.open_file(self.path, os.O_RDWR | os.O_CREAT)
        except OSError as error:
            raise DaemonError(f"cannot write the pid file {self.path}: {error.strerror}") from error

    def _recreate(self, reader_pid: int) -> None:
        """Replace a pid file on which another process holds a read lock."""
        try:
            if trusted_paths.is_same_file(self.path, self._fd):
                self.path.unlink()
        except OSError as error:
            raise DaemonError(
                f"process {reader_pid} has locked {self.path}; stop that process, or remove the file"
            ) from error
        os.close(self._fd)
        self._open()

    def _try_lock(self) -> bool:
        """Try to take a POSIX record lock, as Slurm's daemons do, and return whether that succeeded."""
        try:
            fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            if error.errno not in (errno.EACCES, errno.EAGAIN):
                raise DaemonError(f"cannot lock the pid file {self.path}: {error.strerror}") from error
            return False
        if trusted_paths.is_same_file(self.path, self._fd):
            return True
        os.close(self._fd)  # The previous daemon removed the file that was just locked.
        self._open()
        return False

    def _conflicting_lock(self) -> tuple[int, int]:
        """Return (lock type, PID) of the conflicting lock. The PID is 0 or less if the process is not visible."""
        query = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        lock_type, _, _, _, pid = _FLOCK.unpack(fcntl.fcntl(self._fd, fcntl.F_GETLK, query))
        return lock_type, pid

    def _terminate_holder(self, pid: int) -> bool:
        """Send SIGTERM to `pid` if it still holds the write lock, and return whether it was sent."""
        try:
            return send_signal(pid, signal.SIGTERM, lambda: self._conflicting_lock() == (fcntl.F_WRLCK, pid))
        except PermissionError:
            raise DaemonError(
                f"the daemon is already running as process {pid}, and this user has no permission to stop it"
            ) from None


def detach() -> Callable[..., None]:
    """Fork into the background and return a callback that lets the original process exit.

    Call it when the daemon is serving, or with an exit status if startup failed. This function never returns in the
    original process.
    """
    reader, writer = os.pipe()
    if os.fork():
        os.close(writer)
        reply = os.read(reader, 1)
        os._exit(reply[0] if reply else 1)
    os.close(reader)
    os.setsid()
    if os.fork():
        os._exit(0)
    caller_stderr = _detach_streams()
    return lambda status=0: _release_parent(caller_stderr, writer, status)


def noop_notifier(status: int = 0) -> None:
    """Do nothing. This is the readiness callback of a foreground daemon, for which no parent waits."""


def make_systemd_notifier() -> Callable[[], None]:
    """Return a callback that reports readiness to systemd, as sd_notify(3) does.

    NOTIFY_SOCKET is removed from the environment so that child programs cannot use it. Raises DaemonError if it is not
    set.
    """
    if not systemd.claim_environment():
        raise DaemonError("--systemd: NOTIFY_SOCKET is not set; set Type=notify in the systemd unit")
    return systemd.notify_ready


def _detach_streams() -> TextIO:
    """Redirect descriptors 0 to 2 to /dev/null, and return a copy of the caller's stderr.

    The copy becomes sys.stderr and is not inherited by child programs.
    """
    sys.stdout.flush()
    sys.stderr.flush()
    caller_stderr = os.fdopen(os.dup(2), "w", buffering=1, errors="backslashreplace")
    null = os.open(os.devnull, os.O_RDWR)
    for number in (0, 1, 2):
        os.dup2(null, number)
    os.close(null)
    sys.stderr = caller_stderr
    return caller_stderr


def _release_parent(caller_stderr: TextIO, writer: int, status: int) -> None:
    """Let the process that started a detached daemon exit with `status`.

    Close the daemon's copy of that process's stderr, then send the status through the pipe `writer`.
    """
    sys.stderr = sys.__stderr__
    with contextlib.suppress(OSError):
        caller_stderr.close()
    with contextlib.suppress(BrokenPipeError):
        os.write(writer, bytes([status]))
    os.close(writer)


def set_process_name(name: str) -> None:
    """Set the process name that ps, pgrep and killall see."""
    with contextlib.suppress(OSError):
        Path("/proc/self/comm").write_text(name)


def set_umask_and_nice(nice: int) -> None:
    """Set umask 022 and the nice value, as Slurm's daemons do. Raises DaemonError."""
    os.umask(0o022)
    if nice:
        try:
            os.nice(nice)
        except OSError as error:
            raise DaemonError(f"cannot run at nice value {nice}: {error.strerror}") from error


def set_safe_umask() -> None:
    """Set a umask that keeps other users from writing files created by this process or its children.

    Root always gets 022, because all users must reach the clients' slurm.conf and their job scripts. Secret files have
    explicit modes.
    """
    inherited = os.umask(0o022)
    if os.geteuid():
        os.umask(inherited & 0o077 | 0o022)


def install_signal_handlers(actions: dict[signal.Signals, Callable[[], Any]]) -> None:
    """Run each signal's action in a new thread, including for signals deferred during startup.

    A thread is needed because the main thread may hold a lock that the action requires.
    """

    def handle_in_thread(number: int, frame: object) -> None:
        """Start a background thread that runs the action for the signal `number`."""
        background_thread(f"handles the signal {signal.Signals(number).name}", actions[signal.Signals(number)]).start()

    # Use an empty handler instead of SIG_IGN, which jobs and other child programs would inherit.
    for number in NOOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    for number in actions:
        signal.signal(number, handle_in_thread)
        if take_pending_signal(number):
            handle_in_thread(number, None)
