"""Support for `--pty`: raw mode on the local terminal, and forwarding of its window size."""

import contextlib
import os
import re
import socket
import struct
import termios
import tty
from collections.abc import Iterator, Mapping

from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.ports import accept_tls, listen
from flurm.config.records import Config


def pty_fd(options: Mapping[str, str | None], log: CommandLog) -> int:
    """Return the descriptor of the terminal whose size `--pty` tracks. Raises CommandError."""
    if not re.fullmatch("[0-9]{1,9}", value := options["pty"] or "0"):
        raise log.make_error(f"--pty={value}: expected the number of a file descriptor, as in --pty=3 3</dev/tty")
    return int(value)


@contextlib.contextmanager
def raw_mode(enabled: bool) -> Iterator[None]:
    """Disable terminal echo and signal keys within the block, if `enabled` and stdin is a terminal."""
    if not (enabled and os.isatty(0)):
        yield
        return
    saved_attrs = termios.tcgetattr(0)
    tty.setraw(0, termios.TCSANOW)
    try:
        yield
    finally:
        with contextlib.suppress(termios.error):  # The terminal may have hung up.
            termios.tcsetattr(0, termios.TCSADRAIN, saved_attrs)


class WindowSizeServer:
    """A server that sends the terminal's size to the first task's node, for `srun --pty`.

    The node finds it through the SLURM_PTY_* environment variables in `variables`.
    """

    def __init__(self, config: Config, fd: int) -> None:
        """Start listening, and put the port and the size of terminal `fd` in SLURM_PTY_* `variables`."""
        self._fd, size = fd, os.get_terminal_size(fd)
        self._connections: set[socket.socket] = set()
        port = listen(config, self._hold_connection, detects_tls=False)
        values = zip(("WIN_COL", "WIN_ROW", "PORT"), (*size, port), strict=True)
        self.variables = {f"SLURM_PTY_{name}": str(value) for name, value in values}

    def send_size(self) -> None:
        """Send the current window size to all connections."""
        for connection in self._connections.copy():
            with contextlib.suppress(OSError):
                connection.send(struct.pack(">HH", *os.get_terminal_size(self._fd)), socket.MSG_DONTWAIT)

    def _hold_connection(self, connection: socket.socket) -> None:
        """Keep a node's connection registered for window size updates until it closes or sends data."""
        connection.settimeout(None)
        self._wait_registered(connection, socket.MSG_PEEK)  # A node that does not use TLS sends nothing.
        if (secured := accept_tls(connection)) is not connection:
            with secured:
                self._wait_registered(secured)

    def _wait_registered(self, connection: socket.socket, flags: int = 0) -> None:
        self._connections.add(connection)
        try:
            connection.recv(1, flags)
        finally:
            self._connections.discard(connection)
