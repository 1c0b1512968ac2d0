"""A probe inside a daemon that lists the daemon's threads and raises exceptions in them.

The probe asks the interpreter for the threads, so it finds them however they were started. An exception is raised
when its thread next wakes up.
"""

import contextlib
import ctypes
import json
import os
import socket
import sys
import threading
import time
from pathlib import Path

DIRECTORY_VARIABLE = "THREAD_PROBE_DIR"
_pending = set()


class InjectedFailure(BaseException):
    """An exception that `except Exception` does not catch, so that it reaches the top of its thread."""

    def __init__(self):
        super().__init__("injected by the thread probe")
        # A failed actor may keep serving while it terminates, which must not be mistaken for a recovery.
        if not _actor_of(threading.current_thread()):
            _pending.discard(threading.current_thread())


def enable_probes(monkeypatch, directory):
    """Make the daemons that this test starts run a probe, with its socket in `directory`."""
    here = Path(__file__).parent
    monkeypatch.setenv("PYTHONPATH", f"{here / 'probing'}:{here.parents[2]}")
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(directory))


def ask_probe(pid, function, *args):
    """Call a function of this module in the daemon `pid`, and return its result."""
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile() as replies:
        connection.settimeout(60)
        connection.connect(f"{os.environ[DIRECTORY_VARIABLE]}/{pid}")
        connection.sendall(json.dumps([function.__name__, *args]).encode() + b"\n")
        return json.load(replies)


def start_probe():
    """Answer `ask_probe` on a new thread."""
    listener = socket.create_server(f"{os.environ[DIRECTORY_VARIABLE]}/{os.getpid()}", family=socket.AF_UNIX)

    def serve():
        while True:
            with listener.accept()[0] as connection, connection.makefile() as requests:
                name, *args = json.loads(requests.readline())
                connection.sendall(json.dumps(globals()[name](*args)).encode())

    threading.Thread(target=serve, name="thread probe", daemon=True).start()


def _actor_of(thread):
    """Return the actor that has `thread` to itself, if any."""
    process = getattr(thread, "process", None)
    return process if process is not None and process.cpu_s is None else None


def _named_threads():
    """Return the threads with names that survive a restart, except those whose end is the end of the daemon."""
    return {
        thread: f"actor {actor.name or type(actor.module).__name__}" if actor else thread.name
        for thread in threading.enumerate()
        if thread not in (threading.main_thread(), threading.current_thread())
        and not ((actor := _actor_of(thread)) and actor in actor.system.roots)
    }


def _actors():
    return list(filter(None, map(_actor_of, threading.enumerate())))


def list_threads():
    """Return the name of each thread by its kernel ID."""
    return {thread.native_id: name for thread, name in _named_threads().items()}


def list_orphans():
    """Return the names of the threads whose actor has exited or whose event loop is closed."""
    return [
        name
        for thread, name in _named_threads().items()
        if ((actor := getattr(thread, "actor", None) or _actor_of(thread)) and actor.exited)
        or (hasattr(thread, "loop") and thread.loop.is_closed())
    ]


def count_descriptors():
    """Return the number of open sockets, pipes, pollers and eventfds."""
    count = 0
    for path in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            count += not path.readlink().is_absolute()
    return count


def count_pending():
    """Return the number of threads that have yet to raise their exception or, for an actor, to exit."""
    return sum(thread.is_alive() for thread in _pending.copy())


def _position(thread):
    frame = sys._current_frames().get(thread.ident)
    return frame and (frame.f_code.co_name, frame.f_lasti)


def fail_threads(name):
    """Raise InjectedFailure in each thread called `name`, and return the functions in which they were waiting."""
    from flurm.otp.runtime.process import WAKE
    from flurm.otp.supervision import Supervision

    for actor in _actors():  # Each failure counts as the only one in its period.
        if isinstance(actor.state, Supervision):
            actor.state._restart_times_s.clear()
    functions = []
    for thread in [thread for thread, its_name in _named_threads().items() if its_name == name]:
        # Wait until the thread blocks, because no code survives an exception between any two instructions.
        previous = None
        while (position := _position(thread)) != previous:
            previous = position
            time.sleep(0.005)
        if position is not None:
            _pending.add(thread)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), ctypes.py_object(InjectedFailure))
            functions.append(position[0])
            if actor := _actor_of(thread):
                actor.put(WAKE)
    return functions
