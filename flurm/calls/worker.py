"""A worker: `python -m flurm.calls.worker`, told by a variable whom to ask for calls.

    worker    its job's number among the executor's
    program   its version of Python
    worker    an empty frame, where it can work with that
    program   its sys.path; a function; each empty for the one before; arguments   again and again,
    worker    the result, or the exception; the traceback, empty for a result      until the program hangs up

Calls run in a child. Its parent replaces one that a call has killed, and kills one whose program has gone.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import pickle
import signal
import socket
import sys
import traceback
from typing import Any, NoReturn

from flurm.calls import pickling
from flurm.calls.line import Line

__all__ = ["VARIABLE"]

VARIABLE = "FLURM_WORKER"
"""JSON: `hosts`, `port`, `secret`, `number`."""
CONNECT_S, GREETING_S, WATCH_S = 10.0, 120.0, 1.0
GRACE_S = 3.0
"""So long a child has to end by itself when the program has gone."""


def main() -> None:
    """Serve until the program hangs up."""
    told = json.loads(os.environ.pop(VARIABLE))
    while True:
        connection, line = _connected(told)
        with connection:
            if not _introduced(line, told["number"]):
                return
            status = _watched(line)
            if line.is_closed() or status == -signal.SIGTERM:
                return
            how = (
                f"was killed by signal {-status} ({signal.strsignal(-status)})"
                if status < 0
                else f"exited with status {status}"
            )
            print(f"flurm: the worker process {how} during a function call", file=sys.stderr, flush=True)
            line.hang_up()


def _connected(told: dict[str, Any]) -> tuple[socket.socket, Line]:
    failures = []
    for host in told["hosts"]:
        try:
            connection = socket.create_connection((host, told["port"]), CONNECT_S)
            return connection, Line(connection, bytes.fromhex(told["secret"]), is_worker=True, patience_s=GREETING_S)
        except OSError as error:
            failures.append(f"{host} ({error.strerror or error})")
    sys.exit(
        f"flurm: the worker cannot connect to its flurm.Executor on port {told['port']} of {', '.join(failures)}. "
        "If the submitting program is still running, check the firewall or set the executor's `address` option."
    )


def _introduced(line: Line, number: int) -> bool:
    """Whether the program has a use for this worker."""
    try:
        line.send(str(number).encode())
        version = json.loads(bytes(line.receive()))
        if version != list(sys.version_info[:2]):
            sys.exit(
                f"flurm: the worker runs Python {sys.version.split()[0]}, but the submitting program runs "
                f"{version[0]}.{version[1]}; set the executor's `python` option to a matching interpreter"
            )
        line.send(b"")
    except OSError:
        return False
    return True


def _watched(line: Line) -> int:
    """Have a child serve; how it has ended."""
    if not (child := os.fork()):
        _serve(line)

    missed = itertools.count()

    def look(*_: object) -> None:
        if line.is_closed() and next(missed) >= GRACE_S / WATCH_S:
            os.kill(child, signal.SIGKILL)

    signal.signal(signal.SIGALRM, look)
    signal.setitimer(signal.ITIMER_REAL, WATCH_S, WATCH_S)
    try:
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    except ProcessLookupError:  # the alarm came a moment after the child's end
        return 0
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)


def _serve(line: Line) -> NoReturn:
    """Ends as a program does, so that what calls have left open is flushed and closed."""
    packed, function, pid = memoryview(b""), None, os.getpid()
    try:
        while True:
            if path := line.receive():
                sys.path[:] = dict.fromkeys([*json.loads(bytes(path)), *sys.path])
            if new := line.receive():
                packed, function = new, None
            arguments = line.receive()
            try:
                function = pickle.loads(packed) if function is None else function  # noqa: S301 sealed by its owner
                args, kwargs = pickle.loads(arguments)  # noqa: S301
                answer = pickling.dumps(function(*args, **kwargs)), b""
            except BaseException as error:
                if os.getpid() != pid:
                    raise  # a fork of the call's own ends as it would in any program
                answer = _raised(error)
            if os.getpid() != pid:
                sys.exit(0)
            with contextlib.suppress(Exception):  # the call has closed it, or the disk is full: the result counts
                sys.stdout.flush()
            line.send(*answer)
    except OSError:
        if os.getpid() != pid:
            raise
        sys.exit(0)


def _raised(error: BaseException) -> tuple[bytes, bytes]:
    """One that cannot be pickled is known by its traceback alone."""
    below = error.__traceback__ and error.__traceback__.tb_next
    told = "".join(traceback.format_exception(type(error), error, below)).encode(errors="replace")
    try:
        return pickling.dumps(error), told
    except Exception:
        return b"", told


if __name__ == "__main__":
    main()
