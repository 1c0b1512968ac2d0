"""The process that the user starts as `srun`, if a copy of the warm process does the work (`flurm.cli.warm.srun`).

srun needs more than the native launcher passes on: signals, and input as it arrives. The proxy therefore uses the
launcher only to find a worker that it can trust, which connects to the proxy's socket and forks:

    worker -> launcher's stdout   Its PID. No output means that there is no warm process.
    copy -> proxy                 STARTED, with its PID.
    proxy -> copy                 The standard descriptors and a lifeline, whose end kills the copy.
    copy -> proxy                 READ_INPUT, at most once; and at last EXIT with the status, or DECLINED.

The proxy runs srun itself only if the copy never got the descriptors or has declined, so no job is submitted twice. It
forwards signals, and reads a terminal for the copy, because job control applies only to the terminal's own session.

This module is imported before anything else. It uses `_signal` and `_socket`, whose wrappers would double its cost.
"""

import _signal
import _socket
import _thread
import os
import select
import sys

STARTED, READ_INPUT, DECLINED, EXIT = b"s", b"r", b"d", b"e"
FORWARDED_SIGNALS = tuple(
    getattr(_signal, f"SIG{name}") for name in ("HUP", "INT", "QUIT", "TERM", "USR1", "USR2", "ALRM", "WINCH")
)
_MAX_MESSAGE_BYTES = 64
_BACKLOG = 8


def run(launcher: list[str], environment: dict[bytes, bytes]) -> None:
    """Have a warm process run `sys.argv` and exit with its status, or return if this process must run it.

    `launcher` is the launcher's command line up to the program's name.
    """
    try:
        connection = _find_worker(launcher, environment)
    except OSError, ValueError:
        return
    try:
        if (message := connection.recv(_MAX_MESSAGE_BYTES)).startswith(STARTED):
            _Proxy(connection, int(message[1:])).serve()
    finally:
        connection.close()


def _find_worker(launcher: list[str], environment: dict[bytes, bytes]) -> _socket.socket:
    """Return the connection of a worker that the launcher has checked. Raises OSError or ValueError."""
    for fd in range(3):
        os.fstat(fd)  # If one is closed, the next descriptor would take its place.
    ignored = ",".join(map(str, _list_ignored_signals()))
    listener = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET | _socket.SOCK_NONBLOCK)
    try:
        listener.bind("")  # The kernel chooses an abstract address.
        listener.listen(_BACKLOG)
        words = [sys.argv[0], "srun", listener.getsockname().hex(), ignored, *sys.argv[2:]]
        worker_pid = int(_read_output([*launcher, *words], environment))
        for _ in range(_BACKLOG + 1):  # Anyone can connect. The worker has done so by now.
            connection = _socket.socket(fileno=listener._accept()[0])  # type: ignore[attr-defined]
            credentials = connection.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, 8)
            if list(memoryview(credentials).cast("I")) == [worker_pid, os.getuid()]:
                return connection
            connection.close()
        raise ConnectionRefusedError
    finally:
        listener.close()


def _list_ignored_signals() -> list[int]:
    return [number for number in FORWARDED_SIGNALS if _signal.getsignal(number) == _signal.SIG_IGN]


def _read_output(argv: list[str], environment: dict[bytes, bytes]) -> bytes:
    reader, writer = os.pipe()
    with open(reader, "rb") as output:
        try:
            actions = [(os.POSIX_SPAWN_DUP2, writer, 1), (os.POSIX_SPAWN_OPEN, 2, os.devnull, os.O_WRONLY, 0)]
            pid = os.posix_spawn(argv[0], argv, environment, file_actions=actions)
        finally:
            os.close(writer)
        text = output.read()
    os.waitpid(pid, 0)
    return text


class _Proxy:
    """The link between the caller and the copy that runs its srun."""

    def __init__(self, connection: _socket.socket, pid: int) -> None:
        self._connection, self._pid = connection, pid
        self._last_signal = 0
        self._harmless = {_signal.SIGWINCH, *_list_ignored_signals()}

    def serve(self) -> None:
        """Pass the streams on, and exit as the copy does. Return if it declines."""
        handlers = {number: _signal.signal(number, self._forward) for number in FORWARDED_SIGNALS}
        if _signal.getsignal(_signal.SIGTSTP) != _signal.SIG_IGN:
            handlers[_signal.SIGTSTP] = _signal.signal(_signal.SIGTSTP, self._suspend)
        lifeline, (stdin, relay) = os.pipe(), os.pipe()
        fds = b"".join(fd.to_bytes(4, sys.byteorder) for fd in (stdin if os.isatty(0) else 0, 1, 2, lifeline[0]))
        try:
            self._connection.sendmsg([b"f"], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, fds)])
            while (message := self._connection.recv(_MAX_MESSAGE_BYTES)) == READ_INPUT:
                if os.isatty(0):
                    _thread.start_new_thread(_relay_terminal, (relay,))
        except OSError:
            message = b""
        if message.startswith(EXIT):
            os._exit(int(message[1:]))
        if self._last_signal:  # It came before srun handles it, and so ends the command.
            if self._last_signal == _signal.SIGINT:
                os._exit(128 + self._last_signal)
            _signal.signal(self._last_signal, _signal.SIG_DFL)
            _signal.raise_signal(self._last_signal)
        if message != DECLINED:
            sys.exit("srun: fatal: the warm process ended during the command")
        for number, handler in handlers.items():
            _signal.signal(number, handler)
        for fd in (*lifeline, stdin, relay):
            os.close(fd)

    def _forward(self, number: int, frame: object) -> None:
        if number not in self._harmless:
            self._last_signal = number
        self._send_signal(number)

    def _suspend(self, number: int, frame: object) -> None:
        """Stop both processes, as Ctrl-Z would stop one."""
        self._send_signal(_signal.SIGSTOP)
        _signal.signal(number, _signal.SIG_DFL)
        _signal.raise_signal(number)
        _signal.signal(number, self._suspend)
        self._send_signal(_signal.SIGCONT)

    def _send_signal(self, number: int) -> None:
        hangup = select.poll()
        hangup.register(self._connection, select.POLLHUP)
        if not hangup.poll(0):  # Otherwise the PID may be another process's.
            try:
                os.kill(self._pid, number)
            except ProcessLookupError:
                pass


def _relay_terminal(pipe: int) -> None:
    """Copy the terminal's input to a pipe. In the background, this stops the process only once there is some."""
    try:
        with open(pipe, "wb") as output:
            while select.select([0], [], []) and (data := os.read(0, 1 << 16)):
                output.write(data)
                output.flush()
    except OSError:  # The terminal has hung up, or srun has ended. Either ends the input.
        return
