"""`--pty`: this terminal passes every key on, and the task's terminal has its size."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import struct
import termios
import tty
from collections.abc import Iterator, Mapping

from flurm.client.steps.ports import listen
from flurm.client.steps.voice import Voice
from flurm.config import Config

__all__ = ["Window", "handle_of", "raw"]


def handle_of(options: Mapping[str, str | None], voice: Voice) -> int:
    """The file descriptor of the terminal whose size counts. Raises CommandError."""
    if not re.fullmatch("[0-9]{1,9}", given := options["pty"] or "0"):
        raise voice.failure(f"--pty={given}: expected the number of a file descriptor, as in --pty=3 3</dev/tty")
    return int(given)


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

    def __init__(self, config: Config, handle: int) -> None:
        self._handle, size = handle, os.get_terminal_size(handle)
        self._listeners: set[socket.socket] = set()
        told = zip(("WIN_COL", "WIN_ROW", "PORT"), (*size, listen(config, self._keep)), strict=True)
        self.variables = {f"SLURM_PTY_{name}": str(value) for name, value in told}

    def changed(self) -> None:
        """Tell it again."""
        for each in self._listeners.copy():
            with contextlib.suppress(OSError):
                each.send(struct.pack(">HH", *os.get_terminal_size(self._handle)), socket.MSG_DONTWAIT)

    def _keep(self, connection: socket.socket) -> None:
        connection.settimeout(None)
        self._listeners.add(connection)
        try:
            connection.recv(1)
        finally:
            self._listeners.discard(connection)
