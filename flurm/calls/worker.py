"""The worker process (`python -m flurm.calls.worker`), which executes an executor's function calls.

FLURM_WORKER holds the executor's address. The two sides send these frames, and repeat the last two rows until the
executor disconnects:

    worker     the number of its job within the executor
    executor   its Python version
    worker     an empty frame, if the version matches
    executor   sys.path and the function (each empty if unchanged), then the arguments
    worker     the result or exception, then the traceback (empty on success)

Calls run in a child process. The parent replaces a child that dies during a call, and kills it if the executor is gone.
"""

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
from flurm.calls.channel import WorkerChannel
from flurm.util.tls_socket import TlsSocket, pinned_session

SETTINGS_VARIABLE = "FLURM_WORKER"
"""Holds a JSON object with `hosts`, `port`, `secret`, `number` and, for TLS, `pin`."""
CONNECT_TIMEOUT_S, HANDSHAKE_TIMEOUT_S, POLL_INTERVAL_S = 10.0, 120.0, 1.0
GRACE_S = 3.0
"""How long the child has to exit by itself after the executor disconnects."""


def main() -> None:
    """Execute calls until the executor disconnects, reconnecting after a call kills the child process."""
    settings = json.loads(os.environ.pop(SETTINGS_VARIABLE))
    while True:
        connection, channel = _connect(settings)
        with connection:
            if not _register(channel, settings["number"]):
                return
            status = _run_child(channel)
            if channel.is_closed() or status == -signal.SIGTERM:
                return
            outcome = (
                f"was killed by signal {-status} ({signal.strsignal(-status)})"
                if status < 0
                else f"exited with status {status}"
            )
            print(f"flurm: the worker process {outcome} during a function call", file=sys.stderr, flush=True)
            channel.disconnect()


def _connect(settings: dict[str, Any]) -> tuple[socket.socket, WorkerChannel]:
    """Connect to the first reachable address of the executor, or exit with an error message."""
    failures = []
    for host in settings["hosts"]:
        try:
            connection = socket.create_connection((host, settings["port"]), CONNECT_TIMEOUT_S)
            if pin := settings.get("pin"):
                connection.settimeout(HANDSHAKE_TIMEOUT_S)
                connection = TlsSocket(connection, pinned_session(pin)).handshake()
            return connection, WorkerChannel(
                connection, bytes.fromhex(settings["secret"]), is_worker=True, timeout_s=HANDSHAKE_TIMEOUT_S
            )
        except OSError as error:
            failures.append(f"{host} ({error.strerror or error})")
    sys.exit(
        f"flurm: the worker cannot connect to its flurm.Executor on port {settings['port']} of {', '.join(failures)}. "
        "If the submitting program is still running, check the firewall or set the executor's `address` option."
    )


def _register(channel: WorkerChannel, number: int) -> bool:
    """Identify this worker to the executor, and return whether it was accepted.

    `number` is the executor's serial number for the worker's job. Exit with an error if the Python versions differ.
    """
    try:
        channel.send(str(number).encode())
        version = json.loads(bytes(channel.receive()))
        if version != list(sys.version_info[:2]):
            sys.exit(
                f"flurm: the worker runs Python {sys.version.split()[0]}, but the submitting program runs "
                f"{version[0]}.{version[1]}; set the executor's `python` option to a matching interpreter"
            )
        channel.send(b"")
    except OSError:
        return False
    return True


def _run_child(channel: WorkerChannel) -> int:
    """Run an executor's function calls in a forked child; return its exit code (negative for a signal)."""
    if not (child := os.fork()):
        _serve(channel)

    missed = itertools.count()

    def kill_if_orphaned(*_: object) -> None:
        """Kill the child once the executor has been disconnected for GRACE_S."""
        if channel.is_closed() and next(missed) >= GRACE_S / POLL_INTERVAL_S:
            os.kill(child, signal.SIGKILL)

    signal.signal(signal.SIGALRM, kill_if_orphaned)
    signal.setitimer(signal.ITIMER_REAL, POLL_INTERVAL_S, POLL_INTERVAL_S)
    try:
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    except ProcessLookupError:  # The alarm fired just after the child exited.
        return 0
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)


def _serve(channel: WorkerChannel) -> NoReturn:
    """Run an executor's function calls until it disconnects, then exit normally to flush open files."""
    pickled, function, pid = memoryview(b""), None, os.getpid()
    try:
        while True:
            if path := channel.receive():
                sys.path[:] = dict.fromkeys([*json.loads(bytes(path)), *sys.path])
            if new_function := channel.receive():
                pickled, function = new_function, None
            arguments = channel.receive()
            try:
                function = pickle.loads(pickled) if function is None else function  # noqa: S301  # authenticated
                args, kwargs = pickle.loads(arguments)  # noqa: S301
                reply = pickling.dumps(function(*args, **kwargs)), b""
            except BaseException as error:
                if os.getpid() != pid:
                    raise  # A process that the call forked exits as it would in any program.
                reply = _encode_exception(error)
            if os.getpid() != pid:
                sys.exit(0)
            with contextlib.suppress(Exception):  # Send the result even if stdout is closed or the disk is full.
                sys.stdout.flush()
            channel.send(*reply)
    except OSError:
        if os.getpid() != pid:
            raise
        sys.exit(0)


def _encode_exception(error: BaseException) -> tuple[bytes, bytes]:
    """Return the pickled exception (empty if it cannot be pickled) and its formatted traceback."""
    call_frames = error.__traceback__ and error.__traceback__.tb_next
    traceback_text = "".join(traceback.format_exception(type(error), error, call_frames)).encode(errors="replace")
    try:
        return pickling.dumps(error), traceback_text
    except Exception:
        return b"", traceback_text


if __name__ == "__main__":
    main()
