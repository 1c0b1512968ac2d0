"""Pseudo-terminals for srun tasks, used for unbuffered output and for --pty."""

import fcntl
import os
import select
import socket
import struct
import termios

from flurm.node.event_loop import EventLoop
from flurm.node.srun_connections import ConnectionAttempt
from flurm.util.tls_socket import POLLED_READ_BYTES

_SIZE = struct.Struct(">HH")
"""The columns and rows that srun sends whenever its window is resized."""


def open_terminal(uid: int, *, raw_output: bool) -> tuple[int, int]:
    """Open a pseudo-terminal owned by the user and return (master, slave).

    `raw_output` disables output processing.
    """
    master_fd, slave_fd = os.openpty()
    if raw_output:
        attributes = termios.tcgetattr(slave_fd)
        attributes[1] &= ~termios.OPOST
        termios.tcsetattr(slave_fd, termios.TCSANOW, attributes)
    if os.getuid() == 0:
        os.fchown(slave_fd, uid, -1)
    return master_fd, slave_fd


def set_controlling_terminal(terminal: int) -> None:
    """Start a new session with this terminal as its controlling terminal."""
    os.setsid()
    fcntl.ioctl(terminal, termios.TIOCSCTTY, 0)


def resize(terminal: int, columns: int, rows: int) -> None:
    """Set a terminal's window size, which also notifies its programs."""
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))


class WindowResizer:
    """A connection to `srun --pty` that applies its window size changes to a task's terminal."""

    def __init__(self, loop: EventLoop, terminal: int, address: tuple[str, int], pin: str = "") -> None:
        """Connect to `srun --pty` at `address`, and apply its window sizes to the pty `terminal`."""
        self._loop = loop
        self._terminal = os.dup(terminal)
        self._received = b""
        ConnectionAttempt(loop, address, pin, self._on_connect)

    def _on_connect(self, connection: socket.socket | None) -> None:
        if connection is None:
            os.close(self._terminal)
        else:
            self._connection = connection
            self._loop.watch(connection.fileno(), select.POLLIN, self._read)

    def _read(self, events: int) -> None:
        """Apply the window sizes that srun has sent to the task's terminal. Disconnect at end of file."""
        try:
            data = self._connection.recv(POLLED_READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._loop.unwatch(self._connection.fileno())
            self._connection.close()
            os.close(self._terminal)
            return
        self._received += data
        while len(self._received) >= _SIZE.size:
            resize(self._terminal, *_SIZE.unpack_from(self._received))
            self._received = self._received[_SIZE.size :]
