"""`--pty`: this terminal passes every key on, and the task's terminal has its size."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import termios
import tty
from collections.abc import Iterator

from flurm.client.steps.ports import listen
from flurm.config import Config

__all__ = ["Window", "raw"]


@contextlib.contextmanager
def raw(is_wanted: bool) -> Iterator[None]:
    """Meanwhile the terminal neither echoes, nor makes signals of keys."""
    if not (is_wanted and os.isatty(0)):
        yield
        return
    before = termios.tcgetattr(0)
    tty.setraw(0, termios.TCSANOW)
    try:
        yield
    finally:
        with contextlib.suppress(termios.error):  # hung up
            termios.tcsetattr(0, termios.TCSADRAIN, before)


class Window:
    """Tells the node of the first task how large the window is; `variables` say where it hears that."""

    def __init__(self, config: Config) -> None:
        self._listeners: set[socket.socket] = set()
        told = zip(("WIN_COL", "WIN_ROW", "PORT"), (*os.get_terminal_size(0), listen(config, self._keep)), strict=True)
        self.variables = {f"SLURM_PTY_{name}": str(value) for name, value in told}

    def changed(self) -> None:
        """Tell it again."""
        for each in self._listeners.copy():
            with contextlib.suppress(OSError):
                each.send(struct.pack(">HH", *os.get_terminal_size(0)), socket.MSG_DONTWAIT)

    def _keep(self, connection: socket.socket) -> None:
        connection.settimeout(None)
        self._listeners.add(connection)
        try:
            connection.recv(1)
        finally:
            self._listeners.discard(connection)
