"""A worker's connection to one launcher, which does the command's input and output.

The launcher sends a request: a header, then its arguments and environment as NUL-terminated strings, with descriptors
for its working directory and its lifeline. The worker then makes calls, each a kind and a value:

    ACCEPT                      The launcher stops timing out. No reply.
    WRITE_STDOUT, WRITE_STDERR  The value is the size of the data that follows. The reply is 0 or a negated errno.
    READ_STDIN                  The reply is a negated errno, or the size of all input, which follows.
    COMMIT                      The reply is 0.
    EXIT                        The value is the exit status. No reply.
    FORWARD_INTERRUPTS          The reply is 0. On SIGINT, the launcher then writes to the lifeline instead of exiting.

If the connection ends before a write or a COMMIT, the launcher runs the command in a fresh process. The worker waits
for the reply to COMMIT, so a change is made only after the launcher has given up that option. Installed launchers
outlast a release: any change to these messages needs a new `PROTOCOL`, here and in launcher.c. They run only Slurm's
commands, which never call FORWARD_INTERRUPTS.
"""

import contextlib
import errno
import fcntl
import io
import os
import signal
import socket
import struct
import sys
import threading
from collections.abc import Sequence
from typing import Any, TextIO

from flurm.client.caller import Caller

PROTOCOL = "1"
WRITE_STDOUT, WRITE_STDERR, ACCEPT, READ_STDIN, COMMIT, EXIT, FORWARD_INTERRUPTS = range(1, 8)
MAX_REQUEST_BYTES = 8 << 20
MAX_WRITE_BYTES = 1 << 20
MAX_HELD_BYTES = 1 << 16
REQUEST_TIMEOUT_S = 2.0
_HEADER, _CALL, _REPLY = struct.Struct("IIII"), struct.Struct("II"), struct.Struct("i")


class Declined(BaseException):
    """The worker abandons the command. Like KeyboardInterrupt, this passes the command's error handling."""


class Channel(Caller):
    """The launcher of the running command. Any of the command's threads may use it."""

    def __init__(self, connection: socket.socket, pid: int) -> None:
        """Take over a connection from the launcher with this PID."""
        self._connection, self._pid = connection, pid
        self._fds: list[int] = []
        self._is_watching = False
        self._terminals = 0
        self._held_errors = b""
        self._is_committed = self._is_declined = False
        self._is_calling = self._has_interrupt = self._forwards_interrupts = False
        self._lock = threading.RLock()

    def accept(self) -> tuple[list[bytes], list[bytes]]:
        """Adopt the launcher's directory and umask, and return its arguments and environment.

        Raises Declined or OSError.
        """
        self._connection.settimeout(REQUEST_TIMEOUT_S)
        header, self._fds, _, _ = socket.recv_fds(self._connection, _HEADER.size, 2)
        if len(header) != _HEADER.size or len(self._fds) != 2:
            raise Declined
        size, argc, umask, self._terminals = _HEADER.unpack(header)
        if size > MAX_REQUEST_BYTES:
            raise Declined
        words = self._receive(size).split(b"\0")[:-1]
        self._connection.settimeout(None)
        directory, lifeline = self._fds
        # When the launcher ends, the kernel sends SIGIO, which kills this process like the command that it stands for.
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
        self._is_watching = True
        self._send(_CALL.pack(ACCEPT, 0))
        os.fchdir(directory)
        os.close(self._fds.pop(0))
        os.umask(umask)
        return words[:argc], words[argc:]

    def open_streams(self) -> tuple[TextIO, TextIO, TextIO]:
        """Return the command's stdin, stdout and stderr, which encode and buffer as in a fresh process."""
        return wrap_streams([_RemoteFile(self, fd) for fd in range(3)])

    def session_id(self) -> int:
        return os.getsid(self._pid)

    def is_terminal(self, fd: int) -> bool:
        return bool(self._terminals >> fd & 1)

    @property
    def may_run_again(self) -> bool:
        return not self._is_committed

    def commit(self) -> None:
        with self._lock:
            if not self._is_committed:
                self.release_errors()
                self._call(COMMIT)

    def require_own_process(self) -> None:
        with self._lock:
            if not self._is_committed:
                self._is_declined = True
                raise Declined

    def receive_interrupts(self) -> None:
        with self._lock:
            signal.signal(signal.SIGIO, self._read_lifeline)
            self._forwards_interrupts = True
            fcntl.fcntl(self._fds[-1], fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
            self._call(FORWARD_INTERRUPTS)

    def _read_lifeline(self, *_: object) -> None:
        with contextlib.suppress(BlockingIOError):
            while os.read(self._fds[-1], 1):
                self._has_interrupt = True
            os._exit(0)  # The launcher has ended.
        if not self._is_calling:  # An exception would leave half of a message on the connection.
            self._deliver_interrupt()

    def _deliver_interrupt(self) -> None:
        if self._has_interrupt:
            self._has_interrupt = False
            signal.raise_signal(signal.SIGINT)

    def read_input(self) -> bytes:
        """Return all of the launcher's stdin. Raises OSError."""
        with self._lock:
            return self._receive(self._call(READ_STDIN))

    def write(self, fd: int, data: bytes) -> None:
        """Write to the launcher's stdout or stderr. Raises OSError."""
        with self._lock:
            # A warning must not rule out the fresh process, which would repeat it.
            if fd == WRITE_STDERR and not self._is_committed and len(self._held_errors) + len(data) <= MAX_HELD_BYTES:
                self._held_errors += data
                return
            self.release_errors()
            for start in range(0, len(data), MAX_WRITE_BYTES):
                self._call(fd, data[start : start + MAX_WRITE_BYTES])

    def release_errors(self) -> None:
        """Write the part of stderr that was held back. Raises OSError."""
        if data := self._held_errors:
            self._held_errors = b""
            self._call(WRITE_STDERR, data)

    def detach(self) -> None:
        """Leave the launcher's directory, and stop depending on its life."""
        if self._forwards_interrupts:
            signal.signal(signal.SIGIO, signal.SIG_DFL)
        os.chdir("/")
        if self._is_watching:
            fcntl.fcntl(self._fds[-1], fcntl.F_SETFL, 0)  # The launcher may still share this end of the lifeline.
        while self._fds:
            os.close(self._fds.pop())

    def close(self, status: int | None) -> None:
        """Make the launcher exit with `status`, or with None, fall back."""
        with self._connection:
            if status is not None and not self._is_declined:
                self._send(_CALL.pack(EXIT, status & 0xFF))

    def _call(self, kind: int, data: bytes = b"") -> int:
        if self._is_declined:  # Neither another thread nor a `finally` block may go on with the command.
            raise Declined
        self._is_calling = True
        try:
            self._send(_CALL.pack(kind, len(data)) + data)
            result: int = _REPLY.unpack(self._receive(_REPLY.size))[0]
            # Only now, because another thread may be about to send a change.
            self._is_committed |= kind not in (READ_STDIN, FORWARD_INTERRUPTS)
        finally:
            self._is_calling = False
        self._deliver_interrupt()
        if result == -errno.EINTR:  # The command has just got the signal, or ignores it.
            return 0
        if result < 0:
            raise OSError(-result, os.strerror(-result))
        return result

    def _send(self, data: bytes) -> None:
        try:
            self._connection.sendall(data)
        except OSError as error:
            raise Declined from error

    def _receive(self, size: int) -> bytes:
        parts = []
        try:
            while size:
                if not (part := self._connection.recv(min(size, MAX_WRITE_BYTES))):
                    raise Declined
                parts.append(part)
                size -= len(part)
        except OSError as error:
            raise Declined from error
        return b"".join(parts)


def wrap_streams(files: Sequence[io.RawIOBase]) -> tuple[TextIO, TextIO, TextIO]:
    """Return a stdin, stdout and stderr on raw files, with the encoding and buffering that Python gives its own."""
    streams = []
    for fd, (file, model) in enumerate(zip(files, (sys.__stdin__, sys.__stdout__, sys.__stderr__), strict=True)):
        assert model is not None
        buffer: Any = io.BufferedReader(file) if not fd else file if model.write_through else io.BufferedWriter(file)
        by_line = fd == 2 or file.isatty()
        streams.append(io.TextIOWrapper(buffer, model.encoding, model.errors, "\n", by_line, model.write_through))
    return streams[0], streams[1], streams[2]


class _RemoteFile(io.RawIOBase):
    """One of the launcher's standard streams."""

    def __init__(self, channel: Channel, fd: int) -> None:
        self.name, self._channel = fd, channel
        self._input: io.BytesIO | None = None

    def fileno(self) -> int:
        """Return the worker's own descriptor, which is /dev/null."""
        return self.name

    def isatty(self) -> bool:
        return self._channel.is_terminal(self.name)

    def readable(self) -> bool:
        return not self.name

    def writable(self) -> bool:
        return bool(self.name)

    def readinto(self, buffer: Any) -> int:
        if self._input is None:
            self._input = io.BytesIO(self._channel.read_input())
        return self._input.readinto(buffer)

    def write(self, data: Any) -> int:
        self._channel.write(self.name, bytes(data))
        return len(data)
